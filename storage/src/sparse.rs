//! Writes sparse files, in which zeros take no space. All functions do blocking I/O.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;

use rustix::fs::{self, Advice, FallocateFlags, SeekFrom};
use rustix::io::Errno;

/// Size of the smallest possible hole in a file.
pub(crate) const PAGE_BYTES: usize = 4096;
/// Writeback of large files is started in ranges of this many bytes.
const WRITEBACK_RANGE: u64 = 8 << 20;
static ZEROS: [u8; 16 * PAGE_BYTES] = [0; 16 * PAGE_BYTES];

/// Appends `count` zeros. Unlike `Vec::resize`, this is also fast in a debug build.
pub(crate) fn append_zeros(bytes: &mut Vec<u8>, count: usize) {
    for appended_count in (0..count).step_by(ZEROS.len()) {
        bytes.extend_from_slice(&ZEROS[..ZEROS.len().min(count - appended_count)]);
    }
}

pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(ZEROS.len()).all(|part| part == &ZEROS[..part.len()])
}

/// Splits `data`, which belongs at file offset `offset`, into runs of zeros and runs of other data. Runs are split only
/// at multiples of `granularity` in the file. Yields the offset of each run, its bytes, and whether they are all zeros.
pub(crate) fn split_at_zeros(
    mut offset: u64,
    mut data: &[u8],
    granularity: usize,
) -> impl Iterator<Item = (u64, &[u8], bool)> {
    std::iter::from_fn(move || {
        let (first_block, rest) = data.split_at(data.len().min(granularity - (offset % granularity as u64) as usize));
        let is_zero_run = is_zero(first_block);
        let extra_length: usize =
            rest.chunks(granularity).take_while(|part| is_zero(part) == is_zero_run).map(<[u8]>::len).sum();
        let start = offset;
        let (run, rest) = data.split_at(first_block.len() + extra_length);
        offset = offset.saturating_add(run.len() as u64);
        data = rest;
        (!run.is_empty()).then_some((start, run, is_zero_run))
    })
}

/// Writes data. If the write reaches the end of a `WRITEBACK_RANGE`, starts the writeback of that range. The disk then
/// works while the caller receives further data, and the caller's final sync has little to wait for.
pub(crate) fn write_data(file: &File, offset: u64, data: &[u8]) -> io::Result<()> {
    file.write_all_at(data, offset)?;
    let range_index = offset / WRITEBACK_RANGE;
    if (offset + data.len() as u64) / WRITEBACK_RANGE > range_index {
        // `DontNeed` makes the kernel start the writeback. Errors can be ignored: the final sync reports failed writes.
        let _ = fs::fadvise(file, range_index * WRITEBACK_RANGE, NonZeroU64::new(WRITEBACK_RANGE), Advice::DontNeed);
    }
    Ok(())
}

/// Punches a hole in a file or device, or writes zeros if holes are not supported. The size stays the same.
pub(crate) fn punch_hole(file: &File, mut offset: u64, length: u64) -> io::Result<()> {
    let end = offset.saturating_add(length).min(fs::seek(file, SeekFrom::End(0))?);
    // Skip a range that has no data: on some file systems, punching waits for the disk even if the hole exists already.
    let next_data = fs::seek(file, SeekFrom::Data(offset));
    if offset >= end || next_data == Err(Errno::NXIO) || next_data.is_ok_and(|data_offset| data_offset >= end) {
        return Ok(());
    }
    match fs::fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, end - offset) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => {}
        result => return Ok(result?),
    }
    while offset < end {
        let length = ZEROS.len().min(usize::try_from(end - offset).unwrap_or(usize::MAX));
        file.write_all_at(&ZEROS[..length], offset)?;
        offset += length as u64;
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
