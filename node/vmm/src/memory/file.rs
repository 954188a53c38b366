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

/// The maximum number of memory mappings that a file is split into, and the minimum size of a mapping in bytes.
const MAX_MAPPINGS: u64 = 4096;
const MIN_MAPPING_BYTES: u64 = 2 << 20;

/// The saved memory would exceed this number of bytes.
#[derive(Debug)]
pub(crate) struct OverLimitError(u64);

impl std::fmt::Display for OverLimitError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "it needs more than {} MiB", self.0 >> 20)
    }
}

impl std::error::Error for OverLimitError {}

/// Saves the VM to an empty file, using at most `limit` bytes, and syncs the file.
pub(crate) fn write(memory: &Memory, state: &[u8], file: &File, limit: Option<u64>) -> Result<()> {
    let mut written_bytes = state.len() as u64;
    // `None` selects all pages that are not zero.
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

/// Maps the memory in a saved file into guest memory, which must still be filled with zeros. Returns the saved state of
/// the processors and devices.
pub(crate) fn map(memory: &Memory, mut file: &File) -> Result<Vec<u8>> {
    let size = size(memory);
    let state_length = file.seek(SeekFrom::End(0))?.saturating_sub(size);
    ensure!((1..=MAX_STATE_BYTES).contains(&state_length), "the file is not from a VM with {} MiB", size >> 20);
    let mut state = vec![0; state_length as usize];
    file.read_exact_at(&mut state, size)?;
    // Do not map holes: the host would cache a page of zeros for each page of a hole that the guest writes to.
    let granule = (size / MAX_MAPPINGS).next_power_of_two().max(MIN_MAPPING_BYTES);
    let mut position = 0;
    while position < size {
        let data_start = match lseek(file, position.cast_signed(), Whence::SeekData) {
            Err(Errno::ENXIO) => break,
            offset => offset?.cast_unsigned(),
        };
        if data_start >= size {
            break;
        }
        let hole_start = lseek(file, data_start.cast_signed(), Whence::SeekHole)?.cast_unsigned();
        let start = (data_start / granule * granule).max(position);
        // A mapping must not cross `MMIO_START`, where the guest's RAM is interrupted by the window for devices.
        position =
            hole_start.next_multiple_of(granule).min(if start < MMIO_START { size.min(MMIO_START) } else { size });
        sys::map_file(memory, guest_address(start).0, (position - start) as usize, file.as_fd(), start)
            .context("map the memory")?;
    }
    Ok(state)
}
