//! The records of a volume stream, which describe the entries of a directory tree. [`super::block`] carries their
//! bytes. In the grammar below, a capital letter is the tag byte of a record. All numbers are little-endian.
//!
//! ```text
//! stream  entry* E count Z                   the entries of the tree, their number, and the end of the stream
//! entry   D attributes ... U                 a directory, its entries, and its end
//!         F attributes size run* 0 0         a file; ranges without a run are holes
//!         L attributes target                a symbolic link
//!         S attributes kind device           a FIFO, socket or device node
//!         H name path                        a hard link to an earlier entry
//!         K name                             an entry that the receiver already has unchanged
//!         P attributes size run* 0 0         a file of which only these parts have changed
//!         B size run* 0 0                    the changed parts of a VM's disk, which has no entry in the tree
//!         M bytes                            progress: this many more bytes were found unchanged
//! attributes  name mode uid gid seconds nanos (xattr-name value)*
//! run     offset length data                 a flag in the offset marks a run without data: see `RunKind`
//! ```
//!
//! A stream holds the changes to the tree that the receiver has: see [`super::delta`].
//!
//! An entry contains only its own name: a path results from descending into directories. All input is bounded and
//! validated here, so that the other modules can rely on it: names are valid, modes and ids are in range.

use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;

use super::block::{Reader, Writer, malformed_error};
use crate::confined::NodeKind;

/// Maximum lengths of a name, a path and the target of a link, in bytes.
const MAX_NAME: usize = 255;
const MAX_PATH: usize = crate::confined::MAX_PATH;
const MAX_LINK_TARGET: usize = 4095;
/// Maximum number of extended attributes of one entry.
const MAX_XATTRS: usize = 1024;
/// The kernel's limit for the value of an extended attribute, in bytes.
const MAX_XATTR_VALUE: usize = 64 << 10;
/// Maximum total size of the extended attributes of one entry.
const MAX_XATTRS_BYTES: usize = 1 << 20;

/// Metadata of an entry.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Meta {
    pub(super) name: Vec<u8>,
    pub(super) mode: u32,
    pub(super) uid: u32,
    pub(super) gid: u32,
    /// Modification time: seconds since the Unix epoch, and nanoseconds.
    pub(super) modified: (i64, u32),
    /// Extended attributes: name and value.
    pub(super) xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Record {
    /// The end of the tree, with the number of its entries.
    EndOfTree { entry_count: u64 },
    /// The end of the stream.
    EndOfStream,
    /// The start of a directory. Its entries follow.
    Dir(Meta),
    /// The end of the current directory.
    EndOfDirectory,
    /// A file and its size in bytes. Its data follows as runs.
    File(Meta, u64),
    /// A symbolic link and its target.
    Symlink(Meta, Vec<u8>),
    /// A FIFO, socket or device node, and its device number.
    Special(Meta, NodeKind, u64),
    /// A hard link to the earlier entry with the path `existing_path`.
    HardLink { name: Vec<u8>, existing_path: Vec<u8> },
    /// The name of an entry that is unchanged.
    Keep(Vec<u8>),
    /// An existing file and its new size in bytes. Its changed parts follow as runs.
    Patch(Meta, u64),
    /// The size of the disk in bytes. Its changed parts follow as runs.
    Disk(u64),
    /// A number of unchanged bytes, for progress reporting.
    UnchangedBytes(u64),
}

/// A byte range of a file. `Run::END`, which is empty, ends the file's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) offset: u64,
    pub(super) length: u64,
}

/// What follows a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RunKind {
    /// The run's data.
    Data,
    /// Nothing: this part of the file has become a hole.
    Hole,
    /// Nothing: the run only reports the number of unchanged bytes, as progress.
    Same,
}

/// Set in the offset of a run that is a hole. No real offset is that large.
const HOLE_FLAG: u64 = 1 << 63;
/// The offset of a run that only reports unchanged bytes.
const UNCHANGED_OFFSET: u64 = u64::MAX;

impl Run {
    pub(super) const END: Run = Run { offset: 0, length: 0 };

    pub(super) fn hole(offset: u64, length: u64) -> Self {
        Run { offset: offset | HOLE_FLAG, length }
    }

    pub(super) fn unchanged(length: u64) -> Self {
        Run { offset: UNCHANGED_OFFSET, length }
    }

    /// Splits a run into its plain offset and length, and the kind that its offset encodes.
    pub(super) fn split_kind(self) -> (Self, RunKind) {
        let kind = match self.offset {
            UNCHANGED_OFFSET => RunKind::Same,
            offset if offset & HOLE_FLAG != 0 => RunKind::Hole,
            _ => RunKind::Data,
        };
        (Run { offset: self.offset & !HOLE_FLAG, ..self }, kind)
    }

