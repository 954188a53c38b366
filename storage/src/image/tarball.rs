//! Reads the members (entries) of a tar stream with bounded memory. Supports pre-POSIX ("old") and ustar headers; GNU
//! long names, labels, incremental backups and sparse files; pax records (names, sizes, file owners, times, extended
//! attributes, sparse files); and concatenated archives.
//!
//! Only the header type of the `tar` crate is used. That crate's reader loads extension records of any length into
//! memory, and accepts an archive that is truncated between two members.
//!
//! **Failure.** A damaged or truncated archive is an I/O error. Paths and links are not checked here: see
//! [`super::rules`].

use std::io::{self, Read};

use crate::confined::NodeKind;
use tar::Header;

mod pax;
mod sparse;

use pax::Records;
use sparse::Segment;

const BLOCK_BYTES: usize = 512;
/// Extension records and sparse maps that are larger than this are refused.
const MAX_EXTENSION_BYTES: u64 = 1 << 20;
/// Type of a directory in an incremental backup by GNU tar.
const INCREMENTAL_DIRECTORY: u8 = b'D';

/// Type of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberKind {
    File,
    Dir,
    Symlink,
    HardLink,
    Fifo,
    Device,
}

/// One member of an archive, as its headers describe it; nothing is checked yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub path: Vec<u8>,
    /// Target of a symbolic link or hard link.
    pub link_target: Vec<u8>,
    pub kind: MemberKind,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Modification time: seconds since the Unix epoch, and nanoseconds.
    pub modified: (i64, u32),
    /// Type and number of a device node.
    pub device: Option<(NodeKind, u64)>,
    /// Length of the resulting file.
    pub size: u64,
    /// Extended attributes: name and value.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
    /// Where the stored bytes belong in the file.
    segments: Vec<Segment>,
}

impl Member {
    /// Bytes of the file that are not holes.
    pub fn stored_bytes(&self) -> u64 {
        match self.kind {
            MemberKind::File => self.segments.iter().map(|segment| segment.length).sum(),
            MemberKind::Dir | MemberKind::Symlink | MemberKind::HardLink | MemberKind::Fifo | MemberKind::Device => 0,
        }
    }
}

/// A tar stream.
#[derive(Debug)]
pub struct TarReader<R> {
    stream: R,
    /// Unread bytes of the current member, with padding.
    unread_bytes: u64,
    /// Whether the end marker was read.
    ended: bool,
}

/// Extension headers, which describe the member after them.
#[derive(Default)]
struct Extensions {
    path: Option<Vec<u8>>,
    link_target: Option<Vec<u8>>,
    pax: Records,
}

impl<R: Read> TarReader<R> {
    pub fn new(stream: R) -> Self {
        TarReader { stream, unread_bytes: 0, ended: false }
    }

    /// Returns the next member, or `None` on every call after the end marker. A stream without an end marker is an
    /// error.
    pub fn next_member(&mut self) -> io::Result<Option<Member>> {
        if self.ended {
            return Ok(None);
        }
        let mut extensions = Extensions::default();
        loop {
            let unread_bytes = std::mem::take(&mut self.unread_bytes);
            self.discard(unread_bytes)?;
            let Some(header) = self.read_header()? else {
                self.ended = true;
                return Ok(None);
            };
            let stored_bytes = entry_size(&header)?;
            match header.entry_type().as_byte() {
                // GNU long name.
                b'L' => extensions.path = Some(truncate_at_nul(self.read_extension(stored_bytes)?)),
                // GNU long link target.
                b'K' => extensions.link_target = Some(truncate_at_nul(self.read_extension(stored_bytes)?)),
                // pax records for the next member.
                b'x' | b'X' => extensions.pax = Records::parse(&self.read_extension(stored_bytes)?)?,
                // Global records describe the archive, not its members.
                b'g' if Records::parse(&self.read_extension(stored_bytes)?)?.get("GNU.volume.offset").is_some() => {
                    return Err(multi_volume_error());
                }
                b'g' => {}
                // The continuation of a file from the previous volume of a multi-volume archive.
                b'M' => return Err(multi_volume_error()),
                // The archive's label.
                b'V' => {
                    self.unread_bytes = padded(stored_bytes)?;
                    extensions = Extensions::default();
                }
                _ => return self.parse_member(&header, extensions).map(Some),
            }
        }
    }

