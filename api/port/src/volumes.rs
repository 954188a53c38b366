//! Storage volumes of this member: the space that they take, and content that comes from outside the cluster.
//!
//! ```text
//!  upload, backup, other server --> IncomingVolume -----------------.
//!                                                                    +--> deliver: the agent fills the volume
//!  handler --> Command (Origin::External, this member is the owner) --'
//! ```
//! The command creates the volume's record, and `Origin::External` in it says that the content comes from outside.
//! Received data is invisible until it is delivered, and is discarded when its [`IncomingVolume`] is dropped. An API
//! handler can therefore inspect the data first, and then propose a record that describes it.

use async_trait::async_trait;
use basalt_model::volume::CustomVolume;
use basalt_model::{Fingerprint, PoolName, VolumeId};
use bytes::Bytes;

use crate::error::PortError;

/// Space of a volume, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct VolumeUsage {
    pub used_bytes: u64,
    /// Size of a disk or an ISO image; `None` for a file system volume.
    pub size: Option<u64>,
}

/// Content for a new volume from outside the cluster. Dropping the value discards the content.
#[async_trait]
pub trait IncomingVolume: Send {
    /// Stores the content in its volume, whose record must exist and name this member as the owner. Returns once the
    /// volume is complete.
    async fn deliver(self: Box<Self>) -> Result<(), PortError>;
}

/// An ISO image that is being received. Dropping the value discards the received data.
#[async_trait]
pub trait VolumeUpload: Send {
    /// Appends to the image.
    async fn write(&mut self, bytes: Bytes) -> Result<(), PortError>;
    /// Finishes the upload. Returns the length of the image and its content.
    async fn finish(self: Box<Self>) -> Result<(u64, Box<dyn IncomingVolume>), PortError>;
}

/// Storage volumes of this member. Unless a method says otherwise, the API calls it only on the volume's owner.
#[async_trait]
pub trait Volumes: Send + Sync {
    /// Measures a volume, which may be the root volume of an instance. This may take seconds. `None` if the volume does
    /// not exist on this member.
    async fn usage(&self, id: VolumeId) -> Result<Option<VolumeUsage>, PortError>;
    /// Estimates the bytes that moving a volume to the given member and pool would send. The volume may be on any
    /// member; `None` if its owner does not answer.
    async fn bytes_to_move(&self, id: VolumeId, target: basalt_model::NodeId, pool: &PoolName) -> Option<u64>;
    /// Returns the smallest size, in bytes, to which an instance's root disk can be resized. The instance may be on any
    /// member; `None` if its owner does not answer.
    async fn minimum_size(&self, id: VolumeId) -> Option<u64>;
    /// Returns how many Btrfs subvolumes within a volume had to be stored as plain directories when the volume was
    /// transferred to this member.
    fn flattened_subvolumes(&self, id: VolumeId) -> u64;
    /// Returns why a detached volume of this member is still in use, if a running VM is known to have it open.
    async fn in_use_reason(&self, id: VolumeId) -> Option<String>;
    /// Whether the pool can limit the size of file system volumes on this member. Block volumes always have a size.
    fn can_limit_files(&self, pool: &PoolName) -> bool;
    /// Starts receiving an ISO image that will become `volume`, which is not in the replicated state yet.
    async fn receive(&self, volume: &CustomVolume) -> Result<Box<dyn VolumeUpload>, PortError>;
    /// Returns the images that are unpacked in `pool` here.
    async fn unpacked_images(&self, pool: &PoolName) -> Vec<Fingerprint>;
    /// Removes an unpacked image from `pool`. It is unpacked again when the next instance is created from it.
    async fn remove_image(&self, pool: &PoolName, fingerprint: &Fingerprint) -> Result<(), PortError>;
    /// Enlarges the loop file that holds this member's part of `pool` to `size` bytes. A repeated call completes an
    /// interrupted call.
    async fn grow_pool(&self, pool: &PoolName, size: u64) -> Result<(), PortError>;
    /// Remounts this member's part of `pool` with other options, if the pool is open. Fails with [`PortError::Invalid`]
    /// if the host refuses the options.
    async fn remount_pool(&self, pool: &PoolName, options: &str) -> Result<(), PortError>;
}
