//! The checksum cache: a file in a volume's directory that avoids reading unchanged files again.
//!
//! A description lists the files of a volume with their checksums, and the cache is the last description that was made.
//! A file's checksums are valid if its inode and ctime (its `FileVersion`) are unchanged, since no user can set the
//! ctime. Snapshots, clones and restored volumes contain a cache that was written for an earlier state of their own
//! files, so the same rule applies to them.
//!
//! A `Description` is read sequentially. The `find` methods return it positioned at the requested file's checksums.

use std::io;
use std::path::Path;

use super::known::{Description, FileVersion, disk_attributes};
use crate::confined::{Attributes, Tree};
use crate::transfer::CHECKSUMS_FILE;
use crate::transfer::block::Reader;
use crate::transfer::record::Record;

/// The checksum cache of a volume, if there is a complete one.
pub(super) struct ChecksumCache {
    description: Option<Description>,
    /// Whether the description was made from exactly the content that is being read, so all its checksums are valid.
    is_current: bool,
}

impl ChecksumCache {
    pub(super) const EMPTY: ChecksumCache = ChecksumCache { description: None, is_current: false };

    /// Uses a description that was made from exactly the content that is being read.
    pub(super) fn from_current_description(description: Reader) -> Self {
        ChecksumCache { description: Some(Description::new(description)), is_current: true }
    }

    pub(super) fn open(volume: &Path) -> Self {
        let file = Tree::open(volume).and_then(|volume| volume.open_file(CHECKSUMS_FILE));
        ChecksumCache { description: file.and_then(Reader::open).ok().map(Description::new), is_current: false }
    }

    /// Returns the checksums of a file, if the file is unchanged. Paths must be requested in the order of the tree
    /// walk.
    pub(super) fn find(&mut self, path: &Path, attributes: &Attributes) -> Option<&mut Description> {
        let size = match self.description.as_mut()?.find(path) {
            Ok(Some(Record::File(_, size))) => size,
            Ok(_) => return None,
            Err(_) => {
                self.description = None;
                return None;
            }
        };
        let is_unchanged = |description: &&mut Description| {
            size == attributes.size && (self.is_current || description.version == FileVersion::of(attributes))
        };
        self.description.as_mut().filter(is_unchanged)
    }

    /// Returns the checksums that a file had, whether or not it has changed since. Paths must be requested in the order
    /// of the tree walk.
    pub(super) fn find_possibly_stale(&mut self, path: &Path) -> Option<&mut Description> {
        let description = self.description.as_mut()?;
        matches!(description.find(path), Ok(Some(Record::File(..)))).then_some(description)
    }

    /// Like [`ChecksumCache::find`], for the disk or ISO image with this path and size.
    pub(super) fn find_disk(&mut self, path: &Path, size: u64) -> io::Result<Option<&mut Description>> {
        let Some(description) = &mut self.description else { return Ok(None) };
        let version = disk_attributes(path)?.as_ref().map(FileVersion::of);
        let has_same_size = description.skip_to_disk().ok().flatten() == Some(size);
        Ok(Some(description)
            .filter(|description| has_same_size && (self.is_current || Some(description.version) == version)))
    }
}
