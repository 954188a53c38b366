//! Detects the format of a disk, and restricts the files that QEMU may open to read it.
//!
//! A disk can reference other files as the source of its content, and QEMU follows such references to any path. The
//! disk's header is therefore checked here first, and QEMU is given each file with its format, so that it never probes.
//! Only a multi-file VMDK may reference other files, which must be in the same directory.

use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::json;

use super::stored::SourceFile;

/// Number of leading bytes that are checked. The descriptor of a multi-file VMDK can be long.
const HEADER_SIZE: u64 = 1 << 20;
const SECTOR_BYTES: u64 = 512;
/// Offset, magic bytes and QEMU driver name of each format.
const FORMAT_MAGICS: &[(usize, &[u8], &str)] = &[
    (0, b"QFI\xfb", "qcow2"),
    (0, b"KDMV", VMDK),
    (0, b"COWD", VMDK),
    (0, b"# Disk DescriptorFile", VMDK),
    (0, b"vhdxfile", "vhdx"),
    (0, VHD_MAGIC, VHD),
    (64, b"\x7f\x10\xda\xbe", "vdi"),
];
const VMDK: &str = "vmdk";
const VHD: &str = "vpc";
const VHD_MAGIC: &[u8] = b"conectix";
/// Magic bytes of compressed files, which must be unpacked first.
const COMPRESSION_MAGICS: [&[u8]; 6] =
    [b"\x1f\x8b", b"\xfd7zXZ\0", b"\x28\xb5\x2f\xfd", b"BZh", b"PK\x03\x04", b"7z\xbc\xaf\x27\x1c"];
/// Offset and maximum size of the descriptor in a single-file VMDK. It names the parent disk, if there is one.
const DESCRIPTOR_OFFSET: usize = 512;
const DESCRIPTOR_SIZE: usize = 20 * 512;
const DIFFERENCING_DISK_ERROR: &str = "is a differencing disk: delete the VM's snapshots, or export the VM";

/// A disk that QEMU may read.
#[derive(Debug, Clone)]
pub(super) struct DiskImage {
    format: &'static str,
    file: SourceFile,
}

impl DiskImage {
    /// Checks the header of a disk.
    ///
    /// # Errors
    /// When the disk needs other files, or has to be unpacked first.
    pub(super) fn new(file: SourceFile) -> Result<Self> {
        let head = file.read_head(HEADER_SIZE)?;
        let detect_and_check_format = || -> Result<&'static str> {
            let format = detect_format(&head, &read_last_sector(&file)?)?;
            match format {
                VMDK if head.starts_with(b"#") => check_extents(&file, &String::from_utf8_lossy(&head))?,
                VMDK => ensure!(is_self_contained(&head), DIFFERENCING_DISK_ERROR),
                _ => {}
            }
            Ok(format)
        };
        let format = detect_and_check_format().with_context(|| file.path.display().to_string())?;
        Ok(Self { format, file })
    }

    /// Returns the path of the file, for messages.
    pub(super) fn path(&self) -> &Path {
        &self.file.path
    }

    /// Returns the `json:` pseudo file name that specifies the disk and its format to QEMU.
    pub(super) fn qemu_file_name(&self) -> Result<String> {
        let path = self.path();
        let name = path.to_str().with_context(|| format!("{} has a name that is not valid UTF-8", path.display()))?;
        let is_device = path.metadata().is_ok_and(|metadata| metadata.file_type().is_block_device());
        let mut file = json!({"driver": if is_device { "host_device" } else { "file" }, "filename": name});
        if let Some((offset, length)) = self.file.archive_range {
            // Archives pad their members to whole sectors.
            file =
                json!({"driver": "raw", "offset": offset, "size": length.next_multiple_of(SECTOR_BYTES), "file": file});
        }
        Ok(format!("json:{}", json!({"driver": self.format, "backing": null, "file": file})))
    }
}

/// Reads the last sector, where a VHD has its footer.
fn read_last_sector(file: &SourceFile) -> Result<Vec<u8>> {
    let mut last_sector = Vec::new();
    let start_offset = file.length()?.saturating_sub(SECTOR_BYTES);
    let mut reader = file.open()?;
    reader.get_mut().seek(SeekFrom::Current(i64::try_from(start_offset)?))?;
    reader.take(SECTOR_BYTES).read_to_end(&mut last_sector)?;
    Ok(last_sector)
}