    /// Returns the end offset of a run from `split_kind`. The run must lie in `remaining_range` of its file.
    pub(super) fn checked_end(self, remaining_range: Range<u64>) -> io::Result<u64> {
        let is_inside =
            |end: &u64| self.length > 0 && self.offset >= remaining_range.start && *end <= remaining_range.end;
        self.offset
            .checked_add(self.length)
            .filter(is_inside)
            .ok_or_else(|| malformed_error("contains data outside of its file"))
    }

    pub(super) fn write(self, out: &mut Writer) -> io::Result<()> {
        out.put(&self.offset.to_le_bytes())?;
        out.put(&self.length.to_le_bytes())
    }

    pub(super) fn read(input: &mut Reader) -> io::Result<Self> {
        Ok(Run { offset: read_u64(input)?, length: read_u64(input)? })
    }
}

impl Record {
    pub(super) fn write(&self, out: &mut Writer) -> io::Result<()> {
        match self {
            Record::EndOfTree { entry_count: entries } => write_tagged_number(b'E', *entries, out),
            Record::EndOfStream => out.put(b"Z"),
            Record::Dir(meta) => meta.write(b'D', out),
            Record::EndOfDirectory => out.put(b"U"),
            Record::File(meta, size) => {
                meta.write(b'F', out)?;
                out.put(&size.to_le_bytes())
            }
            Record::Symlink(meta, target) => {
                meta.write(b'L', out)?;
                write_length_prefixed(out, target, MAX_LINK_TARGET)
            }
            Record::Special(meta, kind, device) => {
                meta.write(b'S', out)?;
                out.put(&[special_code(*kind).ok_or_else(|| malformed_error("cannot represent this entry type"))?])?;
                out.put(&device.to_le_bytes())
            }
            Record::HardLink { name, existing_path: existing } => {
                out.put(b"H")?;
                write_length_prefixed(out, name, MAX_NAME)?;
                write_length_prefixed(out, existing, MAX_PATH)
            }
            Record::Keep(name) => {
                out.put(b"K")?;
                write_length_prefixed(out, name, MAX_NAME)
            }
            Record::Patch(meta, size) => {
                meta.write(b'P', out)?;
                out.put(&size.to_le_bytes())
            }
            Record::Disk(size) => write_tagged_number(b'B', *size, out),
            Record::UnchangedBytes(bytes) => write_tagged_number(b'M', *bytes, out),
        }
    }

    pub(super) fn read(input: &mut Reader) -> io::Result<Self> {
        Ok(match read_byte(input)? {
            b'E' => Record::EndOfTree { entry_count: read_u64(input)? },
            b'Z' => Record::EndOfStream,
            b'D' => Record::Dir(Meta::read(input)?),
            b'U' => Record::EndOfDirectory,
            b'F' => Record::File(Meta::read(input)?, read_u64(input)?),
            b'L' => {
                let meta = Meta::read(input)?;
                let target = read_length_prefixed(input, MAX_LINK_TARGET)?;
                if target.is_empty() || target.contains(&0) {
                    return Err(malformed_error("contains a link with an invalid target"));
                }
                Record::Symlink(meta, target)
            }
            b'S' => {
                let meta = Meta::read(input)?;
                let kind = read_byte(input)?;
                let kind = SPECIAL_CODES.iter().find(|(code, _)| *code == kind).map(|(_, kind)| *kind);
                Record::Special(
                    meta,
                    kind.ok_or_else(|| malformed_error("contains an entry of an unknown type"))?,
                    read_u64(input)?,
                )
            }
            b'H' => {
                let name = read_name(input)?;
                let existing = read_length_prefixed(input, MAX_PATH)?;
                if existing.split(|byte| *byte == b'/').all(is_name) {
                    Record::HardLink { name, existing_path: existing }
                } else {
                    return Err(malformed_error("contains a hard link out of its tree"));
                }
            }
            b'K' => Record::Keep(read_name(input)?),
            b'P' => Record::Patch(Meta::read(input)?, read_u64(input)?),
            b'B' => Record::Disk(read_u64(input)?),
            b'M' => Record::UnchangedBytes(read_u64(input)?),
            _ => return Err(malformed_error("contains a record of an unknown type")),
        })
    }
}

fn write_tagged_number(tag: u8, number: u64, out: &mut Writer) -> io::Result<()> {
    out.put(&[tag])?;
    out.put(&number.to_le_bytes())
}

