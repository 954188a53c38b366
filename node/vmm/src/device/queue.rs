//! Requests of the guest, from split virtqueues (VIRTIO 1.2, section 2.7). Devices see only chains that have passed
//! [`validate_chain`].

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use anyhow::{Context, Result, ensure};
use virtio_queue::{DescriptorChain, Queue, QueueOwnedT, QueueT};
use vm_memory::{Bytes, GuestAddress, GuestMemoryBackend};

use crate::memory::Memory;

/// Chains that a device takes from one queue before it serves its other queues and interrupts the guest.
const MAX_CHAINS_PER_BATCH: usize = 64;
/// The maximum number of buffers in one chain. VIRTIO limits a chain to the size of its queue, but Linux exceeds that
/// limit in indirect descriptor tables, so this value is four times the size of the largest queue.
const MAX_BUFFERS: usize = 1024;

/// Buffers of the guest, which are read or written from the first to the last.
pub(crate) struct Buffers<'a> {
    memory: &'a Memory,
    /// The address and the length of the remaining part of each buffer.
    parts: VecDeque<(u64, usize)>,
    transferred_bytes: usize,
}

impl<'a> Buffers<'a> {
    fn new(memory: &'a Memory) -> Self {
        Buffers { memory, parts: VecDeque::new(), transferred_bytes: 0 }
    }

    /// How many bytes are left.
    pub(super) fn len(&self) -> usize {
        self.parts.iter().map(|(_, length)| length).sum()
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = (u64, usize)> {
        self.parts.iter().copied()
    }

    /// Reads a header of `SIZE` bytes.
    pub(super) fn read_header<const SIZE: usize>(&mut self) -> Result<[u8; SIZE]> {
        let mut bytes = [0; SIZE];
        self.read_exact(&mut bytes).ok().context("a request is shorter than its header")?;
        Ok(bytes)
    }

    /// Removes the last byte, and counts it as written. Returns its address.
    pub(super) fn take_last_byte(&mut self) -> Option<GuestAddress> {
        let (address, length) = self.parts.pop_back()?;
        self.parts.extend((length > 1).then_some((address, length - 1)));
        self.transferred_bytes += 1;
        Some(GuestAddress(address + length as u64 - 1))
    }

    /// Consumes at most `max_bytes` of the first buffer. Returns the address and the length of the consumed part.
    fn advance(&mut self, max_bytes: usize) -> Option<(GuestAddress, usize)> {
        let (address, length) = self.parts.pop_front()?;
        let count = length.min(max_bytes);
        if count < length {
            self.parts.push_front((address + count as u64, length - count));
        }
        self.transferred_bytes += count;
        Some((GuestAddress(address), count))
    }
}

impl Read for Buffers<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some((address, count)) = self.advance(buffer.len()) else { return Ok(0) };
        self.memory.read_slice(&mut buffer[..count], address).map_err(io::Error::other)?;
        Ok(count)
    }
}

impl Write for Buffers<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some((address, count)) = self.advance(bytes.len()) else { return Ok(0) };
        self.memory.write_slice(&bytes[..count], address).map_err(io::Error::other)?;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A descriptor chain: one request of the guest.
pub(crate) struct Chain<'a> {
    /// The index of the chain's first descriptor, which identifies the chain in the used ring.
    head: u16,
    pub(super) readable: Buffers<'a>,
    pub(super) writable: Buffers<'a>,
}

/// Returns the addresses of a queue's descriptor table and of its two rings. A descriptor has 16 bytes. A ring has
/// 6 bytes of fixed fields, and entries of 2 bytes (available ring) or 8 bytes (used ring).
fn queue_memory_ranges(queue: &Queue) -> [Range<u64>; 3] {
    let size = u64::from(queue.size());
    let range = |start: u64, length| start..start.saturating_add(length);
    [
        range(queue.desc_table(), 16 * size),
        range(queue.avail_ring(), 6 + 2 * size),
        range(queue.used_ring(), 6 + 8 * size),
    ]
}

