//! The host's side of a disk: its file, limits, counters and dirty bitmap. The device's thread shares it with the
//! control threads.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, FileTypeExt, OpenOptionsExt};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, FcntlArg, fallocate, fcntl};
use nix::libc;

use crate::device::queue::{Buffers, Chain};
use crate::device::virtio::lock;
use crate::protocol::{self, Counters, Limits};
use crate::sys;

/// Granularity of change tracking, in bytes.
const GRANULE_BYTES: u64 = 64 << 10;
/// The maximum number of ranges that `take_changes` returns at once.
const MAX_RANGES: usize = 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Read,
    Write,
}

impl Direction {
    /// Returns the buffers with the data of a request, which is a virtio descriptor chain. A read from the disk fills
    /// the writable buffers.
    pub(super) fn data_buffers<'c, 'm>(self, chain: &'c Chain<'m>) -> &'c Buffers<'m> {
        if self == Direction::Read { &chain.writable } else { &chain.readable }
    }
}

/// A disk is smaller than the size reported to its guest.
#[derive(Debug)]
pub(super) struct DiskShrunkError(String);

impl std::fmt::Display for DiskShrunkError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for DiskShrunkError {}

pub(crate) struct Disk {
    config: protocol::Disk,
    file: Arc<File>,
    is_device: bool,
    /// A block device, opened a second time with `O_DIRECT` for writes. Buffered writes would succeed in the page cache
    /// even if the storage pool below the device is full.
    direct_io_file: Option<File>,
    /// Whether a flush that the guest did not request has failed. The host reports each failure only once, so this
    /// flag remembers the failure until the guest's next flush.
    has_lost_writes: AtomicBool,
    /// Size reported to the guest, in bytes.
    size: AtomicU64,
    limits: Mutex<Limits>,
    counters: Mutex<Counters>,
    /// A bit for each granule, which is set if the granule has changed. `None` while changes are not tracked.
    dirty_bitmap: Mutex<Option<Vec<u64>>>,
}

impl Disk {
    pub(crate) fn open(config: &protocol::Disk) -> Result<Self> {
        let open = || {
            let mut file = File::options().read(true).write(!config.readonly).open(&config.path)?;
            // Lock the whole file, so that the lock conflicts with QEMU's, whichever bytes QEMU locks.
            let whole_file_lock =
                libc::flock { l_type: libc::F_WRLCK as i16, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };
            let is_locked = !config.readonly
                && !config.shared
                && fcntl(&file, FcntlArg::F_OFD_SETLK(&whole_file_lock)) == Err(Errno::EAGAIN);
            ensure!(!is_locked, "another machine uses it");
            Ok((file.seek(SeekFrom::End(0))?, file))
        };
        let (size, file) = open().with_context(|| format!("disk {}", config.name))?;
        let is_device = file.metadata()?.file_type().is_block_device();
        let direct_open_result = (is_device && !config.readonly)
            .then(|| File::options().write(true).custom_flags(libc::O_DIRECT).open(&config.path));
        Ok(Disk {
            is_device,
            direct_io_file: direct_open_result.and_then(Result::ok),
            has_lost_writes: false.into(),
            config: config.clone(),
            file: Arc::new(file),
            size: size.into(),
            limits: config.limits.into(),
            counters: Mutex::default(),
            dirty_bitmap: Mutex::default(),
        })
    }

    pub(crate) fn name(&self) -> &str {
        &self.config.name
    }

    pub(crate) fn file(&self) -> Arc<File> {
        Arc::clone(&self.file)
    }

    pub(crate) fn counters(&self) -> Counters {
        *lock(&self.counters)
    }

    pub(super) fn is_readonly(&self) -> bool {
        self.config.readonly
    }

    pub(super) fn size(&self) -> u64 {
        self.size.load(SeqCst)
    }

    pub(super) fn limits(&self) -> Limits {
        *lock(&self.limits)
    }

    /// Returns the serial number, padded with zeros to the 20 bytes of a virtio-blk device id.
    pub(super) fn serial(&self) -> [u8; 20] {
        std::array::from_fn(|index| self.config.serial.as_bytes().get(index).copied().unwrap_or(0))
    }

    fn size_on_host(&self) -> io::Result<u64> {
        (&*self.file).seek(SeekFrom::End(0))
    }

    /// Sets the limits, and adopts the size of the file if it has grown. Returns whether the file has grown.
    pub(crate) fn update_limits_and_size(&self, limits: Limits) -> Result<bool> {
        *lock(&self.limits) = limits;
        let size = self.size_on_host()?;
        Ok(self.size.fetch_max(size, SeqCst) < size)
    }