    /// Calls `visit` with the file offset and the bytes of each chunk of the member's data. Holes are skipped.
    pub fn for_each_data_chunk(
        &mut self,
        member: &Member,
        visit: &mut dyn FnMut(u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let longest_segment = member.segments.iter().map(|segment| segment.length).max().unwrap_or(0);
        let mut buffer = vec![0u8; usize::try_from(longest_segment).unwrap_or(usize::MAX).min(128 << 10)];
        for segment in &member.segments {
            let mut segment_offset = 0;
            while segment_offset < segment.length {
                let chunk_length =
                    buffer.len().min(usize::try_from(segment.length - segment_offset).unwrap_or(usize::MAX));
                let bytes_read = self.stream.read(&mut buffer[..chunk_length])?;
                if bytes_read == 0 {
                    return Err(truncated_error());
                }
                self.unread_bytes -= bytes_read as u64;
                visit(segment.offset + segment_offset, &buffer[..bytes_read])?;
                segment_offset += bytes_read as u64;
            }
        }
        Ok(())
    }

    /// Returns the member's data as a stream. Fails if the member has holes.
    pub fn stream(&mut self, member: &Member) -> io::Result<impl Read> {
        match member.segments.as_slice() {
            [] | [Segment { offset: 0, .. }] if member.stored_bytes() == member.size => {
                Ok(MemberData { reader: self, remaining: member.size })
            }
            _ => Err(malformed_error("an entry has holes but cannot be sparse")),
        }
    }

    /// Reads the rest of the stream, so that the checksum of its compression is verified.
    pub fn finish(mut self) -> io::Result<()> {
        io::copy(&mut self.stream, &mut io::sink()).map(|_| ())
    }

    /// Reads the next header. Zero blocks mark the end, unless another archive was appended (`tar -A`, `cat`). Any
    /// other trailing data is ignored.
    fn read_header(&mut self) -> io::Result<Option<Header>> {
        let mut header = Header::new_old();
        let mut has_end_marker = false;
        while self.read_block(header.as_mut_bytes())? {
            if header.as_bytes().iter().all(|byte| *byte == 0) {
                has_end_marker = true;
            } else if is_header(&header) {
                return Ok(Some(header));
            } else if has_end_marker {
                return Ok(None);
            } else {
                return Err(malformed_error("a header checksum does not match"));
            }
        }
        if has_end_marker { Ok(None) } else { Err(truncated_error()) }
    }

    /// Reads a block; `false` if the stream ends before it is whole.
    fn read_block(&mut self, block: &mut [u8; BLOCK_BYTES]) -> io::Result<bool> {
        let mut filled = 0;
        while filled < BLOCK_BYTES {
            match self.stream.read(&mut block[filled..]) {
                Ok(0) => return Ok(false),
                Ok(bytes_read) => filled += bytes_read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(map_eof(error)),
            }
        }
        Ok(true)
    }

    /// The content of an extension header.
    fn read_extension(&mut self, length: u64) -> io::Result<Vec<u8>> {
        if length > MAX_EXTENSION_BYTES {
            return Err(malformed_error("an extension record is too long"));
        }
        let mut bytes =
            vec![0u8; usize::try_from(length).map_err(|_| malformed_error("an extension record is too long"))?];
        self.stream.read_exact(&mut bytes).map_err(map_eof)?;
        self.discard(padding(length))?;
        Ok(bytes)
    }

    fn parse_member(&mut self, header: &Header, extensions: Extensions) -> io::Result<Member> {
        let pax = &extensions.pax;
        let kind = member_kind(header)?;
        let stored_bytes = match kind {
            MemberKind::HardLink if pax.get("size").is_none() => 0,
            MemberKind::File | MemberKind::HardLink => pax.number("size")?.map_or_else(|| entry_size(header), Ok)?,
            // The member's data lists the names in the directory.
            MemberKind::Dir if header.entry_type().as_byte() == INCREMENTAL_DIRECTORY => entry_size(header)?,
            // Old tar programs set a size on links and directories, but no data follows.
            MemberKind::Dir | MemberKind::Symlink | MemberKind::Fifo | MemberKind::Device => 0,
        };
        self.unread_bytes = padded(stored_bytes)?;
        let sparse_map = match (header.as_gnu(), header.entry_type().is_gnu_sparse()) {
            (Some(gnu), true) => Some(sparse::read_gnu_map(gnu, &mut self.stream)?),
            (None, true) => return Err(malformed_error("a sparse entry has no GNU header")),
            (_, false) if pax.has_prefix("GNU.sparse.") => {
                let (map, map_bytes) = sparse::read_pax_map(pax, &mut self.stream, stored_bytes)?;
                self.unread_bytes -= map_bytes;
                Some(map)
            }
            (_, false) => None,
        };
        // Exclude the bytes of a sparse map that was read from the start of the member's data.
        let data_bytes = stored_bytes - (stored_bytes + padding(stored_bytes) - self.unread_bytes);
        let (segments, size) = sparse::validate(sparse_map, data_bytes)?;
        let raw_fields = header.as_old();
        let name = pax.get("GNU.sparse.name").or(pax.get("path")).map(<[u8]>::to_vec);
        Ok(Member {
            path: name.or(extensions.path).unwrap_or_else(|| header.path_bytes().into_owned()),
            link_target: pax
                .get("linkpath")
                .map(<[u8]>::to_vec)
                .or(extensions.link_target)
                .unwrap_or_else(|| header.link_name_bytes().map(std::borrow::Cow::into_owned).unwrap_or_default()),
            kind: if kind == MemberKind::File && is_old_style_dir(header) { MemberKind::Dir } else { kind },
            mode: zero_if_blank(&raw_fields.mode, || header.mode())? & 0o7777,
            uid: owner_id(pax.number("uid")?.map_or_else(|| zero_if_blank(&raw_fields.uid, || header.uid()), Ok)?)?,
            gid: owner_id(pax.number("gid")?.map_or_else(|| zero_if_blank(&raw_fields.gid, || header.gid()), Ok)?)?,
            modified: match pax.time("mtime")? {
                Some(time) => time,
                None => (i64::try_from(zero_if_blank(&raw_fields.mtime, || header.mtime())?).unwrap_or(0), 0),
            },
            device: device_number(header),
            size,
            xattrs: pax.xattrs(),
            segments,
        })
    }

    fn discard(&mut self, length: u64) -> io::Result<()> {
        let skipped_bytes = io::copy(&mut (&mut self.stream).take(length), &mut io::sink())?;
        if skipped_bytes == length { Ok(()) } else { Err(truncated_error()) }
    }
}

/// The unread data of a member.
struct MemberData<'a, R> {
    reader: &'a mut TarReader<R>,
    remaining: u64,
}

