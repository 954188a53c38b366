//! Detects the firmware and operating system of a disk from its partition table.

use super::vm::Firmware;

/// Number of bytes at the start of a disk that suffice for detection.
pub(super) const DETECTION_BYTES: usize = 64 << 10;

/// GPT partition type GUIDs, in on-disk byte order.
const EFI_SYSTEM: [u8; 16] = *b"\x28\x73\x2a\xc1\x1f\xf8\xd2\x11\xba\x4b\x00\xa0\xc9\x3e\xc9\x3b";
const BIOS_BOOT: [u8; 16] = *b"Hah!IdontNeedEFI";
/// Windows creates this partition on each UEFI boot disk.
const MICROSOFT_RESERVED: [u8; 16] = *b"\x16\xe3\xc9\xe3\x5c\x0b\xb8\x4d\x81\x7d\xf9\x2d\xf0\x02\x15\xae";
/// MBR partition types, and the flag of the bootable partition. The MBR has boot code in bytes 0..440, and four
/// partition entries of 16 bytes in 446..510, each with its flag in byte 0 and its type in byte 4.
const EFI_IN_MBR: u8 = 0xef;
const NTFS_IN_MBR: u8 = 0x07;
const ACTIVE_FLAG: u8 = 0x80;

/// Returns the firmware that can boot a disk, given its first bytes. UEFI is preferred if both can.
pub(super) fn detect_firmware(head: &[u8]) -> Option<Firmware> {
    let types = partition_types(head);
    if types.contains(&&EFI_SYSTEM[..]) {
        return Some(Firmware::Uefi);
    }
    let mbr = boot_record(head)?;
    if mbr[446..510].chunks(16).any(|partition| partition[4] == EFI_IN_MBR) {
        return Some(Firmware::Uefi);
    }
    let has_boot_code = mbr[..440].iter().any(|byte| *byte != 0);
    (has_boot_code || types.contains(&&BIOS_BOOT[..])).then_some(Firmware::Bios)
}

/// Whether a disk boots Windows, given its first bytes.
pub(super) fn is_windows(head: &[u8]) -> bool {
    let types = partition_types(head);
    let is_bootable_ntfs = |partition: &[u8]| partition[0] == ACTIVE_FLAG && partition[4] == NTFS_IN_MBR;
    types.contains(&&MICROSOFT_RESERVED[..])
        || boot_record(head).is_some_and(|mbr| mbr[446..510].chunks(16).any(is_bootable_ntfs))
}

/// Whether a file is an ISO 9660 image, given its first bytes.
pub(super) fn is_iso_image(head: &[u8]) -> bool {
    // The signature follows the type byte of the first volume descriptor, which is at 32 KiB.
    head.get(0x8001..).is_some_and(|rest| rest.starts_with(b"CD001"))
}

/// Returns the MBR, if the first sector ends with the boot signature.
fn boot_record(head: &[u8]) -> Option<&[u8; 512]> {
    head.first_chunk::<512>().filter(|mbr| mbr.ends_with(b"\x55\xaa"))
}

/// The types of the partitions in a GPT, if there is one.
fn partition_types(head: &[u8]) -> Vec<&[u8]> {
    [512, 4096].into_iter().find_map(|sector_size| gpt_partition_types(head, sector_size)).unwrap_or_default()
}

/// The types of the partitions in a GPT; `None` if there is none for sectors of this size.
fn gpt_partition_types(head: &[u8], sector_size: usize) -> Option<Vec<&[u8]>> {
    let header_fields = head.get(sector_size..)?.strip_prefix(b"EFI PART")?;
    // Offsets count from the start of the GPT header, but `header_fields` lacks the 8 bytes of its signature.
    let read_u32 = |header_offset: usize| {
        header_fields.get(header_offset - 8..)?.first_chunk().map(|bytes| u32::from_le_bytes(*bytes) as usize)
    };
    let first_entry_sector = read_u32(72)?;
    let entry_count = read_u32(80)?;
    let entry_size = read_u32(84)?;
    let entries = head.get(first_entry_sector.checked_mul(sector_size)?..)?;
    // An entry has at least 128 bytes, and begins with the 16 bytes of its type.
    Some(entries.chunks_exact(entry_size.max(128)).take(entry_count).map(|entry| &entry[..16]).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A disk with a GPT that has these partitions, and perhaps code in its MBR.
    fn gpt(sector: usize, types: &[[u8; 16]], code: &[u8]) -> Vec<u8> {
        let mut disk = vec![0; DETECTION_BYTES];
        disk[..code.len()].copy_from_slice(code);
        // The type of the protective MBR partition.
        disk[446 + 4] = 0xee;
        disk[510..512].copy_from_slice(b"\x55\xaa");
        disk[sector..sector + 8].copy_from_slice(b"EFI PART");
        // The header's fields: the first sector of the entries, their number, and their size.
        for (at, number) in [(72, 2u32), (80, 128), (84, 128)] {
            disk[sector + at..sector + at + 4].copy_from_slice(&number.to_le_bytes());
        }
        for (number, kind) in types.iter().enumerate() {
            let at = 2 * sector + 128 * number;
            disk[at..at + 16].copy_from_slice(kind);
        }
        disk
    }

    /// A disk whose second MBR partition has the type `kind`, such as 0x83 for Linux.
    fn mbr(kind: u8, code: &[u8]) -> Vec<u8> {
        let mut disk = vec![0; DETECTION_BYTES];
        disk[..code.len()].copy_from_slice(code);
        disk[446 + 16 + 4] = kind;
        disk[510..512].copy_from_slice(b"\x55\xaa");
        disk
    }

    #[test]
    fn firmware_is_detected_from_the_partition_table() {
        let linux = [0xaf; 16];
        let uefi = Some(Firmware::Uefi);
        let bios = Some(Firmware::Bios);
        for (disk, wanted) in [
            (gpt(512, &[linux, EFI_SYSTEM], b""), uefi),
            (gpt(4096, &[EFI_SYSTEM], b""), uefi),
            (gpt(512, &[BIOS_BOOT, EFI_SYSTEM, linux], b"code"), uefi),
            (gpt(512, &[BIOS_BOOT, linux], b"code"), bios),
            (gpt(512, &[linux], b""), None),
            (mbr(0x83, b"code"), bios),
            (mbr(EFI_IN_MBR, b""), uefi),
            (mbr(0x83, b""), None),
            (vec![0; DETECTION_BYTES], None),
            (vec![0x55; 100], None),
        ] {
            assert_eq!(detect_firmware(&disk), wanted);
        }
    }

    #[test]
    fn windows_is_known_by_its_partitions() {
        let linux = [0xaf; 16];
        assert!(is_windows(&gpt(512, &[EFI_SYSTEM, MICROSOFT_RESERVED], b"")));
        assert!(!is_windows(&gpt(512, &[EFI_SYSTEM, linux], b"")) && !is_windows(&[]));
        let mut disk = mbr(NTFS_IN_MBR, b"code");
        assert!(!is_windows(&disk), "something else starts from it");
        disk[446 + 16] = ACTIVE_FLAG;
        assert!(is_windows(&disk));
    }

    #[test]
    fn a_gpt_with_invalid_header_fields_yields_no_firmware() {
        for (at, bytes) in [(72, [0xff; 4]), (80, [0xff; 4]), (84, [0; 4]), (84, [0xff; 4])] {
            let mut disk = gpt(512, &[[0xaf; 16]], b"");
            disk[512 + at..512 + at + 4].copy_from_slice(&bytes);
            assert_eq!(detect_firmware(&disk), None);
        }
    }
}
