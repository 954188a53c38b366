//! Limits of subvolumes. btrfs counts their space only where that was asked for, as it makes many steps slower: here with
//! the first limit. Disks of virtual machines never get one: what their guests overwrite may count twice.
//!
//! A volume shares its size with the subvolumes that its guest has made in it: each is limited to what the others leave, and
//! that is [adjusted](Limits::adjust) as they change. The size itself is then recorded as the volume's limit for exclusive
//! bytes, which is never reached first.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::PoisonError;

use super::call::{self, Limit};
use super::subvolumes::{Pool, Subvolumes};
use crate::dir::Limits;

/// The tree with what is counted, and the kinds of its items.
const QUOTAS: u64 = 8;
const STATUS: u32 = 240;
const SPACE: u32 = 242;
const LIMIT: u32 = 244;
/// Flags of the status.
const RECOUNTING: u64 = 2;
const INCONSISTENT: u64 = 4;

/// What is counted of a subvolume.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Counted {
    /// Bytes that it holds.
    pub(super) all: u64,
    /// Bytes that no other one holds.
    pub(super) own: u64,
}

impl Pool {
    /// What is counted of a subvolume and of those in it, when they were last on disk.
    pub(super) fn counted(&self, top: u64) -> io::Result<Option<Counted>> {
        let Some(mut sum) = self.counted_alone(top)? else { return Ok(None) };
        for nested in self.below(top)? {
            let Counted { all, own } = self.counted_alone(nested.id)?.unwrap_or_default();
            sum = Counted { all: sum.all.saturating_add(all), own: sum.own.saturating_add(own) };
        }
        Ok(Some(sum))
    }

    fn counted_alone(&self, id: u64) -> io::Result<Option<Counted>> {
        let item = self.quota_item(SPACE, id)?;
        Ok(item.and_then(|item| Some(Counted { all: call::number(&item, 8)?, own: call::number(&item, 24)? })))
    }

    fn limit(&self, id: u64) -> io::Result<Limit> {
        let item = self.quota_item(LIMIT, id)?.unwrap_or_default();
        let flags = call::number(&item, 0).unwrap_or(0);
        let read = |flag: u64, at| call::number(&item, at).filter(|_| flags & flag != 0);
        Ok(Limit { referenced: read(1, 8), exclusive: read(2, 16) })
    }

    /// The limit of a subvolume together with those in it.
    fn size(&self, top: u64) -> io::Result<Option<u64>> {
        self.limit(top).map(|limit| limit.exclusive.or(limit.referenced))
    }

    /// Changes the limit of one subvolume.
    pub(super) fn set_limit(&self, id: u64, limit: Limit) -> io::Result<()> {
        if self.limit(id)? == limit { Ok(()) } else { call::set_limit(&self.directory, id, limit) }
    }

    /// Limits a subvolume and each one in it to what the others leave of `size`.
    fn share(&self, top: u64, size: Option<u64>) -> io::Result<()> {
        let ids: Vec<u64> = std::iter::once(top).chain(self.below(top)?.iter().map(|nested| nested.id)).collect();
        let held = ids.iter().map(|id| Ok(self.counted_alone(*id)?.unwrap_or_default().all));
        let held = held.collect::<io::Result<Vec<u64>>>()?;
        let total = held.iter().copied().fold(0, u64::saturating_add);
        for (&id, held) in ids.iter().zip(held) {
            let referenced = size.map(|size| size.saturating_sub(total - held));
            match self.set_limit(id, Limit { referenced, exclusive: size.filter(|_| id == top && ids.len() > 1) }) {
                // The guest has removed it meanwhile.
                Err(error) if id != top && error.kind() == io::ErrorKind::NotFound => {}
                set => set?,
            }
        }
        Ok(())
    }

    fn quota_item(&self, kind: u32, id: u64) -> io::Result<Option<Vec<u8>>> {
        match call::items(&self.directory, QUOTAS, 0, kind, id..=id) {
            // There is no such tree as long as nothing is counted.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            items => Ok(items?.pop().map(|item| item.content)),
        }
    }
}

fn id_of(directory: &Path) -> io::Result<u64> {
    Ok(call::subvolume(File::open(directory)?)?.id)
}

impl Limits for Subvolumes {
    fn used(&self, directory: &Path) -> io::Result<u64> {
        if let Some(counted) = self.counted(directory)? {
            return Ok(counted);
        }
        tracing::info!(pool = %directory.display(), "btrfs starts space accounting for subvolumes");
        call::count_space(&self.pool()?.directory)?;
        Ok(self.counted(directory)?.unwrap_or(0))
    }

    fn counted(&self, directory: &Path) -> io::Result<Option<u64>> {
        Ok(self.pool()?.counted(id_of(directory)?)?.map(|counted| counted.all))
    }

    fn limit(&self, directory: &Path) -> io::Result<Option<u64>> {
        self.pool()?.size(id_of(directory)?)
    }

    fn set_limit(&self, directory: &Path, bytes: Option<u64>) -> io::Result<()> {
        let _limits = self.limits.lock().unwrap_or_else(PoisonError::into_inner);
        self.pool()?.share(id_of(directory)?, bytes)
    }

    fn adjust(&self, volumes: &Path) -> io::Result<()> {
        let pool = self.pool()?;
        let Some(status) = pool.quota_item(STATUS, 0)?.and_then(|item| call::number(&item, 16)) else { return Ok(()) };
        let mut is_limited = false;
        for volume in std::fs::read_dir(volumes)? {
            let _limits = self.limits.lock().unwrap_or_else(PoisonError::into_inner);
            // It may have been removed meanwhile.
            let Ok(top) = id_of(&volume?.path()) else { continue };
            if let Some(size) = pool.size(top)? {
                is_limited = true;
                pool.share(top, Some(size))?;
            }
        }
        // The kernel stops counting when a very large subvolume is removed, for example. No limit holds from then on.
        if is_limited && status & (INCONSISTENT | RECOUNTING) == INCONSISTENT {
            call::recount_space(&pool.directory)?;
        }
        Ok(())
    }
}
