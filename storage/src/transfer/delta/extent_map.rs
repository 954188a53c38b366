//! The checksum of each piece of a disk, with a hash of the extents that hold it. A piece that is still in the same
//! extents need not be read again. Where the pool reports [`ChangedBlocks`] instead of extents, the hash names the
//! snapshot. The map is only a cache: any earlier one will do, and a damaged one is ignored.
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
enum Evidence<'a> {
    Extents(Extents),
    Changes(&'a ChangedBlocks),
}

/// Reads an earlier map while it writes the new one.
pub(super) struct ExtentMap<'a> {
    evidence: Evidence<'a>,
    earlier: Reader,
    /// The next entry of `earlier`.
    next: Option<(u64, Checksum, Checksum)>,
    out: Writer,
}

impl<'a> ExtentMap<'a> {
    /// `None` if the pool cannot tell which parts of this disk change.
    pub(super) fn open(view: &'a TreeView, disk: &Path, mut earlier: Reader, out: Writer) -> io::Result<Option<Self>> {
        let evidence = match view.changed_blocks() {
            Some(changes) => Some(Evidence::Changes(changes)),
            None => Extents::open(disk)?.map(Evidence::Extents),
        };
        Ok(evidence.map(|evidence| ExtentMap { evidence, next: read_entry(&mut earlier), earlier, out }))
    }

    /// Returns the checksum of a piece; `compute` is called unless it is known. Pieces must be requested in order.
    pub(super) fn checksum(
        &mut self,
        piece: Range<u64>,
        compute: impl FnOnce() -> io::Result<Option<Checksum>>,
    ) -> io::Result<Option<Checksum>> {
        let number = piece.start / PIECE_BYTES as u64 + 1;
        let extents_hash = match &mut self.evidence {
            Evidence::Extents(extents) => {
                extents.content_identity(piece.clone())?.map(|identity| piece_checksum(&identity))
            }
            Evidence::Changes(changes) => Some(changes.state),
        };
        let Some(extents_hash) = extents_hash else { return compute() };
        while self.next.is_some_and(|(next, ..)| next < number) {
            self.next = read_entry(&mut self.earlier);
        }
        let is_still_valid = |old_hash: Checksum, checksum: Checksum| match &self.evidence {
            Evidence::Extents(_) => old_hash == extents_hash,
            Evidence::Changes(changes) => changes.is_unchanged(piece.start, old_hash, checksum == Checksum::default()),
        };
        let checksum = match self.next {
            Some((next, old_hash, checksum)) if next == number && is_still_valid(old_hash, checksum) => checksum,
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

fn read_entry(input: &mut Reader) -> Option<(u64, Checksum, Checksum)> {
    let piece = read_u64(input).ok().filter(|piece| *piece > 0)?;
    let mut sums = [Checksum::default(); 2];
    input.read_exact(sums.as_flattened_mut()).ok()?;
    Some((piece, sums[0], sums[1]))
}
