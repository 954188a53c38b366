//! Moves the backup GUID partition table (GPT) to the end of a disk that has grown, so that the new space becomes
//! available for partitions.
//!
//! The disk belongs to a guest: everything read is validated, and an invalid table is left as it is.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// Sector size of the disks that guests see.
const SECTOR_BYTES: u64 = 512;
/// Size of the first two sectors: the master boot record (MBR) and the primary GPT header.
const LEADING_BYTES: usize = 1024;
const HEADER_BYTES: usize = 92;
/// Larger partition tables count as invalid. The usual table is much smaller: 128 entries of 128 bytes.
const MAX_TABLE_BYTES: u64 = 1 << 20;

// Byte offsets of the fields of a header. An LBA (logical block address) is a sector number.
const HEADER_SIZE: usize = 12;
const HEADER_CHECKSUM: usize = 16;
const OWN_LBA: usize = 24;
const BACKUP_LBA: usize = 32;
const LAST_USABLE_LBA: usize = 48;
const TABLE_LBA: usize = 72;
const ENTRY_COUNT: usize = 80;
const ENTRY_SIZE: usize = 84;
const TABLE_CHECKSUM: usize = 88;

/// A header with a valid checksum.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Header([u8; HEADER_BYTES]);

impl Header {
    fn read(sector: &[u8]) -> Option<Self> {
        let header = Header(*sector.first_chunk()?);
        let is_valid = header.0.starts_with(b"EFI PART") && header.u32_at(HEADER_SIZE) as usize == HEADER_BYTES;
        (is_valid && header.u32_at(HEADER_CHECKSUM) == header.checksum()).then_some(header)
    }

    fn u32_at(&self, offset: usize) -> u32 {
        u32::from_le_bytes(std::array::from_fn(|i| self.0[offset + i]))
    }

    fn u64_at(&self, offset: usize) -> u64 {
        u64::from_le_bytes(std::array::from_fn(|i| self.0[offset + i]))
    }

    fn checksum(&self) -> u32 {
        let mut bytes = self.0;
        bytes[HEADER_CHECKSUM..HEADER_CHECKSUM + 4].fill(0);
        crc32fast::hash(&bytes)
    }

    /// Sets 64-bit fields, each given as its offset and its value, and updates the checksum.
    fn with_fields(mut self, fields: &[(usize, u64)]) -> Self {
        for (offset, value) in fields {
            self.0[*offset..offset + 8].copy_from_slice(&value.to_le_bytes());
        }
        let sum = self.checksum();
        self.0[HEADER_CHECKSUM..HEADER_CHECKSUM + 4].copy_from_slice(&sum.to_le_bytes());
        self
    }

    /// Size of the table in bytes.
    fn table_bytes(&self) -> Option<u64> {
        let bytes = u64::from(self.u32_at(ENTRY_COUNT)) * u64::from(self.u32_at(ENTRY_SIZE));
        (1..=MAX_TABLE_BYTES).contains(&bytes).then_some(bytes)
    }
}

/// Moves the backup table to the end of a disk that now has `size` bytes.
pub(super) fn move_backup_table(disk: &File, size: u64) -> io::Result<()> {
    let mut leading_sectors = [0; LEADING_BYTES];
    if size < leading_sectors.len() as u64 {
        return Ok(());
    }
    disk.read_exact_at(&mut leading_sectors, 0)?;
    let (mbr, sector) = leading_sectors.split_at(LEADING_BYTES / 2);
    let last_lba = size / SECTOR_BYTES - 1;
    let Some(header) = Header::read(sector).filter(|header| header.u64_at(BACKUP_LBA) < last_lba) else {
        return Ok(());
    };
    let Some(table_bytes) = header.table_bytes() else { return Ok(()) };
    let old_table_lba = header.u64_at(TABLE_LBA);
    let new_table_lba = last_lba.saturating_sub(table_bytes.div_ceil(SECTOR_BYTES));
    // Never overwrite the range that the table declares usable, whatever its fields say.
    if new_table_lba <= header.u64_at(LAST_USABLE_LBA)
        || old_table_lba
            .checked_mul(SECTOR_BYTES)
            .is_none_or(|table_offset| table_offset > size.saturating_sub(table_bytes))
    {
        return Ok(());
    }
    let mut table = vec![0; usize::try_from(table_bytes).unwrap_or(0)];
    disk.read_exact_at(&mut table, old_table_lba * SECTOR_BYTES)?;
    if crc32fast::hash(&table) != header.u32_at(TABLE_CHECKSUM) {
        return Ok(());
    }
    // Write the new backup table and its header first. The primary header stays valid until it is rewritten to point to
    // them.
    let backup_header = header.clone().with_fields(&[
        (OWN_LBA, last_lba),
        // In the backup header, this field points to the primary header in sector 1.
        (BACKUP_LBA, 1),
        (LAST_USABLE_LBA, new_table_lba - 1),
        (TABLE_LBA, new_table_lba),
    ]);
    disk.write_all_at(&table, new_table_lba * SECTOR_BYTES)?;
    disk.write_all_at(&backup_header.0, last_lba * SECTOR_BYTES)?;
    disk.sync_data()?;
    disk.write_all_at(
        &header.with_fields(&[(BACKUP_LBA, last_lba), (LAST_USABLE_LBA, new_table_lba - 1)]).0,
        SECTOR_BYTES,
    )?;
    extend_protective_partition(disk, mbr, last_lba)
}

