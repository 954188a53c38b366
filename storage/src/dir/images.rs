//! The unpacked images of a `dir` pool. An image is unpacked into a temporary directory, which is then renamed to
//! `images/<fingerprint>`.

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use basalt_model::Fingerprint;

use super::{DirStore, DirStoreInner};
use crate::image::{self, ImageFiles, Limits, unpack};
use crate::{Error, Images, Progress, filesystem};

#[async_trait]
impl Images for DirStore {
    async fn has(&self, fingerprint: &Fingerprint) -> Result<bool, Error> {
        let path = self.inner.image_path(fingerprint);
        self.run_blocking("find image", move |inner| path.try_exists().map_err(|e| inner.io_error("find image", e)))
            .await
    }

    async fn ensure(&self, fingerprint: &Fingerprint, files: &ImageFiles, progress: &Progress) -> Result<(), Error> {
        if self.has(fingerprint).await? {
            return Ok(());
        }
        let error_context = self.inner.error_context();
        let make_temp_directory = |inner: &DirStoreInner| -> Result<PathBuf, Error> {
            let temp = inner.temp_path();
            // Creates the directory, or the subvolume, into which the image is unpacked.
            inner.capabilities.tree_operations.make(&temp).map_err(|error| inner.io_error("prepare image", error))?;
            Ok(temp)
        };
        let temp = self.run_blocking("prepare image", make_temp_directory).await?;
        let limits = self.run_blocking("measure pool", |inner| inner.unpack_limits()).await?;
        let job = image::UnpackJob { error_context: &error_context, files, target: &temp, limits, progress };
        let unpack_result = unpack::unpack(&*self.inner.runner, job).await;
        let fingerprint = fingerprint.clone();
        self.run_blocking("store image", move |inner| {
            let result = unpack_result.and_then(|()| inner.store_image(&temp, &inner.image_path(&fingerprint)));
            result.inspect_err(|_| inner.remove_temp(&temp))
        })
        .await
    }

    async fn destroy(&self, fingerprint: &Fingerprint) -> Result<(), Error> {
        let path = self.inner.image_path(fingerprint);
        self.run_blocking("destroy image", move |inner| inner.discard(&path, "destroy image")).await
    }

    async fn list(&self) -> Result<Vec<Fingerprint>, Error> {
        self.run_blocking("list images", |inner| {
            let names = inner.list_names("images")?;
            Ok(names.into_iter().filter_map(|name| Fingerprint::new(name).ok()).collect())
        })
        .await
    }
}

impl DirStoreInner {
    pub(super) fn image_path(&self, fingerprint: &Fingerprint) -> PathBuf {
        self.pool_directory.join("images").join(fingerprint.as_str())
    }

    /// Returns the limits for unpacking an image: it must fit into the pool without using the reserve of free space.
    fn unpack_limits(&self) -> Result<Limits, Error> {
        let bytes = image::reserve::bytes_above_reserve_blocking(&self.pool_directory)
            .map_err(|error| self.io_error("measure", error))?;
        Ok(Limits { max_bytes: bytes, ..Limits::default() })
    }

    /// Syncs the unpacked image in `temp`, and renames it to `target`.
    fn store_image(&self, temp: &Path, target: &Path) -> Result<(), Error> {
        filesystem::sync(temp).map_err(|error| self.io_error("sync", error))?;
        if target.try_exists().map_err(|error| self.io_error("store", error))? {
            // A concurrent call has already stored the same image.
            self.remove_temp(temp);
            return Ok(());
        }
        self.rename_durably(temp, target)
    }
}
