//! Size limits of subvolumes, through Btrfs quota groups. Space accounting slows down many operations, so it is enabled
//! only when the first limit is set. VM disks never get a limit, because overwritten data may be counted twice.
//!
//! A volume shares its size with the subvolumes that its guest has created in it: each is limited to the space that the
//! others leave, and the limits are [adjusted](Limits::adjust) as usage changes. The volume's total size is then stored
//! as the top subvolume's limit for exclusive bytes. That limit only records the size: the limit for referenced bytes
//! is always reached first.
//!
//! The module `call` wraps the Btrfs ioctls.

use std::fs::File;
use std::io;
use std::path::Path;

use super::call::{self, Limit};
use super::subvolumes::{FileSystem, Subvolumes};
use crate::dir::Limits;

/// The id of the quota tree, and the key types of its items.
const QUOTA_TREE: u64 = 8;
const STATUS_ITEM: u32 = 240;
const USAGE_ITEM: u32 = 242;
const LIMIT_ITEM: u32 = 244;
/// Flags in the quota status item.
const RESCANNING: u64 = 2;
const INCONSISTENT: u64 = 4;

/// The accounted space of a subvolume.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct QgroupUsage {
    /// Referenced bytes, including shared extents.
    pub(super) referenced_bytes: u64,
    /// Bytes that no other subvolume references.
    pub(super) exclusive_bytes: u64,
}

impl FileSystem {
    /// Returns the space of a subvolume and its nested subvolumes as of the last Btrfs transaction commit, or `None`
    /// if space accounting is off.
    pub(super) fn tree_usage(&self, top_id: u64) -> io::Result<Option<QgroupUsage>> {
        let Some(mut sum) = self.subvolume_usage(top_id)? else { return Ok(None) };
        for subvolume in self.list_nested(top_id)? {
            let QgroupUsage { referenced_bytes, exclusive_bytes } =
                self.subvolume_usage(subvolume.id)?.unwrap_or_default();
            sum = QgroupUsage {
                referenced_bytes: sum.referenced_bytes.saturating_add(referenced_bytes),
                exclusive_bytes: sum.exclusive_bytes.saturating_add(exclusive_bytes),
            };
        }
        Ok(Some(sum))
    }

    fn subvolume_usage(&self, id: u64) -> io::Result<Option<QgroupUsage>> {
        let item = self.quota_item(USAGE_ITEM, id)?;
        Ok(item.and_then(|item| {
            // The offsets are those of `rfer` and `excl` in `btrfs_qgroup_info_item`.
            Some(QgroupUsage {
                referenced_bytes: call::read_u64_at(&item, 8)?,
                exclusive_bytes: call::read_u64_at(&item, 24)?,
            })
        }))
    }

    fn limit(&self, id: u64) -> io::Result<Limit> {
        let item = self.quota_item(LIMIT_ITEM, id)?.unwrap_or_default();
        // A `btrfs_qgroup_limit_item` begins with flags that say which limits are set: flag 1 for `max_rfer` at offset
        // 8, and flag 2 for `max_excl` at offset 16.
        let flags = call::read_u64_at(&item, 0).unwrap_or(0);
        let read_limit = |flag: u64, offset| if flags & flag != 0 { call::read_u64_at(&item, offset) } else { None };
        Ok(Limit { referenced_bytes: read_limit(1, 8), exclusive_bytes: read_limit(2, 16) })
    }

    /// Returns the total limit of a subvolume and its nested subvolumes.
    fn total_limit(&self, top_id: u64) -> io::Result<Option<u64>> {
        self.limit(top_id).map(|limit| limit.exclusive_bytes.or(limit.referenced_bytes))
    }

    /// Changes the limit of one subvolume.
    pub(super) fn set_limit(&self, id: u64, limit: Limit) -> io::Result<()> {
        if self.limit(id)? == limit { Ok(()) } else { call::set_limit(&self.directory, id, limit) }
    }

