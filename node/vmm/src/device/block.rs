//! A disk (VIRTIO 1.2, section 5.2). Its requests are executed sequentially.

mod disk;

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use vm_memory::Bytes;

use super::queue::{Chain, Queues};
use super::virtio::{Device, Kind, Wait, number};
use crate::jail::Role;
use crate::layout::PAGE;
pub(crate) use disk::Disk;
use disk::{Direction, Shrunk};

const SIZE_MAX: u64 = 1 << 1;
const SEG_MAX: u64 = 1 << 2;
const READ_ONLY: u64 = 1 << 5;
const HAS_FLUSH: u64 = 1 << 9;
const HAS_DISCARD: u64 = 1 << 13;

const READ: u64 = 0;
const WRITE: u64 = 1;
const FLUSH: u64 = 4;
const GET_ID: u64 = 8;
const DISCARD: u64 = 11;

const OK: u8 = 0;
const FAILED: u8 = 1;
const UNSUPPORTED: u8 = 2;

const SECTOR: u64 = 512;
const QUEUE_SIZE: u16 = 256;
/// The largest buffer in bytes, and the most of them in a request.
const SEGMENT: usize = 128 << 10;
const SEGMENTS: usize = QUEUE_SIZE as usize - 2;
const MAX_DISCARD_SECTORS: u32 = 1 << 21;
/// Time for which unused I/O allowance accumulates, and can be spent in a burst.
const BURST: Duration = Duration::from_millis(100);

pub(crate) struct Block {
    disk: Arc<Disk>,
    buffer: Vec<u8>,
    /// When the limits allow the next request of each direction.
    next: [Instant; 2],
}

impl Block {
    pub(crate) fn new(disk: Arc<Disk>) -> Self {
        Block { disk, buffer: vec![0; SEGMENT + PAGE as usize], next: [Instant::now(); 2] }
    }

    /// Returns how long a request has to wait. If it may run now, charges it to the limits and returns `None`.
    fn throttle(&mut self, direction: Direction, bytes: usize) -> Option<Duration> {
        let limits = self.disk.limits();
        let index = direction as usize;
        let now = Instant::now();
        let share = |amount: usize, limit: Option<u64>| limit.map_or(0.0, |limit| amount as f64 / limit.max(1) as f64);
        let cost = Duration::from_secs_f64(share(bytes, limits.bytes[index]).max(share(1, limits.requests[index])));
        if cost > Duration::ZERO && self.next[index] > now {
            // Wait at most a second, because the limits may change.
            return Some((self.next[index] - now).min(Duration::from_secs(1)));
        }
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        self.next[index] = if cost.is_zero() { earliest } else { self.next[index].max(earliest) + cost };
        None
    }

    fn transfer(&mut self, direction: Direction, sector: u64, chain: &mut Chain<'_>) -> io::Result<()> {
        let length = direction.buffers(chain).len();
        if length > SEGMENT * SEGMENTS || !length.is_multiple_of(SECTOR as usize) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let start = self.disk.check(direction, sector.saturating_mul(SECTOR), length as u64)?;
        let aligned = self.buffer.as_ptr().align_offset(PAGE as usize);
        for done in (0..length).step_by(SEGMENT) {
            let part = &mut self.buffer[aligned..][..SEGMENT.min(length - done)];
            let offset = start + done as u64;
            match direction {
                Direction::Read => self.disk.read(part, offset).and_then(|()| chain.writable.write_all(part))?,
                Direction::Write => chain.readable.read_exact(part).and_then(|()| self.disk.write(part, offset))?,
            }
        }
        self.disk.count(direction, length as u64);
        Ok(())
    }

    fn discard(&self, chain: &mut Chain<'_>) -> io::Result<()> {
        let range: [u8; 16] = chain.readable.header().map_err(|_| io::ErrorKind::InvalidInput)?;
        let length = number(&range[8..12]).min(MAX_DISCARD_SECTORS.into()) * SECTOR;
        self.disk
            .discard(self.disk.check(Direction::Write, number(&range[..8]).saturating_mul(SECTOR), length)?, length)
    }
}

impl Device for Block {
    fn kind(&self) -> Kind {
        Kind { name: "disk", id: 2, class: 0x0180, queues: 1, queue_size: QUEUE_SIZE, role: Role::Disk }
    }

    fn features(&self) -> u64 {
        SIZE_MAX | SEG_MAX | HAS_FLUSH | if self.disk.is_readonly() { READ_ONLY } else { HAS_DISCARD }
    }

    fn config(&self) -> Vec<u8> {
        // Geometry, block size, topology and the number of queues are not offered. Discards are one range of whole pages.
        let words = [SEGMENT as u32, SEGMENTS as u32, 0, 0, 0, 0, 0, MAX_DISCARD_SECTORS, 1, 8];
        (self.disk.size() / SECTOR)
            .to_le_bytes()
            .into_iter()
            .chain(words.into_iter().flat_map(u32::to_le_bytes))
            .collect()
    }

    fn work(&mut self, queues: &mut Queues<'_>) -> Result<Wait> {
        while let Some(mut chain) = queues.pop(0)? {
            let header: [u8; 16] = chain.readable.header()?;
            let status = chain.writable.split_last().context("a request has no space for its status")?;
            let done = match number(&header[..4]) {
                kind @ (READ | WRITE) => {
                    let direction = if kind == READ { Direction::Read } else { Direction::Write };
                    if let timeout @ Some(_) = self.throttle(direction, direction.buffers(&chain).len()) {
                        queues.put_back(0);
                        return Ok(Wait { timeout, ..Wait::default() });
                    }
                    self.transfer(direction, number(&header[8..]), &mut chain)
                }
                FLUSH => self.disk.sync(),
                GET_ID => chain.writable.write_all(&self.disk.serial()),
                DISCARD => self.discard(&mut chain),
                _ => Err(io::ErrorKind::Unsupported.into()),
            };
            let code = match done {
                Ok(()) => OK,
                Err(error) if error.get_ref().is_some_and(|cause| cause.is::<Shrunk>()) => return Err(error.into()),
                // A flush never gets here: the host has dropped the pages by then, so a retry would only seem to
                // succeed.
                Err(error) if is_full(&error) => {
                    queues.put_back(0);
                    let why = format!(
                        "the host has no room for its disk {}: free some space, then resume it",
                        self.disk.name()
                    );
                    return Ok(Wait { full: Some(why), ..Wait::default() });
                }
                Err(error) if error.kind() == io::ErrorKind::Unsupported => UNSUPPORTED,
                Err(_) => FAILED,
            };
            queues.memory.write_obj(code, status)?;
            queues.finish(0, &chain)?;
        }
        Ok(Wait::default())
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests;
