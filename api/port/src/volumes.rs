//! Storage volumes of this member: the space that they take, and content that comes from outside the cluster.
//!
//! ```text
//!  upload, backup, other server --> Arrival ------------------------.
//!                                                                    +--> deliver: the agent makes the volume of it
//!  handler --> Command (Origin::External, this member is the owner) --'
//! ```
//! What arrives is invisible until then, and discarded with its [`IncomingVolume`]. So a handler can read it first, and propose
//! a record that says what it has found.

use async_trait::async_trait;
use basalt_model::volume::CustomVolume;
use basalt_model::{Fingerprint, PoolName, VolumeId};
use bytes::Bytes;

use crate::error::PortError;

/// Space of a volume, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct VolumeUsage {
    pub used: u64,
    /// Size of a disk or an ISO image; `None` for files.
    pub size: Option<u64>,
}

/// Content from outside for one new volume. Dropping it discards it.
#[async_trait]
pub trait IncomingVolume: Send {
    /// Stores it as the content of its volume, whose record exists and names this member as the owner. Returns once the
    /// volume is complete.
    async fn deliver(self: Box<Self>) -> Result<(), PortError>;
}

/// An ISO image that is being received. Dropping it discards what there is of it.
#[async_trait]
pub trait VolumeUpload: Send {
    /// Appends to the image.
    async fn write(&mut self, bytes: Bytes) -> Result<(), PortError>;
    /// Ends the image. Returns its length, and the whole of it.
    async fn finish(self: Box<Self>) -> Result<(u64, Box<dyn IncomingVolume>), PortError>;
}

/// Storage volumes of this member. The API calls it only on the volume's owner.
#[async_trait]
pub trait Volumes: Send + Sync {
    /// Measures a volume, which may be the root volume of an instance. This may take seconds. `None` if it is not
    /// there.
    async fn usage(&self, id: VolumeId) -> Result<Option<VolumeUsage>, PortError>;
    /// Estimates the bytes that the move of any member's volume to a pool of a member would send, if its owner answers.
    async fn bytes_to_move(&self, id: VolumeId, to: (basalt_model::NodeId, &PoolName)) -> Option<u64>;
    /// Returns the smallest size that the root disk of any member's instance can get, if its owner answers.
    async fn least_size(&self, id: VolumeId) -> Option<u64>;
    /// Returns how many Btrfs subvolumes have become plain directories in a volume that has just arrived here.
    fn flattened_subvolumes(&self, id: VolumeId) -> u64;
    /// Says why a detached volume of this member is still in use, if a running VM is known to hold it.
    async fn unreleased(&self, id: VolumeId) -> Option<String>;
    /// Whether the pool can limit the size of file systems here. Disks always have a size.
    fn limits_files(&self, pool: &PoolName) -> bool;
    /// Starts receiving an ISO image that will become this volume. It has no record yet.
    async fn receive(&self, volume: &CustomVolume) -> Result<Box<dyn VolumeUpload>, PortError>;
    /// Returns the images that are unpacked in `pool` here.
    async fn images(&self, pool: &PoolName) -> Vec<Fingerprint>;
    /// Removes an unpacked image from `pool`. The next instance that is made from it brings it back.
    async fn remove_image(&self, pool: &PoolName, fingerprint: &Fingerprint) -> Result<(), PortError>;
    /// Enlarges the loop file that holds this member's part of `pool`. A repeated call completes one that was interrupted.
    async fn grow_pool(&self, pool: &PoolName, size: u64) -> Result<(), PortError>;
    /// Mounts this member's part of `pool` with other options, if it is open. [`PortError::Invalid`] if the host
    /// refuses them.
    async fn remount_pool(&self, pool: &PoolName, options: &str) -> Result<(), PortError>;
}