    /// Limits a subvolume and each nested subvolume to the part of `size` that the others do not use.
    fn distribute_limit(&self, top_id: u64, size: Option<u64>) -> io::Result<()> {
        let ids: Vec<u64> =
            std::iter::once(top_id).chain(self.list_nested(top_id)?.iter().map(|subvolume| subvolume.id)).collect();
        let used_bytes = ids.iter().map(|id| Ok(self.subvolume_usage(*id)?.unwrap_or_default().referenced_bytes));
        let used_bytes = used_bytes.collect::<io::Result<Vec<u64>>>()?;
        let total_bytes = used_bytes.iter().copied().fold(0, u64::saturating_add);
        for (&id, used_bytes) in ids.iter().zip(used_bytes) {
            let referenced = size.map(|size| size.saturating_sub(total_bytes - used_bytes));
            let exclusive = if id == top_id && ids.len() > 1 { size } else { None };
            match self.set_limit(id, Limit { referenced_bytes: referenced, exclusive_bytes: exclusive }) {
                // The guest has removed the nested subvolume concurrently.
                Err(error) if id != top_id && error.kind() == io::ErrorKind::NotFound => {}
                result => result?,
            }
        }
        Ok(())
    }

    fn quota_item(&self, kind: u32, id: u64) -> io::Result<Option<Vec<u8>>> {
        // The key of a quota item has the object id 0, and the id of the quota group as its offset.
        match call::search_items(&self.directory, QUOTA_TREE, 0, kind, id..=id) {
            // The quota tree does not exist until accounting is enabled.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            items => Ok(items?.pop().map(|item| item.content)),
        }
    }
}

fn subvolume_id(directory: &Path) -> io::Result<u64> {
    Ok(call::subvolume_info(File::open(directory)?)?.id)
}

impl Limits for Subvolumes {
    fn used(&self, directory: &Path) -> io::Result<u64> {
        if let Some(used_bytes) = self.used_if_accounted(directory)? {
            return Ok(used_bytes);
        }
        tracing::info!(pool = %directory.display(), "btrfs starts space accounting for subvolumes");
        call::enable_quotas(&self.open_file_system()?.directory)?;
        Ok(self.used_if_accounted(directory)?.unwrap_or(0))
    }

    fn used_if_accounted(&self, directory: &Path) -> io::Result<Option<u64>> {
        Ok(self.open_file_system()?.tree_usage(subvolume_id(directory)?)?.map(|usage| usage.referenced_bytes))
    }

    fn limit(&self, directory: &Path) -> io::Result<Option<u64>> {
        self.open_file_system()?.total_limit(subvolume_id(directory)?)
    }

    fn set_limit(&self, directory: &Path, bytes: Option<u64>) -> io::Result<()> {
        let _guard = self.limits_lock.lock();
        self.open_file_system()?.distribute_limit(subvolume_id(directory)?, bytes)
    }

    fn adjust(&self, volumes: &Path) -> io::Result<()> {
        let pool = self.open_file_system()?;
        // The flags are at offset 16 of the `btrfs_qgroup_status_item`, whose id is 0.
        let Some(status) = pool.quota_item(STATUS_ITEM, 0)?.and_then(|item| call::read_u64_at(&item, 16)) else {
            return Ok(());
        };
        let mut is_limited = false;
        for volume in std::fs::read_dir(volumes)? {
            let _guard = self.limits_lock.lock();
            // The volume may have been removed concurrently.
            let Ok(top_id) = subvolume_id(&volume?.path()) else { continue };
            if let Some(size) = pool.total_limit(top_id)? {
                is_limited = true;
                pool.distribute_limit(top_id, Some(size))?;
            }
        }
        // The kernel stops accounting after the removal of a very large subvolume, for example. Limits are not enforced
        // until a rescan.
        if is_limited && status & (INCONSISTENT | RESCANNING) == INCONSISTENT {
            call::rescan_quotas(&pool.directory)?;
        }
        Ok(())
    }
}
