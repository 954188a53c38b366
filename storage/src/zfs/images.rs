//! The unpacked images of a ZFS pool.
//!
//! Each image is a dataset below `images`. It is complete once it has its snapshot, from which volumes are cloned. ZFS
//! cannot destroy the origin of a clone, so a deleted image that still has clones is moved below the dataset `deleted`.
//! `origins_lock` is held for reading while a clone is created, and for writing while an origin is moved or removed.

use async_trait::async_trait;
use basalt_model::Fingerprint;
use basalt_runtime::spawn_blocking;

use super::names::{self, Dataset};
use super::run::is_missing;
use super::store::make_private;
use super::{ZfsStore, argv, parse};
use crate::image::{self, ImageFiles, Limits, unpack};
use crate::{Content, Error, Images, Progress};

#[async_trait]
impl Images for ZfsStore {
    async fn has(&self, fingerprint: &Fingerprint) -> Result<bool, Error> {
        self.zfs.exists(&self.dataset_names.image(fingerprint).image_snapshot()).await
    }

    async fn ensure(&self, fingerprint: &Fingerprint, files: &ImageFiles, progress: &Progress) -> Result<(), Error> {
        let _guard = self.unpack_lock.lock().await;
        if self.has(fingerprint).await? {
            return Ok(());
        }
        let image = self.dataset_names.image(fingerprint);
        let deleted_name = self.dataset_names.deleted_image(fingerprint);
        self.remove(&image).await?;
        // An image that was deleted while it had clones is still in `deleted`, and need not be unpacked again.
        if self.zfs.exists(&names::image_snapshot(&deleted_name)).await? {
            let _origins_guard = self.origins_lock.write().await;
            return self.zfs.rename("restore deleted image", &deleted_name, &image.name).await;
        }
        let result = self.unpack_image(fingerprint, files, progress).await;
        if result.is_err()
            && let Err(error) = self.remove(&image).await
        {
            // The first error is returned; leftovers are removed when the pool is opened or the image is requested
            // again.
            tracing::warn!(image = %fingerprint, %error, "cannot remove an incomplete image");
        }
        result
    }

    async fn destroy(&self, fingerprint: &Fingerprint) -> Result<(), Error> {
        let _guard = self.unpack_lock.lock().await;
        let _origins_guard = self.origins_lock.write().await;
        let image = self.dataset_names.image(fingerprint);
        if !self.zfs.exists(&image.name).await? {
            return Ok(());
        }
        let datasets = self.zfs.get_all(&self.dataset_names.root_dataset, &["origin"]).await?;
        let snapshot = image.image_snapshot();
        if datasets.values().any(|properties| properties.get("origin") == Some(&snapshot)) {
            return self
                .zfs
                .rename("move image to deleted", &image.name, &self.dataset_names.deleted_image(fingerprint))
                .await;
        }
        self.remove(&image).await
    }

    async fn list(&self) -> Result<Vec<Fingerprint>, Error> {
        let directory = self.dataset_names.directory("images");
        let datasets = self.zfs.get_all(&directory, &["used"]).await?;
        let complete_images = parse::children(&datasets, &directory)
            .filter(|(name, _)| datasets.contains_key(&names::image_snapshot(&format!("{directory}/{name}"))));
        Ok(complete_images.filter_map(|(name, _)| Fingerprint::new(name).ok()).collect())
    }
}

impl ZfsStore {
    /// Creates a volume's dataset as a clone of an image.
    pub(super) async fn clone_image(
        &self,
        fingerprint: &Fingerprint,
        dataset: &Dataset,
        properties: &[argv::Property<'_>],
        content: Content,
    ) -> Result<(), Error> {
        let _origins_guard = self.origins_lock.read().await;
        let snapshot = self.dataset_names.image(fingerprint).image_snapshot();
        match self.zfs.try_run(argv::clone(&snapshot, dataset, properties)).await {
            Err(error) if is_missing(&error) => {
                Err(Error::not_found(format!("image {fingerprint} in {}", self.zfs.error_context)))
            }
            Err(error) => Err(self.zfs.clone_error(error, &snapshot, properties).await),
            Ok(()) if content == Content::Block => self.clone_zvol(&snapshot, &dataset.name).await,
            Ok(()) => Ok(()),
        }
    }

    async fn unpack_image(
        &self,
        fingerprint: &Fingerprint,
        files: &ImageFiles,
        progress: &Progress,
    ) -> Result<(), Error> {
        let image = self.dataset_names.image(fingerprint);
        self.zfs.run("create image", argv::create(&image, &[])).await?;
        self.zfs.mount(&image).await?;
        let mount_point = image.mount_point.clone();
        let prepare_result = spawn_blocking("prepare image", move || make_private(&mount_point)).await?;
        prepare_result.map_err(|error| self.io_error("prepare image", error))?;
        // The reserve is a fraction of the total size, so measure the pool and not the dataset. A dataset reports
        // little more than the free space as its size, and a reserve based on that would shrink as the pool fills.
        let limits =
            Limits { max_bytes: crate::Volumes::space(self).await?.bytes_above_reserve(), ..Limits::default() };
        let job = image::UnpackJob {
            error_context: &self.zfs.error_context,
            files,
            target: &image.mount_point,
            limits,
            progress,
        };
        unpack::unpack(&*self.zfs.runner, job).await?;
        if self.makes_zvol(Content::Block) {
            // A VM image has a disk file, which becomes a zvol with the file's size and the default block size.
            let size = None;
            let block_size = None;
            self.move_to_zvol(&image, size, block_size).await?;
        }
        self.sync(&image).await?;
        // Check the reserve again after the sync, because ZFS counts data as used only once it is on disk.
        let further_bytes = 0;
        crate::Volumes::space(self).await?.check_reserve(&self.zfs.error_context, further_bytes)?;
        self.zfs.unmount(&image).await?;
        self.zfs.run("snapshot image", argv::snapshot(&image.image_snapshot())).await
    }

    /// Removes images that a crash left incomplete. Only call this while no image is being unpacked.
    pub(super) async fn remove_incomplete_images(&self) -> Result<(), Error> {
        let directory = self.dataset_names.directory("images");
        let datasets = self.zfs.get_all(&directory, &["used"]).await?;
        for (name, _) in parse::children(&datasets, &directory) {
            let dataset = Dataset {
                name: format!("{directory}/{name}"),
                mount_point: self.dataset_names.mount_directory.join("images").join(name),
            };
            if !datasets.contains_key(&dataset.image_snapshot()) {
                tracing::info!(dataset = dataset.name, "removing an incomplete image");
                self.remove(&dataset).await?;
            }
        }
        Ok(())
    }
}