/// The format of a disk by its first and last bytes. Raw disks have no header.
fn detect_format(head: &[u8], tail: &[u8]) -> Result<&'static str> {
    let read_u64 = |offset: usize| {
        head.get(offset..).and_then(|rest| rest.first_chunk()).map_or(0, |bytes| u64::from_be_bytes(*bytes))
    };
    ensure!(
        !COMPRESSION_MAGICS.iter().any(|magic| head.starts_with(magic)),
        "is compressed: unpack it first, or use `basalt import` if it is the backup of an instance"
    );
    ensure!(
        !head.starts_with(b"VMA\0"),
        "is a backup in Proxmox format: unpack it on Proxmox with `vma extract FILE DIRECTORY`"
    );
    let matching_magic =
        FORMAT_MAGICS.iter().find(|(offset, magic, _)| head.get(*offset..).is_some_and(|rest| rest.starts_with(magic)));
    let format = match matching_magic {
        Some((_, _, format)) => *format,
        None if tail.starts_with(VHD_MAGIC) => VHD,
        None => "raw",
    };
    match format {
        "qcow2" => {
            // The header has the backing file's offset at byte 8, the encryption method at 32, the version at 4, and
            // the incompatible features at 72.
            ensure!(read_u64(8) == 0, DIFFERENCING_DISK_ERROR);
            ensure!(read_u64(32) >> 32 == 0, "is encrypted");
            // Version 2 has no feature bits. Bit 2 means an external data file.
            ensure!(
                read_u64(4) >> 32 < 3 || read_u64(72) & 4 == 0,
                "has its data in another file: convert it with qemu-img"
            );
        }
        // The footer has the disk type at byte 60; type 4 is a differencing disk.
        VHD => ensure!(tail.get(60..64).is_none_or(|kind| kind != [0, 0, 0, 4]), DIFFERENCING_DISK_ERROR),
        _ => {}
    }
    Ok(format)
}

/// Whether a single-file VMDK has a nonzero capacity and no parent disk.
fn is_self_contained(head: &[u8]) -> bool {
    const PARENT_HINT_KEY: &[u8] = b"parentFileNameHint";
    let descriptor = head.get(DESCRIPTOR_OFFSET..).unwrap_or_default();
    let descriptor = &descriptor[..descriptor.len().min(DESCRIPTOR_SIZE)];
    // The capacity is in bytes 12 to 19 of the header.
    let is_empty = head.starts_with(b"KDMV") && head.get(12..20).is_none_or(|size| size == [0; 8]);
    !is_empty && !descriptor.windows(PARENT_HINT_KEY.len()).any(|text| text == PARENT_HINT_KEY)
}

/// Checks the extent files that a VMDK descriptor names.
fn check_extents(file: &SourceFile, text: &str) -> Result<()> {
    ensure!(file.archive_range.is_none(), "spans several files: unpack the archive and import the .ovf");
    let directory = file.path.parent().context("is in no directory")?;
    for line in text.lines().map(str::trim) {
        // The content ID `ffffffff` means that the disk has no parent.
        if let Some(parent) = line.strip_prefix("parentCID=") {
            ensure!(parent.trim().eq_ignore_ascii_case("ffffffff"), DIFFERENCING_DISK_ERROR);
        }
        ensure!(!line.contains("parentFileNameHint"), DIFFERENCING_DISK_ERROR);
        // An extent line has the form `RW SECTORS TYPE "FILE"`.
        if line.split_whitespace().next() != Some("RW") || !line.contains('"') {
            continue;
        }
        let parts: Vec<&str> = line.split('"').collect();
        let [_, name, _] = parts[..] else { bail!("contains the unrecognized line {line:?}") };
        // QEMU interprets the text before a colon as a protocol.
        let extent = if name.contains(':') { None } else { SourceFile::find_in_directory(directory, name) };
        let extent = extent.with_context(|| format!("needs the file {name:?}, which is not in the same directory"))?;
        let head = extent.read_head(HEADER_SIZE)?;
        let is_sparse = head.starts_with(b"KDMV") || head.starts_with(b"COWD");
        ensure!(!is_sparse || is_self_contained(&head), DIFFERENCING_DISK_ERROR);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
