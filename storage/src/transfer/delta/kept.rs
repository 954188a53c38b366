//! Checksums that are kept beside the files of a volume, so that only what has changed is read again.
//!
//! They are the volume's last description. A file has the same content as then if it has the same inode, and nothing about
//! it was changed since: nobody can set that time. Snapshots, clones and restored volumes have the description of their own
//! past, so this holds for them, too.

use std::io;
use std::path::Path;

use super::known::{Description, Version, attributes};
use crate::confined::{Attributes, Tree};
use crate::transfer::CHECKSUMS;
use crate::transfer::block::Reader;
use crate::transfer::record::Record;

/// The description beside the files of a volume, if there is a complete one.
pub(super) struct Kept {
    description: Option<Description>,
    /// Whether it describes the very state that is being read, so that all of its checksums hold.
    is_current: bool,
}

impl Kept {
    pub(super) const NOTHING: Kept = Kept { description: None, is_current: false };

    pub(super) fn current(description: Reader) -> Self {
        Kept { description: Some(Description::new(description)), is_current: true }
    }

    pub(super) fn open(volume: &Path) -> Self {
        let file = Tree::open(volume).and_then(|volume| volume.open_file(CHECKSUMS));
        Kept { description: file.and_then(Reader::open).ok().map(Description::new), is_current: false }
    }

    /// Returns the checksums of a file, if it is still the same. Paths must be asked for in order.
    pub(super) fn find(&mut self, path: &Path, found: &Attributes) -> Option<&mut Description> {
        let size = match self.description.as_mut()?.find(path) {
            Ok(Some(Record::File(_, size))) => size,
            Ok(_) => return None,
            Err(_) => {
                self.description = None;
                return None;
            }
        };
        let is_same =
            |known: &&mut Description| size == found.size && (self.is_current || known.version == Version::of(found));
        self.description.as_mut().filter(is_same)
    }

    /// Returns the checksums that a file had, whether or not it has changed since. Paths must be asked for in order.
    pub(super) fn earlier(&mut self, path: &Path) -> Option<&mut Description> {
        let known = self.description.as_mut()?;
        matches!(known.find(path), Ok(Some(Record::File(..)))).then_some(known)
    }

    /// Like [`Kept::find`], for the disk or ISO image with this path and size.
    pub(super) fn disk(&mut self, (path, size): (&Path, u64)) -> io::Result<Option<&mut Description>> {
        let Some(known) = &mut self.description else { return Ok(None) };
        let version = attributes(path)?.as_ref().map(Version::of);
        let has_size = known.disk().ok().flatten() == Some(size);
        Ok(Some(known).filter(|known| has_size && (self.is_current || Some(known.version) == version)))
    }
}
