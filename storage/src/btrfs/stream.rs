//! Parses and encodes Btrfs send streams. A stream describes one state (a snapshot) of a subvolume.
//!
//! ```text
//! "btrfs-stream\0" version u32   then commands:   length u32 | kind u16 | checksum u32 | attributes
//!                                                 each attribute:   kind u16 | length u16 | value
//! ```
//!
//! The first command identifies the stream's state and, in an incremental stream, its parent state. The last command is
//! an end mark, so that a truncated stream is always detected.
//!
//! A volume with nested subvolumes is sent as several such streams, one after the other. Each but the first is preceded
//! by a [`Frame`]. A volume without nested subvolumes is therefore a plain stream, as `btrfs send` writes and `btrfs
//! receive` reads it.

mod kind;
#[cfg(test)]
pub(super) mod sample;

use std::ffi::OsString;
use std::io::{self, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use uuid::Uuid;

pub use kind::{Attribute, Kind};

const MAGIC: &[u8; 13] = b"btrfs-stream\0";
const FRAME_MAGIC: &[u8; 13] = b"basalt-inner\0";
/// The newest supported version of the stream format, which the kernel writes only on request. Version 2 adds a command
/// for holes in files, and its data attribute has no length field and extends to the end of the command.
const MAX_VERSION: u32 = 2;
/// Maximum length of a command, assuming the largest page size.
const MAX_COMMAND_BYTES: usize = 256 << 10;
/// Length of a command without attributes, such as the end mark.
pub const COMMAND_HEADER_BYTES: usize = 10;

/// The states that the first command of a stream identifies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamHeader {
    /// The state that results from the stream.
    pub state_uuid: Uuid,
    /// The parent state of an incremental stream; `None` for a full stream.
    pub parent_uuid: Option<Uuid>,
}

/// Precedes the stream of a nested subvolume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Frame {
    /// The subvolume's path in the volume.
    pub(super) path: PathBuf,
    pub(super) read_only: bool,
}

impl Frame {
    pub(super) fn encode(&self) -> io::Result<Vec<u8>> {
        let path = self.path.as_os_str().as_bytes();
        let length = u16::try_from(path.len()).map_err(|_| malformed_error("has a subvolume path that is too long"))?;
        Ok([&FRAME_MAGIC[..], &[u8::from(self.read_only)], &length.to_le_bytes(), path].concat())
    }
}

/// A stream reader. It never reads beyond the current command.
#[derive(Debug)]
pub struct Stream<R> {
    input: R,
    version: u32,
    attributes: Vec<u8>,
}

/// A command of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Command<'a> {
    pub kind: Kind,
    version: u32,
    attributes: &'a [u8],
}

impl<R: Read> Stream<R> {
    pub fn new(input: R) -> Self {
        Stream { input, version: 1, attributes: Vec::new() }
    }

    /// Reads the beginning of the stream.
    pub fn read_header(&mut self) -> io::Result<StreamHeader> {
        let mut magic = [0; MAGIC.len()];
        self.read_exact(&mut magic)?;
        if magic != *MAGIC {
            return Err(malformed_error("is not a btrfs stream"));
        }
        let mut version = [0; 4];
        self.read_exact(&mut version)?;
        match u32::from_le_bytes(version) {
            supported_version @ 1..=MAX_VERSION => self.version = supported_version,
            other_version => {
                return Err(malformed_error(&format!(
                    "has version {other_version}, and the newest supported one is {MAX_VERSION}"
                )));
            }
        }
        let first_command = self.next_command()?;
        let state = first_command.uuid(Attribute::Uuid)?;
        match first_command.kind {
            Kind::Subvolume => Ok(StreamHeader { state_uuid: state, parent_uuid: None }),
            Kind::Snapshot => {
                Ok(StreamHeader { state_uuid: state, parent_uuid: Some(first_command.uuid(Attribute::CloneUuid)?) })
            }
            other_kind => {
                Err(malformed_error(&format!("begins with {other_kind:?} and does not say what it contains")))
            }
        }
    }

