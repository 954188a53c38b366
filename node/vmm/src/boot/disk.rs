//! Reads the file systems of the root disk, to find a kernel. The guest controls their content, so they are never
//! mounted, and are only parsed inside the monitor's sandbox.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::rc::Rc;
use std::sync::Arc;

use ext4_view::{Ext4, Ext4Read};

use super::ReadSeek;

const SECTOR_BYTES: u64 = 512;
/// The position and size of the superblock of an ext file system, and the positions of fields within it, in bytes.
const SUPERBLOCK_OFFSET: u64 = 1024;
const SUPERBLOCK_BYTES: usize = 1024;
const MAGIC_OFFSET: u64 = 0x38;
const INCOMPATIBLE_FEATURES_OFFSET: usize = 0x60;
const CHECKSUM_OFFSET: usize = 0x3fc;
/// The bit among the incompatible features that says that the journal must be replayed.
const NEEDS_RECOVERY_FLAG: u8 = 4;
const EXT_MAGIC: [u8; 2] = [0x53, 0xef];
const MAX_PARTITIONS: usize = 128;
/// Limits on the reads of one disk per boot, and on the names in one directory: a damaged file system may contain
/// cycles.
const MAX_READS: u32 = 4_000_000;
const MAX_NAMES: usize = 1024;

/// A part of the disk, which cannot be written to.
#[derive(Clone)]
struct Partition {
    disk: Arc<File>,
    /// The offset on the disk, in bytes.
    start_offset: u64,
    length: u64,
    position: u64,
    /// The remaining number of reads, shared by all partitions of the disk.
    reads_left: Rc<Cell<u32>>,
}

impl Read for Partition {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let remaining_reads = self.reads_left.get().checked_sub(1);
        self.reads_left.set(remaining_reads.ok_or_else(|| io::Error::other("the file system is damaged"))?);
        let max_bytes = self.length.saturating_sub(self.position).min(buffer.len() as u64) as usize;
        let count = self.disk.read_at(&mut buffer[..max_bytes], self.start_offset.saturating_add(self.position))?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Seek for Partition {
    fn seek(&mut self, target: SeekFrom) -> io::Result<u64> {
        let position = match target {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::End(offset) => self.length.checked_add_signed(offset),
            SeekFrom::Current(offset) => self.position.checked_add_signed(offset),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}

impl Write for Partition {
    fn write(&mut self, _bytes: &[u8]) -> io::Result<usize> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Ext4Read for Partition {
    fn read(&mut self, start: u64, buffer: &mut [u8]) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        self.position = start;
        Ok(self.read_exact(buffer)?)
    }
}

/// Reads an ext file system without replaying its journal, as GRUB does.
struct WithoutJournal(Partition);

impl Ext4Read for WithoutJournal {
    fn read(&mut self, start: u64, buffer: &mut [u8]) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        Ext4Read::read(&mut self.0, start, buffer)?;
        if (start, buffer.len()) == (SUPERBLOCK_OFFSET, SUPERBLOCK_BYTES) {
            // Clear the superblock's "needs recovery" flag, and update its checksum.
            buffer[INCOMPATIBLE_FEATURES_OFFSET] &= !NEEDS_RECOVERY_FLAG;
            let checksum = !crc32c::crc32c(&buffer[..CHECKSUM_OFFSET]);
            buffer[CHECKSUM_OFFSET..].copy_from_slice(&checksum.to_le_bytes());
        }
        Ok(())
    }
}

/// Returns the number, the first sector and the length in sectors of each partition, by the GPT or the MBR (UEFI 2.10,
/// chapter 5). Number 0 is the whole disk.
fn read_partition_table(disk: &File) -> io::Result<Vec<(usize, u64, u64)>> {
    let little_endian = |bytes: &[u8]| bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte));
    let mut partitions = vec![(0, 0, u64::MAX / SECTOR_BYTES)];
    let mut first_sectors = [0; 2 * SECTOR_BYTES as usize];
    disk.read_at(&mut first_sectors, 0)?;
    let (mbr, gpt) = first_sectors.split_at(SECTOR_BYTES as usize);
    if gpt.starts_with(b"EFI PART") {
        let table_sector = little_endian(&gpt[72..80]);
        let entry_count = little_endian(&gpt[80..84]);
        let entry_bytes = little_endian(&gpt[84..88]);
        for index in 0..entry_count.min(MAX_PARTITIONS as u64) {
            let mut entry = [0; 48];
            let is_read = disk
                .read_exact_at(
                    &mut entry,
                    table_sector.saturating_mul(SECTOR_BYTES).saturating_add(index * entry_bytes),
                )
                .is_ok();
            let first_sector = little_endian(&entry[32..40]);
            let last_sector = little_endian(&entry[40..48]);
            // The first 16 bytes are the GUID of the partition type, which is zero in an unused entry.
            if is_read && entry[..16] != [0; 16] {
                partitions.push((
                    index as usize + 1,
                    first_sector,
                    last_sector.saturating_sub(first_sector).saturating_add(1),
                ));
            }
        }
    } else if mbr.ends_with(&[0x55, 0xaa]) {
        // An MBR ends with this signature, after four entries of 16 bytes. In an entry, byte 4 is the partition type
        // (0 if unused), bytes 8 to 11 are the first sector, and bytes 12 to 15 are the length.
        let entries = (1..).zip(mbr[446..510].chunks(16)).filter(|(_, entry)| entry[4] != 0);
        partitions
            .extend(entries.map(|(index, entry)| (index, little_endian(&entry[8..12]), little_endian(&entry[12..16]))));
    }
    Ok(partitions)
}