/// Extends the partition that protects the whole disk from tools without GPT support.
fn extend_protective_partition(disk: &File, mbr: &[u8], last_lba: u64) -> io::Result<()> {
    const FIRST_ENTRY_OFFSET: usize = 446;
    const PARTITION_TYPE_OFFSET: usize = FIRST_ENTRY_OFFSET + 4;
    const SECTOR_COUNT_OFFSET: usize = FIRST_ENTRY_OFFSET + 12;
    const PROTECTIVE_PARTITION_TYPE: u8 = 0xEE;
    const BOOT_SIGNATURE: [u8; 2] = [0x55, 0xAA];
    if mbr.get(PARTITION_TYPE_OFFSET) != Some(&PROTECTIVE_PARTITION_TYPE) || !mbr.ends_with(&BOOT_SIGNATURE) {
        return Ok(());
    }
    let sector_count = u32::try_from(last_lba).unwrap_or(u32::MAX);
    disk.write_all_at(&sector_count.to_le_bytes(), SECTOR_COUNT_OFFSET as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A disk of `sectors` with a table of 128 entries, one of them in use.
    fn disk(sectors: u64) -> File {
        let disk = tempfile::tempfile().unwrap();
        disk.set_len(sectors * SECTOR_BYTES).unwrap();
        let mut table = vec![0; 128 * 128];
        table[..32].fill(7);
        let mut header = [0; HEADER_BYTES];
        header[..8].copy_from_slice(b"EFI PART");
        // Revision 1.0, and the size of the header.
        header[8..16].copy_from_slice(&[0, 0, 1, 0, 92, 0, 0, 0]);
        header[ENTRY_COUNT..ENTRY_COUNT + 8].copy_from_slice(&[128, 0, 0, 0, 128, 0, 0, 0]);
        header[TABLE_CHECKSUM..].copy_from_slice(&crc32fast::hash(&table).to_le_bytes());
        // Offset 40 holds the first usable LBA. It follows the MBR, the header and the 32 sectors of the table.
        let fields =
            [(OWN_LBA, 1), (BACKUP_LBA, sectors - 1), (40, 34), (LAST_USABLE_LBA, sectors - 34), (TABLE_LBA, 2)];
        // The protective MBR: the type of its first partition, and its boot signature.
        disk.write_all_at(&[0xEE], 450).unwrap();
        disk.write_all_at(&[0x55, 0xAA], 510).unwrap();
        disk.write_all_at(&Header(header).with_fields(&fields).0, SECTOR_BYTES).unwrap();
        disk.write_all_at(&table, 2 * SECTOR_BYTES).unwrap();
        disk
    }

    fn read(disk: &File, sector: u64) -> Option<Header> {
        let mut bytes = [0; LEADING_BYTES / 2];
        disk.read_exact_at(&mut bytes, sector * SECTOR_BYTES).unwrap();
        Header::read(&bytes)
    }

    #[test]
    fn the_backup_moves_to_the_end() {
        let disk = disk(4096);
        for sectors in [8192, 8192, 8193] {
            disk.set_len(sectors * SECTOR_BYTES).unwrap();
            move_backup_table(&disk, sectors * SECTOR_BYTES).unwrap();
            let primary = read(&disk, 1).unwrap();
            let backup = read(&disk, sectors - 1).unwrap();
            assert_eq!([primary.u64_at(BACKUP_LBA), primary.u64_at(LAST_USABLE_LBA)], [sectors - 1, sectors - 34]);
            assert_eq!([backup.u64_at(OWN_LBA), backup.u64_at(BACKUP_LBA)], [sectors - 1, 1]);
            let mut primary_table = [0; 64];
            let mut backup_table = [0; 64];
            disk.read_exact_at(&mut primary_table, primary.u64_at(TABLE_LBA) * SECTOR_BYTES).unwrap();
            disk.read_exact_at(&mut backup_table, backup.u64_at(TABLE_LBA) * SECTOR_BYTES).unwrap();
            assert_eq!((primary_table, primary_table[0]), (backup_table, 7));
            // The sector count of the protective partition.
            let mut length = [0; 4];
            disk.read_exact_at(&mut length, 458).unwrap();
            assert_eq!(u64::from(u32::from_le_bytes(length)), sectors - 1);
        }
    }

    #[test]
    fn invalid_tables_are_left_alone() {
        let empty = tempfile::tempfile().unwrap();
        for size in [0, 512, 4096] {
            empty.set_len(size).unwrap();
            move_backup_table(&empty, size).unwrap();
        }
        // Corrupt a byte of the header, a byte of the table, and three header fields with out-of-range values.
        let spoil: [fn(&File); 5] = [
            |disk| disk.write_all_at(&[9], SECTOR_BYTES + 50).unwrap(),
            |disk| disk.write_all_at(&[9], 2 * SECTOR_BYTES + 5).unwrap(),
            |disk| set(disk, &[(LAST_USABLE_LBA, u64::MAX)]),
            |disk| set(disk, &[(TABLE_LBA, u64::MAX / 8)]),
            |disk| set(disk, &[(ENTRY_COUNT, u64::MAX)]),
        ];
        for (case, spoil) in spoil.iter().enumerate() {
            let disk = disk(4096);
            spoil(&disk);
            disk.set_len(8192 * SECTOR_BYTES).unwrap();
            move_backup_table(&disk, 8192 * SECTOR_BYTES).unwrap();
            assert_eq!(read(&disk, 8191), None, "case {case}");
        }
    }

    fn set(disk: &File, fields: &[(usize, u64)]) {
        let header = read(disk, 1).unwrap().with_fields(fields);
        disk.write_all_at(&header.0, SECTOR_BYTES).unwrap();
    }
}