    /// Call after an end mark. Reads the frame and the first command of the next nested subvolume, if there is one.
    pub(super) fn read_nested_header(&mut self) -> io::Result<Option<(Frame, StreamHeader)>> {
        let mut magic = [0; FRAME_MAGIC.len()];
        // The read-only flag (one byte), and the length of the path (two bytes).
        let mut header = [0; 3];
        if self.input.read(&mut magic[..1])? == 0 {
            return Ok(None);
        }
        self.read_exact(&mut magic[1..])?;
        if magic != *FRAME_MAGIC {
            return Err(malformed_error("has trailing data"));
        }
        self.read_exact(&mut header)?;
        let mut path = vec![0; usize::from(u16::from_le_bytes([header[1], header[2]]))];
        self.read_exact(&mut path)?;
        let frame = Frame { path: OsString::from_vec(path).into(), read_only: header[0] != 0 };
        Ok(Some((frame, self.read_header()?)))
    }

    /// Reads the next command.
    pub fn next_command(&mut self) -> io::Result<Command<'_>> {
        let mut header = [0; COMMAND_HEADER_BYTES];
        self.read_exact(&mut header)?;
        let [len0, len1, len2, len3, kind_bytes @ .., crc0, crc1, crc2, crc3] = header;
        let length = usize::try_from(u32::from_le_bytes([len0, len1, len2, len3])).unwrap_or(usize::MAX);
        if length > MAX_COMMAND_BYTES {
            return Err(malformed_error("has a command that is too long"));
        }
        let mut attributes = std::mem::take(&mut self.attributes);
        attributes.resize(length, 0);
        self.read_exact(&mut attributes)?;
        self.attributes = attributes;
        // The checksum is computed with its own field set to zero.
        header[6..].fill(0);
        if checksum(checksum(0, &header), &self.attributes) != u32::from_le_bytes([crc0, crc1, crc2, crc3]) {
            return Err(malformed_error("is damaged"));
        }
        let number = u16::from_le_bytes(kind_bytes);
        // Command numbers in a stream start at 1, and the variants of `Kind` at 0.
        let kind = Kind::ALL.iter().find(|kind| **kind as u16 + 1 == number);
        let kind = kind.ok_or_else(|| malformed_error(&format!("has command {number}, which is not supported")))?;
        Ok(Command { kind: *kind, version: self.version, attributes: &self.attributes })
    }

    fn read_exact(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        self.input.read_exact(buffer).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof if error.get_ref().is_none() => malformed_error("ends too early"),
            _ => error,
        })
    }
}

impl<'a> Command<'a> {
    pub fn value(&self, attribute: Attribute) -> io::Result<&'a [u8]> {
        let mut rest = self.attributes;
        while let [kind_low, kind_high, tail @ ..] = rest {
            if self.version > 1 && u16::from_le_bytes([*kind_low, *kind_high]) == Attribute::Data as u16 {
                if attribute == Attribute::Data {
                    return Ok(tail);
                }
                break;
            }
            let [length_low, length_high, tail @ ..] = tail else { break };
            let length = usize::from(u16::from_le_bytes([*length_low, *length_high]));
            let Some(value) = tail.get(..length) else { break };
            if u16::from_le_bytes([*kind_low, *kind_high]) == attribute as u16 {
                return Ok(value);
            }
            rest = &tail[length..];
        }
        Err(malformed_error(&format!("has a command without {attribute:?}")))
    }

    pub(crate) fn path(&self, attribute: Attribute) -> io::Result<&'a Path> {
        Ok(Path::new(std::ffi::OsStr::from_bytes(self.value(attribute)?)))
    }

    pub fn number(&self, attribute: Attribute) -> io::Result<u64> {
        let value =
            self.value(attribute)?.try_into().map_err(|_| malformed_error("has a number of the wrong length"))?;
        Ok(u64::from_le_bytes(value))
    }

    /// Reads a number that must fit into 32 bits, such as an ID or a mode.
    pub fn number_u32(&self, attribute: Attribute) -> io::Result<u32> {
        u32::try_from(self.number(attribute)?).map_err(|_| malformed_error("has a number that is too large"))
    }

    pub fn uuid(&self, attribute: Attribute) -> io::Result<Uuid> {
        Uuid::from_slice(self.value(attribute)?).map_err(|_| malformed_error("has a name of the wrong length"))
    }

    /// Seconds and nanoseconds since 1970.
    pub fn time(&self, attribute: Attribute) -> io::Result<(i64, u32)> {
        let time = match self.value(attribute)?.split_first_chunk() {
            Some((seconds, [a, b, c, d])) => (i64::from_le_bytes(*seconds), u32::from_le_bytes([*a, *b, *c, *d])),
            Some(_) | None => return Err(malformed_error("has a timestamp of the wrong length")),
        };
        if time.1 < 1_000_000_000 { Ok(time) } else { Err(malformed_error("has an invalid timestamp")) }
    }
}