enum Reader {
    Ext(Ext4),
    Fat(Box<fatfs::FileSystem<Partition>>),
}

/// A file system that can be read.
pub(super) struct FileSystem {
    /// The partition number; 0 for the whole disk.
    partition_number: usize,
    reader: Reader,
}

pub(super) fn open_file_systems(disk: &Arc<File>) -> io::Result<Vec<FileSystem>> {
    let reads_left = Rc::new(Cell::new(MAX_READS));
    let open_partition = |(number, first_sector, sectors): (usize, u64, u64)| {
        let start = first_sector.checked_mul(SECTOR_BYTES)?;
        let length = sectors.checked_mul(SECTOR_BYTES)?;
        let region = Partition {
            disk: Arc::clone(disk),
            start_offset: start,
            length,
            position: 0,
            reads_left: Rc::clone(&reads_left),
        };
        let mut magic = [0; 2];
        disk.read_exact_at(&mut magic, start.checked_add(SUPERBLOCK_OFFSET + MAGIC_OFFSET)?).ok()?;
        let reader = match magic {
            // `Ext4::load` can replay only the newest journal format. If it fails, the journal is ignored, so that a
            // guest with an older format still boots after a crash.
            EXT_MAGIC => {
                let load_result =
                    Ext4::load(Box::new(region.clone())).or_else(|_| Ext4::load(Box::new(WithoutJournal(region))));
                Reader::Ext(
                    load_result
                        .inspect_err(|error| eprintln!("cannot read partition {number} of the root disk: {error}"))
                        .ok()?,
                )
            }
            _ => Reader::Fat(Box::new(fatfs::FileSystem::new(region, fatfs::FsOptions::new()).ok()?)),
        };
        Some(FileSystem { partition_number: number, reader })
    };
    Ok(read_partition_table(disk)?.into_iter().filter_map(open_partition).collect())
}

impl FileSystem {
    /// Returns the path of its block device in the guest.
    pub(super) fn guest_device_path(&self) -> String {
        if self.partition_number == 0 { "/dev/vda".to_owned() } else { format!("/dev/vda{}", self.partition_number) }
    }

    pub(super) fn has_init(&self) -> bool {
        matches!(&self.reader, Reader::Ext(file_system) if file_system.symlink_metadata("/sbin/init").is_ok())
    }

    /// Opens the file at an absolute path.
    pub(super) fn open(&self, path: &str) -> Option<Box<dyn ReadSeek + '_>> {
        Some(match &self.reader {
            Reader::Ext(file_system) => Box::new(file_system.open(path).ok()?),
            Reader::Fat(file_system) => Box::new(file_system.root_dir().open_file(path).ok()?),
        })
    }

    /// The names in a directory; none if it is missing.
    pub(super) fn list(&self, path: &str) -> Vec<String> {
        match &self.reader {
            Reader::Ext(file_system) => {
                let entries = file_system.read_dir(path).into_iter().flatten().map_while(Result::ok).take(MAX_NAMES);
                entries.map(|entry| entry.file_name().display().to_string()).collect()
            }
            Reader::Fat(file_system) => {
                let entries = file_system.root_dir().open_dir(path).into_iter().flat_map(|directory| directory.iter());
                entries.map_while(Result::ok).take(MAX_NAMES).map(|entry| entry.file_name()).collect()
            }
        }
    }
}
