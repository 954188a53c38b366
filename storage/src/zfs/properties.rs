//! The ZFS properties of a new volume: stamps that identify it, its size limit, and its block size.

use super::names::{CUSTOM, EPOCH, VOLUME_ID, VOLUME_KIND};
use super::quotas::Quotas;
use super::{Flavour, ZfsStore, argv};
use crate::{Content, NewVolume, VolumePurpose};

/// Limits of the block size in bytes. zfs-fuse and zvols support no blocks above the ZFS default of 128 KiB.
const MIN_BLOCK_SIZE: u64 = 512;
const MAX_BLOCK_SIZE: u64 = 1 << 20;
const MAX_PORTABLE_BLOCK_SIZE: u64 = 128 << 10;

/// The property values of a new volume, from [`ZfsStore::new_volume_properties`].
pub(super) struct NewVolumeProperties {
    volume: String,
    epoch: String,
    /// `instance` for a root volume, `custom` for a storage volume.
    volume_kind: &'static str,
    /// Name and value of each quota property.
    limits: Vec<(&'static str, String)>,
    /// The value of `recordsize`.
    record_size: Option<String>,
}

impl NewVolumeProperties {
    /// Returns all properties. The first two must be the volume's id and epoch, because the caller sets only these two
    /// on a dataset that holds nothing but snapshots of the volume.
    pub(super) fn properties(&self) -> Vec<argv::Property<'_>> {
        let stamps: [argv::Property<'_>; 3] =
            [(VOLUME_ID, &self.volume), (EPOCH, &self.epoch), (VOLUME_KIND, self.volume_kind)];
        let limits = self.limits.iter().map(|(name, bytes)| (*name, bytes.as_str()));
        stamps.into_iter().chain(limits).chain(self.record_size.as_deref().map(|size| ("recordsize", size))).collect()
    }
}

impl ZfsStore {
    /// Returns the block size of a new volume: `requested_size` or the pool default, rounded up to a supported power of
    /// two. `None` selects the default of ZFS.
    pub(super) fn block_size(&self, content: Content, requested_size: Option<u64>) -> Option<u64> {
        let max_size = match self.zfs.flavour {
            Flavour::Kernel if content != Content::Block => MAX_BLOCK_SIZE,
            Flavour::Kernel | Flavour::Fuse => MAX_PORTABLE_BLOCK_SIZE,
        };
        requested_size.or(self.block_size).map(|size| size.clamp(MIN_BLOCK_SIZE, max_size).next_power_of_two())
    }

    /// Properties of a new volume that is not complete yet.
    pub(super) fn new_volume_properties(&self, volume: &NewVolume) -> NewVolumeProperties {
        // A block volume needs no quota, because its disk has a fixed size.
        let size = if volume.content == Content::Files { volume.size } else { None };
        let limits = Quotas::of_files(size, volume.size_accounting).limit_properties();
        let volume_kind = match volume.belongs_to {
            VolumePurpose::Instance(_) => "instance",
            VolumePurpose::Custom => CUSTOM,
        };
        let record_size = self.block_size(volume.content, volume.block_size).map(|size| size.to_string());
        NewVolumeProperties {
            volume: volume.id.to_string(),
            epoch: volume.epoch.to_string(),
            volume_kind,
            limits,
            record_size,
        }
    }
}
