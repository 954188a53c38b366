//! The checksum of each piece of a disk, with a hash of the extents that hold it. A piece that is still in the same extents
//! need not be read again. The map is only a cache: any earlier one will do, and a damaged one is ignored.
//!
//! ```text
//!   (number of the piece, from 1: u64 | hash of its extents | checksum, or zeros for a piece of zeros)*  0: u64
//! ```

use std::io;
use std::ops::Range;

use basalt_btrfs::extents::Extents;

use super::content::{PIECE, sum};
use super::known::Sum;
use crate::transfer::block::{Reader, Writer};
use crate::transfer::record::number;

/// Reads an earlier map while it writes the new one.
pub(super) struct ExtentMap {
    extents: Extents,
    earlier: Reader,
    /// The next entry of `earlier`.
    next: Option<(u64, Sum, Sum)>,
    out: Writer,
}

impl ExtentMap {
    pub(super) fn new(extents: Extents, (mut earlier, out): (Reader, Writer)) -> Self {
        ExtentMap { extents, next: entry(&mut earlier), earlier, out }
    }

    /// Returns the checksum of a piece; `compute` is called unless it is known. Pieces must be requested in order.
    pub(super) fn sum(
        &mut self,
        piece: Range<u64>,
        compute: impl FnOnce() -> io::Result<Option<Sum>>,
    ) -> io::Result<Option<Sum>> {
        let number = piece.start / PIECE as u64 + 1;
        let Some(place) = self.extents.identify(piece)?.map(|identity| sum(&identity)) else { return compute() };
        while self.next.is_some_and(|(next, ..)| next < number) {
            self.next = entry(&mut self.earlier);
        }
        let checksum = match self.next {
            Some((_, former, checksum)) if former == place => checksum,
            Some(_) | None => compute()?.unwrap_or_default(),
        };
        self.out.put(&number.to_le_bytes())?;
        self.out.put([place, checksum].as_flattened())?;
        Ok((checksum != Sum::default()).then_some(checksum))
    }

    pub(super) fn end(mut self) -> io::Result<()> {
        self.out.put(&0u64.to_le_bytes())?;
        self.out.end()
    }
}

fn entry(input: &mut Reader) -> Option<(u64, Sum, Sum)> {
    let piece = number(input).ok().filter(|piece| *piece > 0)?;
    let mut sums = [Sum::default(); 2];
    input.exact(sums.as_flattened_mut()).ok()?;
    Some((piece, sums[0], sums[1]))
}
