//! An extent map stores the checksum of each piece (fixed-size block) of a disk, with a hash of the file system extents
//! that hold the piece. A piece that is still in the same extents need not be read again. Some pools report
//! [`ChangedBlocks`], the blocks that have changed between two snapshots, instead of extents. For these pools, the
//! stored hash identifies the snapshot from which the piece was read. The map is only a cache: any earlier map can be
//! used, and a damaged map is ignored.
//!
//! ```text
//!   (number of the piece, from 1: u64 | hash of its extents | checksum, or zeros for a piece of zeros)*  0: u64
//! ```

use std::io;
use std::ops::Range;
use std::path::Path;

use crate::btrfs_kernel::extents::Extents;

use super::content::{PIECE_BYTES, piece_checksum};
use super::known::Checksum;
use crate::TreeView;
use crate::changed_blocks::ChangedBlocks;
use crate::transfer::block::{Reader, Writer};
use crate::transfer::record::read_u64;

/// How the pool shows that a piece has not changed.
enum ChangeDetection<'a> {
    Extents(Extents),
    Changes(&'a ChangedBlocks),
}

/// Reads an earlier map while it writes the new one.
pub(super) struct ExtentMap<'a> {
    change_detection: ChangeDetection<'a>,
    earlier_map: Reader,
    /// The next entry of `earlier_map`: the number of the piece, the hash of its extents, and its checksum.
    next_entry: Option<(u64, Checksum, Checksum)>,
    out: Writer,
}

impl<'a> ExtentMap<'a> {
    /// Starts a new map of `disk`, which belongs to the opened volume or snapshot `view`. Returns `None` if the pool
    /// cannot tell which parts of this disk change.
    pub(super) fn open(
        view: &'a TreeView,
        disk: &Path,
        mut earlier_map: Reader,
        out: Writer,
    ) -> io::Result<Option<Self>> {
        let change_detection = match view.changed_blocks() {
            Some(changes) => Some(ChangeDetection::Changes(changes)),
            None => Extents::open(disk)?.map(ChangeDetection::Extents),
        };
        Ok(change_detection.map(|change_detection| ExtentMap {
            change_detection,
            next_entry: read_entry(&mut earlier_map),
            earlier_map,
            out,
        }))
    }

    /// Returns the checksum of a piece, or `None` if the piece is all zeros. `compute` is called unless the earlier map
    /// has a valid checksum. Pieces must be requested in order.
    pub(super) fn checksum(
        &mut self,
        piece: Range<u64>,
        compute: impl FnOnce() -> io::Result<Option<Checksum>>,
    ) -> io::Result<Option<Checksum>> {
        let number = piece.start / PIECE_BYTES as u64 + 1;
        let extents_hash = match &mut self.change_detection {
            ChangeDetection::Extents(extents) => {
                // `content_identity` returns bytes that are equal only for equal content, or `None` if it cannot tell.
                extents.content_identity(piece.clone())?.map(|identity| piece_checksum(&identity))
            }
            // `state_hash` is a hash that identifies the content of the snapshot's disk.
            ChangeDetection::Changes(changes) => Some(changes.state_hash),
        };
        let Some(extents_hash) = extents_hash else { return compute() };
        while self.next_entry.is_some_and(|(entry_number, ..)| entry_number < number) {
            self.next_entry = read_entry(&mut self.earlier_map);
        }
        let is_still_valid = |old_hash: Checksum, checksum: Checksum| match &self.change_detection {
            ChangeDetection::Extents(_) => old_hash == extents_hash,
            ChangeDetection::Changes(changes) => {
                let was_zeros = checksum == Checksum::default();
                changes.is_unchanged(piece.start, old_hash, was_zeros)
            }
        };
        let checksum = match self.next_entry {
            Some((entry_number, old_hash, checksum))
                if entry_number == number && is_still_valid(old_hash, checksum) =>
            {
                checksum
            }
            Some(_) | None => compute()?.unwrap_or_default(),
        };
        self.out.put(&number.to_le_bytes())?;
        self.out.put([extents_hash, checksum].as_flattened())?;
        Ok((checksum != Checksum::default()).then_some(checksum))
    }

    pub(super) fn end(mut self) -> io::Result<()> {
        self.out.put(&0u64.to_le_bytes())?;
        self.out.end()
    }
}

/// Reads the number of a piece, the hash of its extents, and its checksum. `None` at the end of the map, and on errors.
fn read_entry(input: &mut Reader) -> Option<(u64, Checksum, Checksum)> {
    let piece_number = read_u64(input).ok().filter(|piece_number| *piece_number > 0)?;
    let mut sums = [Checksum::default(); 2];
    input.read_exact(sums.as_flattened_mut()).ok()?;
    Some((piece_number, sums[0], sums[1]))
}
