//! The unpacked images of a dir pool.

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use basalt_model::Fingerprint;

use super::{DirStore, Inner};
use crate::image::{self, ImageFiles, Limits, unpack};
use crate::{Error, Images, Progress, filesystem};

#[async_trait]
impl Images for DirStore {
    async fn has(&self, fp: &Fingerprint) -> Result<bool, Error> {
        let path = self.inner.image(fp);
        self.blocking("find image", move |inner| path.try_exists().map_err(|e| inner.failed("find image", e))).await
    }

    async fn ensure(&self, fp: &Fingerprint, files: &ImageFiles, progress: &Progress) -> Result<(), Error> {
        if self.has(fp).await? {
            return Ok(());
        }
        let place = self.inner.place();
        let make = |inner: &Inner| -> Result<PathBuf, Error> {
            let temp = inner.temp_path();
            inner.capabilities.trees.make(&temp).map_err(|error| inner.failed("prepare image", error))?;
            Ok(temp)
        };
        let temp = self.blocking("prepare image", make).await?;
        let limits = self.blocking("measure pool", |inner| inner.limits()).await?;
        let job = image::Job { place: &place, files, into: &temp, limits, progress };
        let unpacked = unpack::unpack(&*self.inner.runner, job).await;
        let fp = fp.clone();
        self.blocking("store image", move |inner| {
            let done = unpacked.and_then(|()| inner.store_image(&temp, &inner.image(&fp)));
            done.inspect_err(|_| inner.remove_temp(&temp))
        })
        .await
    }

    async fn destroy(&self, fp: &Fingerprint) -> Result<(), Error> {
        let path = self.inner.image(fp);
        self.blocking("destroy image", move |inner| inner.discard(&path, "destroy image")).await
    }

    async fn list(&self) -> Result<Vec<Fingerprint>, Error> {
        self.blocking("list images", |inner| {
            let names = inner.names("images")?;
            Ok(names.into_iter().filter_map(|name| Fingerprint::new(name).ok()).collect())
        })
        .await
    }
}

impl Inner {
    pub(super) fn image(&self, fp: &Fingerprint) -> PathBuf {
        self.base.join("images").join(fp.as_str())
    }

    fn limits(&self) -> Result<Limits, Error> {
        let bytes = image::reserve::spare_blocking(&self.base).map_err(|error| self.failed("measure", error))?;
        Ok(Limits { bytes, ..Limits::default() })
    }

    fn store_image(&self, temp: &Path, target: &Path) -> Result<(), Error> {
        filesystem::sync(temp).map_err(|error| self.failed("sync", error))?;
        if target.try_exists().map_err(|error| self.failed("store", error))? {
            // Two callers unpacked the same image; the first one won.
            self.remove_temp(temp);
            return Ok(());
        }
        self.rename(temp, target)
    }
}
