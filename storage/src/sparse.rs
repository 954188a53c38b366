//! Writes files so that zeros take no space. Blocks.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;

use rustix::fs::{self, Advice, FallocateFlags, SeekFrom};
use rustix::io::Errno;

/// The smallest hole in a file.
pub(crate) const PAGE_BYTES: usize = 4096;
/// Writeback of large files is started in ranges of this many bytes.
const WRITEBACK_RANGE: u64 = 8 << 20;
static ZEROS: [u8; 16 * PAGE_BYTES] = [0; 16 * PAGE_BYTES];

/// Unlike `Vec::resize`, this is also fast in a debug build.
pub(crate) fn append_zeros(bytes: &mut Vec<u8>, count: usize) {
    for done in (0..count).step_by(ZEROS.len()) {
        bytes.extend_from_slice(&ZEROS[..ZEROS.len().min(count - done)]);
    }
}

pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(ZEROS.len()).all(|part| part == &ZEROS[..part.len()])
}

/// Splits data for offset `at` into runs, at multiples of `granularity` in the file. Returns the offset of each, its
/// bytes, and whether these are zeros.
pub(crate) fn split_at_zeros(
    mut at: u64,
    mut data: &[u8],
    granularity: usize,
) -> impl Iterator<Item = (u64, &[u8], bool)> {
    std::iter::from_fn(move || {
        let (first, rest) = data.split_at(data.len().min(granularity - (at % granularity as u64) as usize));
        let zeros = is_zero(first);
        let more: usize = rest.chunks(granularity).take_while(|part| is_zero(part) == zeros).map(<[u8]>::len).sum();
        let start = at;
        let (run, rest) = data.split_at(first.len() + more);
        at = at.saturating_add(run.len() as u64);
        data = rest;
        (!run.is_empty()).then_some((start, run, zeros))
    })
}

/// Writes data, and starts the writeback of a range that the write completes. The disk then works while the rest
/// arrives, and the final sync has little to wait for.
pub(crate) fn write_data(file: &File, at: u64, data: &[u8]) -> io::Result<()> {
    file.write_all_at(data, at)?;
    let range_index = at / WRITEBACK_RANGE;
    if (at + data.len() as u64) / WRITEBACK_RANGE > range_index {
        // Errors can be ignored: the final sync reports failed writes.
        let _ = fs::fadvise(file, range_index * WRITEBACK_RANGE, NonZeroU64::new(WRITEBACK_RANGE), Advice::DontNeed);
    }
    Ok(())
}

/// Makes a part of a file or device a hole, or zeros where that is not possible. The size stays the same.
pub(crate) fn punch_hole(file: &File, mut at: u64, length: u64) -> io::Result<()> {
    let end = at.saturating_add(length).min(fs::seek(file, SeekFrom::End(0))?);
    // Punching waits for the disk on some file systems, even where there is a hole already.
    let next = fs::seek(file, SeekFrom::Data(at));
    if at >= end || next == Err(Errno::NXIO) || next.is_ok_and(|data| data >= end) {
        return Ok(());
    }
    match fs::fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, at, end - at) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => {}
        done => return Ok(done?),
    }
    while at < end {
        let length = ZEROS.len().min(usize::try_from(end - at).unwrap_or(usize::MAX));
        file.write_all_at(&ZEROS[..length], at)?;
        at += length as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_end_at_the_blocks_of_the_file() {
        let data = [0, 0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0];
        let found: Vec<_> = split_at_zeros(2, &data, 4).map(|(at, run, zeros)| (at, run.len(), zeros)).collect();
        assert_eq!(found, [(2, 2, true), (4, 8, false), (12, 5, true)]);
    }
}
