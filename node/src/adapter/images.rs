//! Gives the API access to the image files of this member: uploads, downloads and images made from instances.

use std::sync::Arc;

use async_trait::async_trait;
use basalt_model::image::Image;
use basalt_model::{Cluster, Fingerprint};
use basalt_pools::Pools;
use basalt_pools::image_cache::ImageCache;
use basalt_port::PortError;
use basalt_port::image::{ImageFacts, ImageFiles, ImageUpload, Images, PublishRequest};
use basalt_remote::image_facts::to_image_facts;
use basalt_step::port_error::from_storage_error;
use basalt_storage::image::Import;

/// Access to images, through the image cache.
#[derive(Debug)]
pub struct NodeImages {
    pub cluster: Arc<dyn Cluster>,
    pub image_cache: Arc<ImageCache>,
    pub pools: Arc<Pools>,
}

struct Upload {
    import: Import,
    has_begun_rootfs: bool,
    image_cache: Arc<ImageCache>,
    cluster: Arc<dyn Cluster>,
}

#[async_trait]
impl ImageUpload for Upload {
    async fn write_metadata(&mut self, bytes: bytes::Bytes) -> Result<(), PortError> {
        if self.has_begun_rootfs {
            Err(PortError::Invalid("the metadata part must come before the rootfs part".into()))
        } else {
            self.import.write(&bytes).await.map_err(from_storage_error)
        }
    }

    async fn write_rootfs(&mut self, bytes: bytes::Bytes) -> Result<(), PortError> {
        if !self.has_begun_rootfs {
            self.import.start_rootfs().await.map_err(from_storage_error)?;
            self.has_begun_rootfs = true;
        }
        self.import.write(&bytes).await.map_err(from_storage_error)
    }

    async fn finish(self: Box<Self>) -> Result<ImageFacts, PortError> {
        let image_cache = Arc::clone(&self.image_cache);
        let cluster = Arc::clone(&self.cluster);
        let expected_fingerprint = None;
        let info = self.import.finish(expected_fingerprint).await.map_err(from_storage_error)?;
        // Keep the files from being removed as unused until the image is added to a project.
        image_cache.protect(info.fingerprint.clone(), &cluster.view());
        Ok(to_image_facts(info))
    }
}

#[async_trait]
impl Images for NodeImages {
    async fn publish(
        &self,
        request: PublishRequest,
        report_progress: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<ImageFacts, PortError> {
        self.create_from_instance(request, report_progress).await
    }

    async fn begin_upload(&self) -> Result<Box<dyn ImageUpload>, PortError> {
        let import = self.image_cache.store.begin_import().await.map_err(from_storage_error)?;
        let image_cache = Arc::clone(&self.image_cache);
        let cluster = Arc::clone(&self.cluster);
        Ok(Box::new(Upload { import, has_begun_rootfs: false, image_cache, cluster }))
    }

    async fn fetch_and_protect(&self, image: &Image) -> Result<(), PortError> {
        // Protect the image before looking for its files: the removal of unused images may be running.
        self.image_cache.protect(image.fingerprint.clone(), &self.cluster.view());
        let files = self.files(image).await;
        files.map(drop).inspect_err(|_| self.image_cache.release(&image.fingerprint))
    }

    /// Ends the protection of an image's files against their removal as unused.
    fn release(&self, fingerprint: &Fingerprint) {
        self.image_cache.release(fingerprint);
    }

    async fn files(&self, image: &Image) -> Result<ImageFiles, PortError> {
        let view = self.cluster.view();
        let local_member = self.cluster.raft_status().local_id;
        let files = self.image_cache.ensure_files(local_member, image, |node| view.is_online(node)).await;
        let files = files.map_err(|why| PortError::Unavailable(why.to_string()))?;
        Ok(ImageFiles { metadata: files.metadata, rootfs: files.rootfs })
    }
}
