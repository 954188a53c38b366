//! A disk (VIRTIO 1.2, section 5.2). Its requests are executed sequentially.

mod disk;

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use vm_memory::Bytes;

use super::queue::{Chain, Queues};
use super::virtio::{Device, DeviceKind, Wait, little_endian_number};
use crate::jail::Role;
use crate::layout::PAGE_BYTES;
pub(crate) use disk::Disk;
use disk::{Direction, DiskShrunkError};

// Feature bits.
const HAS_SIZE_MAX: u64 = 1 << 1;
const HAS_SEG_MAX: u64 = 1 << 2;
const READ_ONLY: u64 = 1 << 5;
const HAS_FLUSH: u64 = 1 << 9;
const HAS_DISCARD: u64 = 1 << 13;

const REQUEST_READ: u64 = 0;
const REQUEST_WRITE: u64 = 1;
const REQUEST_FLUSH: u64 = 4;
const REQUEST_GET_ID: u64 = 8;
const REQUEST_DISCARD: u64 = 11;

const STATUS_OK: u8 = 0;
const STATUS_FAILED: u8 = 1;
const STATUS_UNSUPPORTED: u8 = 2;

const SECTOR_BYTES: u64 = 512;
const QUEUE_SIZE: u16 = 256;
/// The index of the device's only queue.
const REQUEST_QUEUE: usize = 0;
/// The maximum size of a segment, which is one data buffer of a request.
const MAX_SEGMENT_BYTES: usize = 128 << 10;
/// The maximum number of segments in a request. Its header and its status take two further descriptors.
const MAX_SEGMENTS: usize = QUEUE_SIZE as usize - 2;
const MAX_DISCARD_SECTORS: u32 = 1 << 21;
/// Time for which unused I/O allowance accumulates, and can be spent in a burst.
const BURST_WINDOW: Duration = Duration::from_millis(100);

pub(crate) struct Block {
    disk: Arc<Disk>,
    /// Space for one segment, and a spare page so that the segment can be page-aligned.
    buffer: Vec<u8>,
    /// When the disk's I/O rate limits allow the next read and the next write, indexed by `Direction`.
    next_allowed_at: [Instant; 2],
}

impl Block {
    pub(crate) fn new(disk: Arc<Disk>) -> Self {
        Block { disk, buffer: vec![0; MAX_SEGMENT_BYTES + PAGE_BYTES as usize], next_allowed_at: [Instant::now(); 2] }
    }

    /// Returns how long a request has to wait. If it may run now, counts it against the rate limits and returns `None`.
    fn delay_or_charge(&mut self, direction: Direction, bytes: usize) -> Option<Duration> {
        let limits = self.disk.limits();
        let index = direction as usize;
        let now = Instant::now();
        let seconds_at_limit =
            |amount: usize, limit: Option<u64>| limit.map_or(0.0, |limit| amount as f64 / limit.max(1) as f64);
        let cost = Duration::from_secs_f64(
            seconds_at_limit(bytes, limits.bytes_per_second[index])
                .max(seconds_at_limit(1, limits.requests_per_second[index])),
        );
        if cost > Duration::ZERO && self.next_allowed_at[index] > now {
            // Wait at most a second, because the limits may change.
            return Some((self.next_allowed_at[index] - now).min(Duration::from_secs(1)));
        }
        let earliest = now.checked_sub(BURST_WINDOW).unwrap_or(now);
        self.next_allowed_at[index] =
            if cost.is_zero() { earliest } else { self.next_allowed_at[index].max(earliest) + cost };
        None
    }

    fn transfer(&mut self, direction: Direction, sector: u64, chain: &mut Chain<'_>) -> io::Result<()> {
        let length = direction.data_buffers(chain).len();
        if length > MAX_SEGMENT_BYTES * MAX_SEGMENTS || !length.is_multiple_of(SECTOR_BYTES as usize) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let start = self.disk.check_access(direction, sector.saturating_mul(SECTOR_BYTES), length as u64)?;
        let aligned_start = self.buffer.as_ptr().align_offset(PAGE_BYTES as usize);
        for done_bytes in (0..length).step_by(MAX_SEGMENT_BYTES) {
            let part = &mut self.buffer[aligned_start..][..MAX_SEGMENT_BYTES.min(length - done_bytes)];
            let offset = start + done_bytes as u64;
            match direction {
                Direction::Read => self.disk.read(part, offset).and_then(|()| chain.writable.write_all(part))?,
                Direction::Write => chain.readable.read_exact(part).and_then(|()| self.disk.write(part, offset))?,
            }
        }
        self.disk.count_request(direction, length as u64);
        Ok(())
    }