impl<R: Read> Read for MemberData<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let chunk_length = buffer.len().min(usize::try_from(self.remaining).unwrap_or(usize::MAX));
        let bytes_read = self.reader.stream.read(&mut buffer[..chunk_length])?;
        if bytes_read == 0 && chunk_length > 0 {
            return Err(truncated_error());
        }
        self.reader.unread_bytes -= bytes_read as u64;
        self.remaining -= bytes_read as u64;
        Ok(bytes_read)
    }
}

/// Returns zero if a numeric header field is blank, as some tar programs leave it. Otherwise parses it with `read`.
fn zero_if_blank<T: Default>(field: &[u8], read: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    if field.iter().all(|byte| matches!(byte, 0 | b' ')) { Ok(T::default()) } else { read() }
}

fn entry_size(header: &Header) -> io::Result<u64> {
    zero_if_blank(&header.as_old().size, || header.entry_size())
}

fn member_kind(header: &Header) -> io::Result<MemberKind> {
    Ok(match header.entry_type().as_byte() {
        // A regular file (ustar and pre-POSIX), a contiguous file, or a GNU sparse file.
        b'0' | 0 | b'7' | b'S' => MemberKind::File,
        b'1' => MemberKind::HardLink,
        b'2' => MemberKind::Symlink,
        b'3' | b'4' => MemberKind::Device,
        b'5' | INCREMENTAL_DIRECTORY => MemberKind::Dir,
        b'6' => MemberKind::Fifo,
        other => return Err(malformed_error(&format!("an entry has unknown type {:?}", char::from(other)))),
    })
}

/// The type and number of a device node. An old header has no number.
fn device_number(header: &Header) -> Option<(NodeKind, u64)> {
    let kind = match header.entry_type().as_byte() {
        b'3' => NodeKind::CharDevice,
        b'4' => NodeKind::BlockDevice,
        _ => return None,
    };
    let major = header.device_major().ok()??;
    let minor = header.device_minor().ok()??;
    Some((kind, rustix::fs::makedev(major, minor)))
}

/// Before POSIX, a directory was a file whose name ends with a slash.
fn is_old_style_dir(header: &Header) -> bool {
    header.as_ustar().is_none() && header.as_gnu().is_none() && header.path_bytes().ends_with(b"/")
}

fn owner_id(value: u64) -> io::Result<u32> {
    // The highest id means "unchanged" to chown.
    u32::try_from(value).ok().filter(|id| *id != u32::MAX).ok_or_else(|| malformed_error("an owner id is too large"))
}

fn truncate_at_nul(mut bytes: Vec<u8>) -> Vec<u8> {
    let end = bytes.iter().position(|byte| *byte == 0).unwrap_or(bytes.len());
    bytes.truncate(end);
    bytes
}

/// Whether a block is a header, by its checksum.
pub fn is_header(header: &Header) -> bool {
    let bytes = header.as_bytes();
    // The eight bytes of the checksum field, at offsets 148 to 155, count as spaces (ASCII 32).
    let sum: u32 = bytes[..148].iter().chain(&bytes[156..]).map(|byte| u32::from(*byte)).sum::<u32>() + 8 * 32;
    header.cksum().is_ok_and(|header_checksum| header_checksum == sum)
}

fn padded(length: u64) -> io::Result<u64> {
    length.checked_add(padding(length)).ok_or_else(|| malformed_error("a size is too large"))
}

/// Number of bytes that pad `length` to whole blocks.
fn padding(length: u64) -> u64 {
    length.wrapping_neg() % BLOCK_BYTES as u64
}

fn map_eof(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::UnexpectedEof && error.raw_os_error().is_none() {
        truncated_error()
    } else {
        error
    }
}

fn multi_volume_error() -> io::Error {
    malformed_error("it is a later volume of a multi-volume archive: create the archive as one file")
}

fn truncated_error() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the archive is cut off")
}

fn malformed_error(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests;
