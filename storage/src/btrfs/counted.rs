//! Limits of subvolumes. btrfs counts their space only where that was asked for, as it makes many steps slower: here with
//! the first limit. Disks of virtual machines never get one: what their guests overwrite may count twice.

use std::fs::File;
use std::io;
use std::path::Path;

use super::call;
use super::subvolumes::{Pool, Subvolumes};
use crate::dir::Limits;

/// The tree with what is counted, and the kinds of its items.
const QUOTAS: u64 = 8;
const SPACE: u32 = 242;
const LIMIT: u32 = 244;

/// What is counted of a subvolume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Counted {
    /// Bytes that it holds.
    pub(super) all: u64,
    /// Bytes that no other one holds.
    pub(super) own: u64,
}

impl Pool {
    /// What is counted of a subvolume, when it was last on disk.
    pub(super) fn counted(&self, id: u64) -> io::Result<Option<Counted>> {
        let item = self.quota_item(SPACE, id)?;
        Ok(item.and_then(|item| Some(Counted { all: call::number(&item, 8)?, own: call::number(&item, 24)? })))
    }

    fn limit(&self, id: u64) -> io::Result<Option<u64>> {
        let item = self.quota_item(LIMIT, id)?;
        let is_set = |item: &Vec<u8>| call::number(item, 0).is_some_and(|flags| flags & 1 != 0);
        Ok(item.filter(is_set).and_then(|item| call::number(&item, 8)))
    }

    /// Limits the bytes in a subvolume, or removes the limit.
    pub(super) fn set_limit(&self, id: u64, bytes: Option<u64>) -> io::Result<()> {
        if bytes.is_none() && self.limit(id)?.is_none() { Ok(()) } else { call::set_limit(&self.directory, id, bytes) }
    }

    fn quota_item(&self, kind: u32, id: u64) -> io::Result<Option<Vec<u8>>> {
        match call::items(&self.directory, QUOTAS, 0, kind, id..=id) {
            // There is no such tree as long as nothing is counted.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            items => Ok(items?.pop().map(|item| item.content)),
        }
    }
}

impl Limits for Subvolumes {
    fn used(&self, directory: &Path) -> io::Result<u64> {
        let (pool, id) = (self.pool()?, call::subvolume(File::open(directory)?)?.id);
        if let Some(counted) = pool.counted(id)? {
            return Ok(counted.all);
        }
        tracing::info!(pool = %directory.display(), "btrfs starts space accounting for subvolumes");
        call::count_space(&pool.directory)?;
        Ok(pool.counted(id)?.map_or(0, |counted| counted.all))
    }

    fn limit(&self, directory: &Path) -> io::Result<Option<u64>> {
        self.pool()?.limit(call::subvolume(File::open(directory)?)?.id)
    }

    fn set_limit(&self, directory: &Path, bytes: Option<u64>) -> io::Result<()> {
        self.pool()?.set_limit(call::subvolume(File::open(directory)?)?.id, bytes)
    }
}
