//! Properties that a volume gets: stamps that identify whose it is, its limit, and its block size.

use super::names::{CUSTOM, EPOCH, INSTANCE, OWNER};
use super::quotas::Quotas;
use super::{Flavour, ZfsStore, argv};
use crate::{Content, NewVolume, Owner};

/// Possible sizes of blocks. zfs-fuse and disks take no larger ones than ZFS does by default.
const SMALLEST: u64 = 512;
const LARGEST: u64 = 1 << 20;
const LARGEST_ON_ALL: u64 = 128 << 10;

/// See [`ZfsStore::stamps`].
pub(super) struct Stamps {
    volume: String,
    epoch: String,
    owner: &'static str,
    limits: Vec<(&'static str, String)>,
    /// Size of its blocks.
    record: Option<String>,
}

impl Stamps {
    /// Those of its branches come first.
    pub(super) fn properties(&self) -> Vec<argv::Property<'_>> {
        let stamps: [argv::Property<'_>; 3] = [(INSTANCE, &self.volume), (EPOCH, &self.epoch), (OWNER, self.owner)];
        let limits = self.limits.iter().map(|(name, bytes)| (*name, bytes.as_str()));
        stamps.into_iter().chain(limits).chain(self.record.as_deref().map(|size| ("recordsize", size))).collect()
    }
}

impl ZfsStore {
    /// Size of the blocks of a new volume, if it is not that of ZFS: a power of two that is possible for this content, near
    /// the `wanted` one or that of the pool.
    pub(super) fn block_size(&self, content: Content, wanted: Option<u64>) -> Option<u64> {
        let most = match self.zfs.flavour {
            Flavour::Kernel if content != Content::Block => LARGEST,
            Flavour::Kernel | Flavour::Fuse => LARGEST_ON_ALL,
        };
        wanted.or(self.block_size).map(|size| size.clamp(SMALLEST, most).next_power_of_two())
    }

    /// Properties of a new volume that is not complete yet.
    pub(super) fn stamps(&self, volume: &NewVolume) -> Stamps {
        // A disk is limited by its own size.
        let size = volume.size.filter(|_| volume.content == Content::Files);
        let limits = Quotas::of_files(size, volume.accounting).limits();
        let owner = match volume.owner {
            Owner::Instance(_) => "instance",
            Owner::Custom => CUSTOM,
        };
        let record = self.block_size(volume.content, volume.block_size).map(|size| size.to_string());
        Stamps { volume: volume.id.to_string(), epoch: volume.epoch.to_string(), owner, limits, record }
    }
}