    /// Checks that the guest may access a range. Returns its offset.
    pub(super) fn check_access(&self, direction: Direction, offset: u64, length: u64) -> io::Result<u64> {
        // Refuse access to a file that has shrunk: a write would extend it again, with zeros in place of the guest's
        // data. Read the reported size first, so that a disk that grows between the two reads does not seem shrunk.
        let reported_size = self.size();
        let host_size = self.size_on_host()?;
        // Ignore read-only disks: the image of a CD is briefly shorter while it is rewritten.
        if host_size < reported_size && !self.is_readonly() {
            return Err(io::Error::other(DiskShrunkError(format!(
                "{} has shrunk from {reported_size} to {host_size} bytes",
                self.name()
            ))));
        }
        let is_allowed =
            offset.saturating_add(length) <= reported_size && (direction == Direction::Read || !self.is_readonly());
        if is_allowed { Ok(offset) } else { Err(io::ErrorKind::InvalidInput.into()) }
    }

    pub(super) fn count_request(&self, direction: Direction, bytes: u64) {
        let mut counters = lock(&self.counters);
        counters.bytes[direction as usize] += bytes;
        counters.requests[direction as usize] += 1;
    }

    pub(super) fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    /// Writes to the disk. `bytes` should be page-aligned, for direct I/O.
    pub(super) fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let result = match self.direct_io_file.as_ref().map(|file| file.write_all_at(bytes, offset)) {
            Some(Ok(())) => Ok(()),
            Some(Err(error)) if error.kind() != io::ErrorKind::InvalidInput => Err(error),
            // Use a buffered write if there is no direct I/O, or if the direct write was refused as misaligned: the
            // device may have larger sectors than reported to the guest.
            Some(Err(_)) | None => self.file.write_all_at(bytes, offset),
        };
        self.mark_dirty(offset, bytes.len() as u64);
        result
    }

    pub(super) fn discard(&self, offset: u64, length: u64) -> io::Result<()> {
        let punch_hole_flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        let discard_result = match self.is_device {
            // On a device, punching a hole is a request to write zeros, which zvols do not support.
            true => sys::discard_blocks(self.file.as_fd(), offset, length),
            false => fallocate(&*self.file, punch_hole_flags, offset.cast_signed(), length.cast_signed()),
        };
        match discard_result {
            // A discard is only a hint: the guest does not rely on the content afterwards.
            Err(Errno::EOPNOTSUPP | Errno::EINVAL) => return Ok(()),
            result => result?,
        }
        self.mark_dirty(offset, length);
        Ok(())
    }

    /// Flushes at the guest's request. Also reports writes that an earlier flush has lost.
    pub(super) fn flush_for_guest(&self) -> io::Result<()> {
        let result = self.flush();
        if self.has_lost_writes.swap(false, SeqCst) {
            Err(io::Error::other("writes were lost"))
        } else {
            result.map_err(io::Error::other)
        }
    }

    pub(crate) fn flush(&self) -> Result<()> {
        let result = if self.is_readonly() { Ok(()) } else { self.file.sync_data() };
        result
            .inspect_err(|_| self.has_lost_writes.store(true, SeqCst))
            .with_context(|| format!("flush disk {}", self.name()))
    }

    /// Marks a range as changed. Call this after the write, because a migration copies the range after it has cleared
    /// the mark.
    fn mark_dirty(&self, offset: u64, length: u64) {
        let Some(words) = &mut *lock(&self.dirty_bitmap) else { return };
        let end = (offset + length).div_ceil(GRANULE_BYTES);
        words.resize(words.len().max(end.div_ceil(64) as usize), 0);
        (offset / GRANULE_BYTES..end).for_each(|granule| words[granule as usize / 64] |= 1 << (granule % 64));
    }

    /// Starts tracking changes, and flushes the disk, so that a snapshot taken afterwards has all earlier changes.
    pub(crate) fn start_tracking(&self) -> Result<()> {
        *lock(&self.dirty_bitmap) = Some(Vec::new());
        self.flush()
    }

    pub(crate) fn stop_tracking(&self) {
        *lock(&self.dirty_bitmap) = None;
    }

    /// Returns the next changed ranges at or after `start_offset`, as offsets and lengths, and clears their marks.
    pub(crate) fn take_changes(&self, start_offset: u64) -> Result<Vec<(u64, u64)>> {
        let mut dirty_bitmap = lock(&self.dirty_bitmap);
        let words =
            dirty_bitmap.as_mut().with_context(|| format!("the changes of disk {} are not tracked", self.name()))?;
        let first_granule = start_offset.div_ceil(GRANULE_BYTES);
        let mut ranges = Vec::<(u64, u64)>::new();
        for (index, word) in (0u64..).zip(words).skip((first_granule / 64) as usize).filter(|(_, word)| **word != 0) {
            for granule in (index * 64).max(first_granule)..(index + 1) * 64 {
                let bit = 1 << (granule % 64);
                let offset = granule * GRANULE_BYTES;
                if *word & bit == 0 {
                    continue;
                }
                *word &= !bit;
                let length = GRANULE_BYTES.min(self.size() - offset);
                match ranges.last_mut() {
                    Some((start, last_length)) if *start + *last_length == offset => *last_length += length,
                    _ => ranges.push((offset, length)),
                }
            }
            if ranges.len() >= MAX_RANGES {
                break;
            }
        }
        Ok(ranges)
    }
}
