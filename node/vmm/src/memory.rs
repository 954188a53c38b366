//! The memory of the guest. In the guest's address space, the RAM is interrupted by a gap for the MMIO of devices.
//! Files of saved memory, migration streams and page bitmaps address the RAM by offsets, which omit that gap.

pub(crate) mod file;
pub(crate) mod stream;

use anyhow::{Context, Result, ensure};
use vm_memory::bitmap::AtomicBitmap;
use vm_memory::{Bytes, GuestAddress, GuestMemoryBackend, GuestMemoryMmap, GuestMemoryRegion};

use crate::layout::{HIGH_MEMORY, MMIO_START, PAGE_BYTES};

/// Guest memory, with a bitmap of the pages that devices write to. KVM's dirty log does not include those writes.
pub(crate) type Memory = GuestMemoryMmap<AtomicBitmap>;

/// The bytes of memory that one word of a bitmap covers.
const CHUNK_BYTES: usize = 64 * PAGE_BYTES as usize;
/// The largest saved state of processors and devices, in bytes.
const MAX_STATE_BYTES: u64 = 16 << 20;

/// Reserves addresses for the memory, for as long as the process lives. The host provides pages as they are used.
pub(crate) fn reserve(size: u64) -> Result<&'static Memory> {
    ensure!(size >= 2 << 20 && size.is_multiple_of(1 << 20), "memory: must be a whole number of MiB, at least two");
    let mut ranges = vec![(GuestAddress(0), size.min(MMIO_START) as usize)];
    if size > MMIO_START {
        ranges.push((GuestAddress(HIGH_MEMORY), (size - MMIO_START) as usize));
    }
    Ok(Box::leak(Box::new(Memory::from_ranges(&ranges).context("reserve the memory")?)))
}

/// Returns the size of the memory in bytes.
pub(crate) fn size(memory: &Memory) -> u64 {
    memory.iter().map(GuestMemoryRegion::len).sum()
}

/// Converts an offset to a guest address. The gap for devices lies between `MMIO_START` and `HIGH_MEMORY`.
fn guest_address(offset: u64) -> GuestAddress {
    GuestAddress(if offset < MMIO_START { offset } else { offset.saturating_add(HIGH_MEMORY - MMIO_START) })
}

/// A set of pages, as a bitmap.
#[derive(Debug, Default)]
pub(crate) struct PageBitmap(pub(crate) Vec<u64>);

impl PageBitmap {
    /// Returns the pages that devices have written to since the last call.
    pub(crate) fn take_written_by_devices(memory: &Memory) -> Self {
        PageBitmap(memory.iter().flat_map(|region| region.get_mmap().bitmap().get_and_reset()).collect())
    }

    pub(crate) fn merge(&mut self, other: &PageBitmap) {
        self.0.resize(self.0.len().max(other.0.len()), 0);
        self.0.iter_mut().zip(&other.0).for_each(|(word, other_word)| *word |= other_word);
    }

    pub(crate) fn total_bytes(&self) -> u64 {
        self.0.iter().map(|word| u64::from(word.count_ones()) * PAGE_BYTES).sum()
    }
}

/// Passes each contiguous run of `pages` to `consume`, with its offset. If `pages` is `None`, all pages that are not
/// filled with zeros are selected. Returns the number of bytes passed.
fn for_each_page_run(
    memory: &Memory,
    pages: Option<&PageBitmap>,
    mut consume: impl FnMut(u64, &[u8]) -> Result<()>,
) -> Result<u64> {
    const PAGE_SIZE: usize = PAGE_BYTES as usize;
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut total_bytes = 0;
    for (index, offset) in (0..size(memory)).step_by(CHUNK_BYTES).enumerate() {
        let mut selected_bits = pages.map_or(u64::MAX, |pages| pages.0.get(index).copied().unwrap_or(0));
        if selected_bits == 0 {
            continue;
        }
        for (page_number, page) in chunk.chunks_mut(PAGE_SIZE).enumerate() {
            if selected_bits & 1 << page_number != 0 {
                memory.read_slice(page, guest_address(offset + (page_number * PAGE_SIZE) as u64))?;
                if pages.is_none() && *page == [0; PAGE_SIZE] {
                    selected_bits &= !(1 << page_number);
                }
            }
        }
        total_bytes += u64::from(selected_bits.count_ones()) * PAGE_BYTES;
        while selected_bits != 0 {
            let first_page = selected_bits.trailing_zeros() as usize;
            let end_page = first_page + (selected_bits >> first_page).trailing_ones() as usize;
            consume(offset + (first_page * PAGE_SIZE) as u64, &chunk[first_page * PAGE_SIZE..end_page * PAGE_SIZE])?;
            selected_bits &= u64::MAX.checked_shl(end_page as u32).unwrap_or(0);
        }
    }
    Ok(total_bytes)
}

#[cfg(test)]
mod tests;
