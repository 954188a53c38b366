//! A saved VM: a sparse file with its memory, followed by the state of its processors and devices.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

use anyhow::{Context, Result, ensure};
use nix::errno::Errno;
use nix::unistd::{Whence, lseek};

use super::{MAX_STATE_BYTES, Memory, for_each_page_run, guest_address, size};
use crate::layout::MMIO_START;
use crate::sys;

/// The most mappings that a file is split into, and the smallest one in bytes.
const MAX_MAPPINGS: u64 = 4096;
const MIN_MAPPING_BYTES: u64 = 2 << 20;

/// The memory takes more space than allowed.
#[derive(Debug)]
pub(crate) struct OverLimitError(u64);

impl std::fmt::Display for OverLimitError {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "it needs more than {} MiB", self.0 >> 20)
    }
}

impl std::error::Error for OverLimitError {}

/// Saves the VM to an empty file, using at most `limit` bytes, and syncs the file.
pub(crate) fn write(memory: &Memory, state: &[u8], file: &File, limit: Option<u64>) -> Result<()> {
    let mut written_bytes = state.len() as u64;
    for_each_page_run(memory, None, |offset, bytes| {
        written_bytes += bytes.len() as u64;
        match limit.filter(|limit| written_bytes > *limit) {
            Some(limit) => Err(OverLimitError(limit).into()),
            None => Ok(file.write_all_at(bytes, offset)?),
        }
    })?;
    file.write_all_at(state, size(memory))?;
    Ok(file.sync_data()?)
}

/// Maps a saved file into guest memory that is still zero. Returns the saved state.
pub(crate) fn map(memory: &Memory, mut file: &File) -> Result<Vec<u8>> {
    let size = size(memory);
    let length = file.seek(SeekFrom::End(0))?.saturating_sub(size);
    ensure!((1..=MAX_STATE_BYTES).contains(&length), "the file is not from a VM with {} MiB", size >> 20);
    let mut state = vec![0; length as usize];
    file.read_exact_at(&mut state, size)?;
    // Holes are left out: the host would keep a page of zeros in its cache for each one that the guest writes to.
    let granule = (size / MAX_MAPPINGS).next_power_of_two().max(MIN_MAPPING_BYTES);
    let mut from = 0;
    while from < size {
        let data = match lseek(file, from.cast_signed(), Whence::SeekData) {
            Err(Errno::ENXIO) => break,
            offset => offset?.cast_unsigned(),
        };
        if data >= size {
            break;
        }
        let hole = lseek(file, data.cast_signed(), Whence::SeekHole)?.cast_unsigned();
        let start = (data / granule * granule).max(from);
        from = hole.next_multiple_of(granule).min(if start < MMIO_START { size.min(MMIO_START) } else { size });
        sys::map_file(memory, guest_address(start).0, (from - start) as usize, file.as_fd(), start)
            .context("map the memory")?;
    }
    Ok(state)
}