const SPECIAL_CODES: [(u8, NodeKind); 4] =
    [(0, NodeKind::Fifo), (1, NodeKind::Socket), (2, NodeKind::CharDevice), (3, NodeKind::BlockDevice)];

fn special_code(kind: NodeKind) -> Option<u8> {
    SPECIAL_CODES.iter().find(|(_, special_kind)| *special_kind == kind).map(|(code, _)| *code)
}

impl Meta {
    fn write(&self, tag: u8, out: &mut Writer) -> io::Result<()> {
        out.put(&[tag])?;
        write_length_prefixed(out, &self.name, MAX_NAME)?;
        for number in [self.mode, self.uid, self.gid] {
            out.put(&number.to_le_bytes())?;
        }
        out.put(&self.modified.0.to_le_bytes())?;
        out.put(&self.modified.1.to_le_bytes())?;
        let bytes: usize = self.xattrs.iter().map(|(name, value)| name.len() + value.len()).sum();
        if self.xattrs.len() > MAX_XATTRS || bytes > MAX_XATTRS_BYTES {
            return Err(malformed_error("cannot represent this many extended attributes on one entry"));
        }
        out.put(&u32::try_from(self.xattrs.len()).unwrap_or(u32::MAX).to_le_bytes())?;
        for (name, value) in &self.xattrs {
            write_length_prefixed(out, name, MAX_NAME)?;
            write_length_prefixed(out, value, MAX_XATTR_VALUE)?;
        }
        Ok(())
    }

    fn read(input: &mut Reader) -> io::Result<Self> {
        let name = read_name(input)?;
        let mode = read_u32(input)?;
        let uid = read_u32(input)?;
        let gid = read_u32(input)?;
        let modified = (i64::from_le_bytes(read_u64(input)?.to_le_bytes()), read_u32(input)?);
        // `u32::MAX` is not a valid user or group id, because chown(2) takes it to mean "leave unchanged".
        if mode > 0o7777 || uid == u32::MAX || gid == u32::MAX || modified.1 >= 1_000_000_000 {
            return Err(malformed_error("contains an invalid mode, owner or time"));
        }
        let count = read_u32(input)? as usize;
        let mut xattrs = Vec::new();
        let mut bytes = 0;
        for _ in 0..count {
            let name = read_length_prefixed(input, MAX_NAME)?;
            let value = read_length_prefixed(input, MAX_XATTR_VALUE)?;
            bytes += name.len() + value.len();
            if name.is_empty() || name.contains(&0) || bytes > MAX_XATTRS_BYTES || count > MAX_XATTRS {
                return Err(malformed_error("contains invalid extended attributes"));
            }
            xattrs.push((name, value));
        }
        Ok(Meta { name, mode, uid, gid, modified, xattrs })
    }
}

fn read_name(input: &mut Reader) -> io::Result<Vec<u8>> {
    let name = read_length_prefixed(input, MAX_NAME)?;
    if is_name(&name) { Ok(name) } else { Err(malformed_error("contains an invalid name")) }
}

fn is_name(name: &[u8]) -> bool {
    let has_valid_form = !name.is_empty() && name.len() <= MAX_NAME && name != b"." && name != b"..";
    has_valid_form && !name.iter().any(|byte| matches!(byte, 0 | b'/'))
}

fn write_length_prefixed(out: &mut Writer, text: &[u8], max_length: usize) -> io::Result<()> {
    let length = if text.len() <= max_length { u32::try_from(text.len()).ok() } else { None };
    let length =
        length.ok_or_else(|| malformed_error(&format!("cannot represent a field of more than {max_length} bytes")))?;
    out.put(&length.to_le_bytes())?;
    out.put(text)
}

fn read_length_prefixed(input: &mut Reader, max_length: usize) -> io::Result<Vec<u8>> {
    let length = read_u32(input)? as usize;
    if length > max_length {
        return Err(malformed_error("contains a string that is too long"));
    }
    input.read_vec(length)
}

fn read_byte(input: &mut Reader) -> io::Result<u8> {
    let mut byte = [0];
    input.read_exact(&mut byte)?;
    Ok(byte[0])
}

pub(super) fn read_u32(input: &mut Reader) -> io::Result<u32> {
    let mut bytes = [0; 4];
    input.read_exact(&mut bytes)?;
    Ok(u32::from_le_bytes(bytes))
}

pub(super) fn read_u64(input: &mut Reader) -> io::Result<u64> {
    let mut bytes = [0; 8];
    input.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

/// Returns the bytes that represent a path in the stream.
pub(super) fn path_bytes(path: &std::path::Path) -> Vec<u8> {
    path.as_os_str().as_bytes().to_vec()
}