/// Reads a chain once, so that the guest cannot change it after it was checked.
///
/// The buffers of a chain may overlap each other, because any program in the guest can cause an overlap with readv(2).
fn validate_chain<'a>(memory: &'a Memory, queue: &Queue, chain: DescriptorChain<&Memory>) -> Result<Chain<'a>> {
    let mut validated_chain =
        Chain { head: chain.head_index(), readable: Buffers::new(memory), writable: Buffers::new(memory) };
    let mut has_ended = false;
    let mut is_writing = false;
    for descriptor in chain.take(MAX_BUFFERS) {
        let address = descriptor.addr().0;
        let length = descriptor.len() as usize;
        has_ended = !descriptor.has_next();
        ensure!(descriptor.is_write_only() || !is_writing, "a buffer to read follows one to write");
        is_writing = descriptor.is_write_only();
        if length == 0 {
            continue;
        }
        let end = match address.checked_add(length as u64) {
            Some(end) if memory.check_range(GuestAddress(address), length) => Some(end),
            Some(_) | None => None,
        };
        let end =
            end.with_context(|| format!("a buffer of {length} bytes at {address:#x} is outside of the memory"))?;
        let overlaps_queue = queue_memory_ranges(queue).iter().any(|range| address < range.end && range.start < end);
        ensure!(!(is_writing && overlaps_queue), "a buffer at {address:#x} overlaps its own queue");
        let buffers = if is_writing { &mut validated_chain.writable } else { &mut validated_chain.readable };
        buffers.parts.push_back((address, length));
    }
    ensure!(has_ended, "a descriptor chain loops, leaves its table or is too long");
    Ok(validated_chain)
}

/// The queues of a device, for one call of [`Device::process_queues`](super::Device::process_queues).
pub(crate) struct Queues<'a> {
    pub(super) memory: &'a Memory,
    /// The features that the guest's driver has accepted; `None` while the device has no driver.
    pub(super) features: Option<u64>,
    queues: &'a mut [Option<Queue>],
    /// Set while the device is halted, and must take no chains.
    is_halted: &'a AtomicBool,
    /// For each queue, the number of chains that were taken in this batch.
    popped_counts: Vec<usize>,
    /// For each queue, whether chains were finished.
    pub(super) has_used_chains: Vec<bool>,
}

impl<'a> Queues<'a> {
    pub(super) fn new(
        memory: &'a Memory,
        features: Option<u64>,
        queues: &'a mut [Option<Queue>],
        is_halted: &'a AtomicBool,
    ) -> Self {
        let popped_counts = vec![0; queues.len()];
        let has_used_chains = vec![false; queues.len()];
        Queues { memory, features, queues, is_halted, popped_counts, has_used_chains }
    }

    /// Whether `MAX_CHAINS_PER_BATCH` chains were taken from any queue, which may therefore still hold more chains.
    pub(super) fn has_hit_batch_limit(&self) -> bool {
        self.popped_counts.contains(&MAX_CHAINS_PER_BATCH)
    }

    /// Takes the next chain. It must be passed to [`Self::finish`], or be [put back](Self::put_back).
    pub(super) fn pop(&mut self, index: usize) -> Result<Option<Chain<'a>>> {
        let may_take =
            self.features.is_some() && self.popped_counts[index] < MAX_CHAINS_PER_BATCH && !self.is_halted.load(SeqCst);
        if !may_take {
            return Ok(None);
        }
        let Some(queue) = &mut self.queues[index] else { return Ok(None) };
        let next_chain =
            |queue: &mut Queue| queue.iter(self.memory).map(|mut chains| chains.next()).context("the queue is invalid");
        let mut chain = next_chain(queue)?;
        // The guest may have added a chain before it saw that notifications are enabled again.
        if chain.is_none() && queue.enable_notification(self.memory)? {
            chain = next_chain(queue)?;
        }
        self.popped_counts[index] += usize::from(chain.is_some());
        chain.map(|chain| validate_chain(self.memory, queue, chain)).transpose()
    }

    /// Returns the chain that was last popped to its queue, to be processed later.
    pub(super) fn put_back(&mut self, index: usize) {
        self.queues[index].iter_mut().for_each(QueueOwnedT::go_to_previous_position);
        self.popped_counts[index] -= 1;
    }

    /// Puts a processed chain on the used ring of queue `index`, which returns it to the guest.
    pub(super) fn finish(&mut self, index: usize, chain: &Chain<'_>) -> Result<()> {
        let queue = self.queues[index].as_mut().context("the queue is not set up")?;
        self.has_used_chains[index] = true;
        Ok(queue.add_used(self.memory, chain.head, u32::try_from(chain.writable.transferred_bytes)?)?)
    }
}

#[cfg(test)]
mod tests;
