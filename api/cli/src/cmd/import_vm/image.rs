//! Which format a disk has, and what QEMU may open to read it.
//!
//! A disk can reference other files as the source of its content, and QEMU follows such references anywhere. So its
//! header is read here first, and QEMU is given each file and its format: it never has to probe. Only a multi-file VMDK
//! may reference other files, which must be in the same directory.

use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::json;

use super::stored::Stored;

/// First bytes that are checked. Descriptions of disks in many files are long.
const HEAD: u64 = 1 << 20;
const SECTOR: u64 = 512;
/// Beginnings of formats, and QEMU's names for these.
const KNOWN: &[(usize, &[u8], &str)] = &[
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
/// Beginnings of files that have to be unpacked first.
const PACKED: [&[u8]; 6] =
    [b"\x1f\x8b", b"\xfd7zXZ\0", b"\x28\xb5\x2f\xfd", b"BZh", b"PK\x03\x04", b"7z\xbc\xaf\x27\x1c"];
/// Where a VMDK in one file says what it is based on, and how long that may be.
const DESCRIPTOR: usize = 512;
const DESCRIBED: usize = 20 * 512;
const NOT_WHOLE: &str = "is a differencing disk: delete the VM's snapshots, or export the VM";

/// A disk that QEMU may read.
#[derive(Debug, Clone)]
pub(super) struct Image {
    format: &'static str,
    file: Stored,
}

impl Image {
    /// Checks the header of a disk.
    ///
    /// # Errors
    /// When the disk needs other files, or has to be unpacked first.
    pub(super) fn new(file: Stored) -> Result<Self> {
        let head = file.head(HEAD)?;
        let check = || -> Result<&'static str> {
            let format = format(&head, &tail(&file)?)?;
            match format {
                VMDK if head.starts_with(b"#") => pieces(&file, &String::from_utf8_lossy(&head))?,
                VMDK => ensure!(is_whole(&head), NOT_WHOLE),
                _ => {}
            }
            Ok(format)
        };
        let format = check().with_context(|| file.path.display().to_string())?;
        Ok(Self { format, file })
    }

    /// The file, for messages.
    pub(super) fn path(&self) -> &Path {
        &self.file.path
    }

    /// The disk in the words of QEMU, as the name of a file.
    pub(super) fn for_qemu(&self) -> Result<String> {
        let path = self.path();
        let name = path.to_str().with_context(|| format!("{} has a name that is not valid UTF-8", path.display()))?;
        let is_device = path.metadata().is_ok_and(|facts| facts.file_type().is_block_device());
        let mut file = json!({"driver": if is_device { "host_device" } else { "file" }, "filename": name});
        if let Some((offset, length)) = self.file.part {
            // Archives pad their members to whole sectors.
            file = json!({"driver": "raw", "offset": offset, "size": length.next_multiple_of(SECTOR), "file": file});
        }
        Ok(format!("json:{}", json!({"driver": self.format, "backing": null, "file": file})))
    }
}

/// The last sector. Some disks have their header there.
fn tail(file: &Stored) -> Result<Vec<u8>> {
    let mut last = Vec::new();
    let start = file.length()?.saturating_sub(SECTOR);
    let mut whole = file.open()?;
    whole.get_mut().seek(SeekFrom::Current(i64::try_from(start)?))?;
    whole.take(SECTOR).read_to_end(&mut last)?;
    Ok(last)
}

/// The format of a disk by its first and last bytes. Raw disks have no header.
fn format(head: &[u8], tail: &[u8]) -> Result<&'static str> {
    let number =
        |at: usize| head.get(at..).and_then(|rest| rest.first_chunk()).map_or(0, |bytes| u64::from_be_bytes(*bytes));
    ensure!(
        !PACKED.iter().any(|magic| head.starts_with(magic)),
        "is compressed: unpack it first, or use `basalt import` if it is the backup of an instance"
    );
    ensure!(
        !head.starts_with(b"VMA\0"),
        "is a backup in Proxmox format: unpack it on Proxmox with `vma extract FILE DIRECTORY`"
    );
    let known = KNOWN.iter().find(|(at, magic, _)| head.get(*at..).is_some_and(|rest| rest.starts_with(magic)));
    let format = match known {
        Some((_, _, format)) => *format,
        None if tail.starts_with(VHD_MAGIC) => VHD,
        None => "raw",
    };
    match format {
        "qcow2" => {
            ensure!(number(8) == 0, NOT_WHOLE);
            ensure!(number(32) >> 32 == 0, "is encrypted");
            // Version 2 has no features.
            ensure!(
                number(4) >> 32 < 3 || number(72) & 4 == 0,
                "has its data in another file: convert it with qemu-img"
            );
        }
        VHD => ensure!(tail.get(60..64).is_none_or(|kind| kind != [0, 0, 0, 4]), NOT_WHOLE),
        _ => {}
    }
    Ok(format)
}

/// Whether a VMDK in one file has a size of its own, and is based on no other.
fn is_whole(head: &[u8]) -> bool {
    const HINT: &[u8] = b"parentFileNameHint";
    let described = head.get(DESCRIPTOR..).unwrap_or_default();
    let described = &described[..described.len().min(DESCRIBED)];
    let is_empty = head.starts_with(b"KDMV") && head.get(12..20).is_none_or(|size| size == [0; 8]);
    !is_empty && !described.windows(HINT.len()).any(|text| text == HINT)
}

/// Checks the files that the text of a VMDK names.
fn pieces(file: &Stored, text: &str) -> Result<()> {
    ensure!(file.part.is_none(), "spans several files: unpack the archive and import the .ovf");
    let directory = file.path.parent().context("is in no directory")?;
    for line in text.lines().map(str::trim) {
        if let Some(parent) = line.strip_prefix("parentCID=") {
            ensure!(parent.trim().eq_ignore_ascii_case("ffffffff"), NOT_WHOLE);
        }
        ensure!(!line.contains("parentFileNameHint"), NOT_WHOLE);
        if line.split_whitespace().next() != Some("RW") || !line.contains('"') {
            continue;
        }
        let parts: Vec<&str> = line.split('"').collect();
        let [_, name, _] = parts[..] else { bail!("contains the unrecognized line {line:?}") };
        // QEMU takes what is before a colon for a protocol.
        let piece = Stored::beside(directory, name).filter(|_| !name.contains(':'));
        let piece = piece.with_context(|| format!("needs the file {name:?}, which is not in the same directory"))?;
        let head = piece.head(HEAD)?;
        let is_sparse = head.starts_with(b"KDMV") || head.starts_with(b"COWD");
        ensure!(!is_sparse || is_whole(&head), NOT_WHOLE);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