    fn discard(&self, chain: &mut Chain<'_>) -> io::Result<()> {
        // `struct virtio_blk_discard_write_zeroes`: the first sector (8 bytes), the sector count (4), and flags (4).
        let range: [u8; 16] = chain.readable.read_header().map_err(|_| io::ErrorKind::InvalidInput)?;
        let length = little_endian_number(&range[8..12]).min(MAX_DISCARD_SECTORS.into()) * SECTOR_BYTES;
        self.disk.discard(
            self.disk.check_access(
                Direction::Write,
                little_endian_number(&range[..8]).saturating_mul(SECTOR_BYTES),
                length,
            )?,
            length,
        )
    }
}

impl Device for Block {
    fn kind(&self) -> DeviceKind {
        DeviceKind {
            name: "disk",
            // The VIRTIO device id of a block device.
            id: 2,
            // The PCI class and subclass "other mass storage controller".
            class: 0x0180,
            queue_count: 1,
            queue_size: QUEUE_SIZE,
            thread_role: Role::Disk,
        }
    }

    fn features(&self) -> u64 {
        HAS_SIZE_MAX | HAS_SEG_MAX | HAS_FLUSH | if self.disk.is_readonly() { READ_ONLY } else { HAS_DISCARD }
    }

    fn config(&self) -> Vec<u8> {
        // The fields of `struct virtio_blk_config` that follow the capacity. The five zeros cover the geometry, block
        // size, topology and number of queues, which are not offered. The last two words limit a discard to 1 range,
        // aligned to 8 sectors (one page).
        let words = [MAX_SEGMENT_BYTES as u32, MAX_SEGMENTS as u32, 0, 0, 0, 0, 0, MAX_DISCARD_SECTORS, 1, 8];
        (self.disk.size() / SECTOR_BYTES)
            .to_le_bytes()
            .into_iter()
            .chain(words.into_iter().flat_map(u32::to_le_bytes))
            .collect()
    }

    fn process_queues(&mut self, queues: &mut Queues<'_>) -> Result<Wait> {
        while let Some(mut chain) = queues.pop(REQUEST_QUEUE)? {
            // The header has the request's type (4 bytes), a reserved field (4), and the first sector (8).
            let header: [u8; 16] = chain.readable.read_header()?;
            let status_address = chain.writable.take_last_byte().context("a request has no space for its status")?;
            let result = match little_endian_number(&header[..4]) {
                kind @ (REQUEST_READ | REQUEST_WRITE) => {
                    let direction = if kind == REQUEST_READ { Direction::Read } else { Direction::Write };
                    if let timeout @ Some(_) = self.delay_or_charge(direction, direction.data_buffers(&chain).len()) {
                        queues.put_back(REQUEST_QUEUE);
                        return Ok(Wait { timeout, ..Wait::default() });
                    }
                    self.transfer(direction, little_endian_number(&header[8..]), &mut chain)
                }
                REQUEST_FLUSH => self.disk.flush_for_guest(),
                REQUEST_GET_ID => chain.writable.write_all(&self.disk.serial()),
                REQUEST_DISCARD => self.discard(&mut chain),
                _ => Err(io::ErrorKind::Unsupported.into()),
            };
            let status_code = match result {
                Ok(()) => STATUS_OK,
                Err(error) if error.get_ref().is_some_and(|cause| cause.is::<DiskShrunkError>()) => {
                    return Err(error.into());
                }
                // The host's storage is full: pause the guest, and retry the request when it resumes. A failed flush
                // never gets here, because `sync` returns another kind of error. The host has dropped the unwritten
                // pages by then, so a retried flush would only seem to succeed.
                Err(error) if is_storage_full(&error) => {
                    queues.put_back(REQUEST_QUEUE);
                    let reason = format!(
                        "the host has no room for its disk {}: free some space, then resume it",
                        self.disk.name()
                    );
                    return Ok(Wait { storage_full_reason: Some(reason), ..Wait::default() });
                }
                Err(error) if error.kind() == io::ErrorKind::Unsupported => STATUS_UNSUPPORTED,
                Err(_) => STATUS_FAILED,
            };
            queues.memory.write_obj(status_code, status_address)?;
            queues.finish(REQUEST_QUEUE, &chain)?;
        }
        Ok(Wait::default())
    }
}

fn is_storage_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests;
