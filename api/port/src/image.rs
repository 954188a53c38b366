//! The port for the image files of this member: uploads, downloads and images made from instances.

use std::collections::BTreeMap;
use std::path::PathBuf;

use async_trait::async_trait;
use basalt_model::image::{Compression, Format, Image};
use basalt_model::instance::Kind;
use basalt_model::{Fingerprint, InstanceId, SnapshotId, Timestamp};

use crate::error::PortError;

/// Files of an image on this member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageFiles {
    pub metadata: PathBuf,
    /// `None` for a unified image.
    pub rootfs: Option<PathBuf>,
}

/// Facts about an imported image, stated by the image or derived from its files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageFacts {
    pub fingerprint: Fingerprint,
    pub size: u64,
    pub kind: Kind,
    pub architecture: String,
    pub format: Format,
    pub properties: BTreeMap<String, String>,
    pub created_at: Timestamp,
    pub expires_at: Timestamp,
}

/// An image upload in progress. Dropping it removes the data written so far.
#[async_trait]
pub trait ImageUpload: Send {
    /// Appends to the unified or metadata file.
    async fn write_metadata(&mut self, bytes: bytes::Bytes) -> Result<(), PortError>;
    /// Appends to the root file system of a split image.
    async fn write_rootfs(&mut self, bytes: bytes::Bytes) -> Result<(), PortError>;
    /// Checks the complete image and stores it.
    async fn finish(self: Box<Self>) -> Result<ImageFacts, PortError>;
}

/// Parameters for creating an image from an instance.
#[derive(Debug, Clone)]
pub struct PublishRequest {
    pub instance: InstanceId,
    /// Snapshot to use; `None` for the current state of the instance.
    pub snapshot: Option<SnapshotId>,
    pub compression: Compression,
    /// `None` keeps the properties of the image that the instance was created from.
    pub properties: Option<BTreeMap<String, String>>,
    pub created_at: Timestamp,
    /// Zero means never.
    pub expires_at: Timestamp,
}

/// Image files of this member.
#[async_trait]
pub trait Images: Send + Sync {
    /// Creates an image from an instance that this member owns, and stores its files. Returns [`PortError::Conflict`]
    /// if the instance is running, or is started during the call. Calls `report_progress` periodically with the number
    /// of bytes processed.
    async fn publish(
        &self,
        request: PublishRequest,
        report_progress: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<ImageFacts, PortError>;
    async fn begin_upload(&self) -> Result<Box<dyn ImageUpload>, PortError>;
    /// Prepares the copy of an image to another project. Fetches the image's files if this member lacks them, and
    /// protects them from removal until the image has been added to that project.
    async fn fetch_and_protect(&self, image: &Image) -> Result<(), PortError>;
    /// Allows the removal of an image's files again. Files that were received or fetched are protected until their
    /// image is added to the cluster state, so call this method if adding the image fails.
    fn release(&self, fingerprint: &Fingerprint);
    /// Returns the files of an image. If this member lacks them, they are fetched from another member.
    async fn files(&self, image: &Image) -> Result<ImageFiles, PortError>;
}