/// Encodes a command. No value may be longer than 64 KiB.
pub fn encode(kind: Kind, attributes: &[(Attribute, &[u8])]) -> Vec<u8> {
    let mut body = Vec::new();
    for (attribute, value) in attributes {
        body.extend((*attribute as u16).to_le_bytes());
        body.extend(u16::try_from(value.len()).unwrap_or(u16::MAX).to_le_bytes());
        body.extend(*value);
    }
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX).to_le_bytes();
    let header = [&length[..], &(kind as u16 + 1).to_le_bytes()].concat();
    let crc = checksum(checksum(checksum(0, &header), &[0; 4]), &body);
    [&header[..], &crc.to_le_bytes(), &body].concat()
}

/// Adds `bytes` to the checksum `crc`, whose initial value is 0. The checksum is CRC-32C without its usual inversions.
fn checksum(crc: u32, bytes: &[u8]) -> u32 {
    !crc32c::crc32c_append(!crc, bytes)
}

/// Returns the error for a malformed stream, as opposed to a system error.
pub fn malformed_error(problem: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the stream {problem}"))
}

#[cfg(test)]
mod tests {
    use super::sample::{PARENT_UUID, STATE_UUID, stream};
    use super::*;

    fn changes() -> Vec<u8> {
        let times: [(Attribute, &[u8]); 2] = [(Attribute::Path, b"a/b"), (Attribute::Modified, &[1; 12])];
        let is_incremental = true;
        stream(is_incremental, &[(Kind::Times, &times)])
    }

    #[test]
    fn commands() {
        let frame = Frame { path: "rootfs/home".into(), read_only: true };
        let bytes = [changes(), frame.encode().unwrap(), changes()].concat();
        let mut stream = Stream::new(bytes.as_slice());
        let head = StreamHeader { state_uuid: STATE_UUID, parent_uuid: Some(PARENT_UUID) };
        assert_eq!(stream.read_header().unwrap(), head);
        let times = stream.next_command().unwrap();
        assert_eq!((times.kind, times.path(Attribute::Path).unwrap()), (Kind::Times, Path::new("a/b")));
        assert_eq!(times.time(Attribute::Modified).unwrap(), (0x0101_0101_0101_0101, 0x0101_0101));
        assert!(times.number(Attribute::Path).is_err() && times.value(Attribute::Data).is_err());
        assert_eq!(stream.next_command().unwrap().kind, Kind::End);
        assert_eq!(stream.read_nested_header().unwrap(), Some((frame, head)));
        while stream.next_command().unwrap().kind != Kind::End {}
        assert_eq!(stream.read_nested_header().unwrap(), None);
    }

    #[test]
    fn damage_is_noticed_anywhere() {
        let whole = changes();
        let run = |bytes: &[u8]| -> io::Result<()> {
            let mut stream = Stream::new(bytes);
            stream.read_header()?;
            while stream.next_command()?.kind != Kind::End {}
            Ok(())
        };
        run(&whole).unwrap();
        for at in 0..whole.len() {
            assert_eq!(run(&whole[..at]).unwrap_err().kind(), io::ErrorKind::InvalidData, "cut at {at}");
            let mut altered = whole.clone();
            altered[at] ^= 4;
            assert_eq!(run(&altered).unwrap_err().kind(), io::ErrorKind::InvalidData, "altered at {at}");
        }
    }
}
