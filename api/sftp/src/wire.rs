//! Wire format of SFTP version 3 (draft-ietf-secsh-filexfer-02): parses and writes packets.
//!
//! Decoding never panics: any input results in a request, a response or [`Malformed`], and takes no more memory than
//! the packet holds.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use basalt_port::files::{FileAttributes, FileKind, SetAttributes};

/// Largest accepted packet, in bytes. Clients send at most 256 KiB of data in one.
pub(super) const MAX_PACKET_BYTES: usize = 257 * 1024;
/// Maximum number of data bytes in one response or write.
pub(super) const MAX_DATA_BYTES: usize = 256 * 1024;
pub(super) const VERSION: u32 = 3;

const ATTR_SIZE: u32 = 1;
const ATTR_UIDGID: u32 = 2;
const ATTR_PERMISSIONS: u32 = 4;
const ATTR_TIMES: u32 = 8;
const ATTR_EXTENDED: u32 = 0x8000_0000;

pub(super) const POSIX_RENAME: &[u8] = b"posix-rename@openssh.com";
pub(super) const HARD_LINK: &[u8] = b"hardlink@openssh.com";
pub(super) const FSYNC: &[u8] = b"fsync@openssh.com";
const LIMITS: &[u8] = b"limits@openssh.com";

// Packet types, under the names that they have in the draft.
const SSH_FXP_INIT: u8 = 1;
const SSH_FXP_VERSION: u8 = 2;
const SSH_FXP_STATUS: u8 = 101;
const SSH_FXP_HANDLE: u8 = 102;
const SSH_FXP_DATA: u8 = 103;
const SSH_FXP_NAME: u8 = 104;
const SSH_FXP_ATTRS: u8 = 105;
const SSH_FXP_EXTENDED_REPLY: u8 = 201;

/// Status codes of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StatusCode {
    Ok = 0,
    Eof = 1,
    NoSuchFile = 2,
    PermissionDenied = 3,
    Failure = 4,
    BadMessage = 5,
    Unsupported = 8,
}

/// The packet violates the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed packet")]
pub(super) struct Malformed;

/// Request from a client.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Request<'a> {
    Open {
        path: &'a Path,
        flags: u32,
        changes: SetAttributes,
    },
    Close {
        handle: u32,
    },
    Read {
        handle: u32,
        offset: u64,
        length: u32,
    },
    Write {
        handle: u32,
        offset: u64,
        data: &'a [u8],
    },
    Stat {
        path: &'a Path,
        follow_links: bool,
    },
    HandleStat {
        handle: u32,
    },
    SetStat {
        path: &'a Path,
        changes: SetAttributes,
    },
    HandleSetStat {
        handle: u32,
        changes: SetAttributes,
    },
    OpenDir {
        path: &'a Path,
    },
    ReadDir {
        handle: u32,
    },
    Remove {
        path: &'a Path,
    },
    Mkdir {
        path: &'a Path,
        changes: SetAttributes,
    },
    Rmdir {
        path: &'a Path,
    },
    RealPath {
        path: &'a Path,
    },
    Rename {
        from: &'a Path,
        to: &'a Path,
        replace_existing: bool,
    },
    ReadLink {
        path: &'a Path,
    },
    /// In the packet, the link's target comes first, as in OpenSSH. The SFTP draft specifies the reverse order, which
    /// no implementation follows.
    Symlink {
        target: &'a Path,
        path: &'a Path,
    },
    HardLink {
        existing: &'a Path,
        path: &'a Path,
    },
    Sync {
        handle: u32,
    },
    Limits,
    Unknown,
}

/// Parses the version in a client's first packet.
pub(super) fn parse_init(packet: &[u8]) -> Result<u32, Malformed> {
    let mut fields = PacketReader(packet);
    match fields.byte()? {
        SSH_FXP_INIT => fields.u32(),
        _ => Err(Malformed),
    }
}

/// Parses a request and its id. A malformed request may still have an id, which the error response needs.
pub(super) fn decode(packet: &[u8]) -> (Option<u32>, Result<Request<'_>, Malformed>) {
    let mut fields = PacketReader(packet);
    match (fields.byte(), fields.u32()) {
        (Ok(kind), Ok(id)) => (Some(id), parse_request(kind, &mut fields)),
        (Err(_), _) | (_, Err(_)) => (None, Err(Malformed)),
    }
}

/// Parses the fields of a request. `kind` is the packet type, an `SSH_FXP_*` number of the draft.
fn parse_request<'a>(kind: u8, fields: &mut PacketReader<'a>) -> Result<Request<'a>, Malformed> {
    Ok(match kind {
        3 => Request::Open { path: fields.path()?, flags: fields.u32()?, changes: fields.attributes()? },
        4 => Request::Close { handle: fields.handle()? },
        5 => Request::Read { handle: fields.handle()?, offset: fields.u64()?, length: fields.u32()? },
        6 => Request::Write { handle: fields.handle()?, offset: fields.u64()?, data: fields.string()? },
        7 => Request::Stat { path: fields.path()?, follow_links: false },
        8 => Request::HandleStat { handle: fields.handle()? },
        9 => Request::SetStat { path: fields.path()?, changes: fields.attributes()? },
        10 => Request::HandleSetStat { handle: fields.handle()?, changes: fields.attributes()? },
        11 => Request::OpenDir { path: fields.path()? },
        12 => Request::ReadDir { handle: fields.handle()? },
        13 => Request::Remove { path: fields.path()? },
        14 => Request::Mkdir { path: fields.path()?, changes: fields.attributes()? },
        15 => Request::Rmdir { path: fields.path()? },
        16 => Request::RealPath { path: fields.path()? },
        17 => Request::Stat { path: fields.path()?, follow_links: true },
        18 => Request::Rename { from: fields.path()?, to: fields.path()?, replace_existing: false },
        19 => Request::ReadLink { path: fields.path()? },
        20 => Request::Symlink { target: fields.path()?, path: fields.path()? },
        200 => parse_extended(fields)?,
        _ => Request::Unknown,
    })
}

fn parse_extended<'a>(fields: &mut PacketReader<'a>) -> Result<Request<'a>, Malformed> {
    Ok(match fields.string()? {
        POSIX_RENAME => Request::Rename { from: fields.path()?, to: fields.path()?, replace_existing: true },
        HARD_LINK => Request::HardLink { existing: fields.path()?, path: fields.path()? },
        FSYNC => Request::Sync { handle: fields.handle()? },
        LIMITS => Request::Limits,
        _ => Request::Unknown,
    })
}

/// Unread rest of a packet.
pub(super) struct PacketReader<'a>(pub(super) &'a [u8]);

impl<'a> PacketReader<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], Malformed> {
        let (bytes, rest) = self.0.split_at_checked(count).ok_or(Malformed)?;
        self.0 = rest;
        Ok(bytes)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        self.take(N)?.try_into().map_err(|_| Malformed)
    }

    pub(super) fn byte(&mut self) -> Result<u8, Malformed> {
        self.array::<1>().map(|[byte]| byte)
    }

    pub(super) fn u32(&mut self) -> Result<u32, Malformed> {
        self.array().map(u32::from_be_bytes)
    }

    fn u64(&mut self) -> Result<u64, Malformed> {
        self.array().map(u64::from_be_bytes)
    }

    pub(super) fn string(&mut self) -> Result<&'a [u8], Malformed> {
        let length = self.u32()?;
        self.take(usize::try_from(length).map_err(|_| Malformed)?)
    }

    pub(super) fn path(&mut self) -> Result<&'a Path, Malformed> {
        self.string().map(|bytes| Path::new(OsStr::from_bytes(bytes)))
    }

    /// Parses a handle. This server issues handles of four bytes; any other length yields 0, which is never a valid
    /// handle.
    fn handle(&mut self) -> Result<u32, Malformed> {
        Ok(self.string()?.try_into().map_or(0, u32::from_be_bytes))
    }

    fn attributes(&mut self) -> Result<SetAttributes, Malformed> {
        let flags = self.u32()?;
        let mut changes = SetAttributes::default();
        if flags & ATTR_SIZE != 0 {
            changes.size = Some(self.u64()?);
        }
        if flags & ATTR_UIDGID != 0 {
            changes.uid = Some(self.u32()?);
            changes.gid = Some(self.u32()?);
        }
        if flags & ATTR_PERMISSIONS != 0 {
            changes.mode = Some(self.u32()? & 0o7777);
        }
        if flags & ATTR_TIMES != 0 {
            changes.access_and_modify_times = Some((self.u32()?.into(), self.u32()?.into()));
        }
        if flags & ATTR_EXTENDED != 0 {
            for _ in 0..self.u32()? {
                let _name = self.string()?;
                let _value = self.string()?;
            }
        }
        Ok(changes)
    }
}

/// Buffer of outgoing packets. The methods from `version` to `limits` each append one response of the server.
#[derive(Debug, Default)]
pub(super) struct PacketWriter(Vec<u8>);

impl PacketWriter {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    pub(super) fn version(&mut self) {
        self.packet(SSH_FXP_VERSION, |writer| {
            writer.u32(VERSION);
            for (name, version) in [(POSIX_RENAME, "1"), (HARD_LINK, "1"), (FSYNC, "1"), (LIMITS, "1")] {
                writer.string(name);
                writer.string(version.as_bytes());
            }
        });
    }

    pub(super) fn status(&mut self, id: u32, code: StatusCode, text: &str) {
        self.packet(SSH_FXP_STATUS, |writer| {
            writer.u32(id);
            writer.u32(code as u32);
            writer.string(text.as_bytes());
            writer.string(b"en");
        });
    }

    pub(super) fn handle(&mut self, id: u32, handle: u32) {
        self.packet(SSH_FXP_HANDLE, |writer| {
            writer.u32(id);
            writer.string(&handle.to_be_bytes());
        });
    }

    pub(super) fn data(&mut self, id: u32, data: &[u8]) {
        self.packet(SSH_FXP_DATA, |writer| {
            writer.u32(id);
            writer.string(data);
        });
    }

    /// Writes names with their `ls -l` lines and attributes.
    pub(super) fn names(&mut self, id: u32, names: &[(&OsStr, String, Option<&FileAttributes>)]) {
        self.packet(SSH_FXP_NAME, |writer| {
            writer.u32(id);
            writer.u32(u32::try_from(names.len()).unwrap_or(u32::MAX));
            for (name, ls_line, attributes) in names {
                writer.string(name.as_bytes());
                writer.string(ls_line.as_bytes());
                match attributes {
                    Some(attributes) => writer.file_attributes(attributes),
                    // A flags field of 0 means that no attributes follow.
                    None => writer.u32(0),
                }
            }
        });
    }

    pub(super) fn attributes(&mut self, id: u32, attributes: &FileAttributes) {
        self.packet(SSH_FXP_ATTRS, |writer| {
            writer.u32(id);
            writer.file_attributes(attributes);
        });
    }

    /// Writes the response to `limits@openssh.com`: the maximum sizes of a packet, a read and a write, and the maximum
    /// number of open handles.
    pub(super) fn limits(&mut self, id: u32, max_handles: usize) {
        self.packet(SSH_FXP_EXTENDED_REPLY, |writer| {
            writer.u32(id);
            for limit in [MAX_PACKET_BYTES, MAX_DATA_BYTES, MAX_DATA_BYTES, max_handles] {
                writer.u64(limit as u64);
            }
        });
    }

    /// Writes a packet, and fills in its length at the end.
    pub(super) fn packet(&mut self, kind: u8, write_fields: impl FnOnce(&mut Self)) {
        let start = self.0.len();
        self.u32(0);
        self.0.push(kind);
        write_fields(self);
        let length = u32::try_from(self.0.len() - start - 4).unwrap_or(u32::MAX);
        self.0[start..start + 4].copy_from_slice(&length.to_be_bytes());
    }

    pub(super) fn u32(&mut self, value: u32) {
        self.0.extend_from_slice(&value.to_be_bytes());
    }

    pub(super) fn u64(&mut self, value: u64) {
        self.0.extend_from_slice(&value.to_be_bytes());
    }

    pub(super) fn string(&mut self, bytes: &[u8]) {
        self.u32(u32::try_from(bytes.len()).unwrap_or(u32::MAX));
        self.0.extend_from_slice(bytes);
    }

    /// Writes the attributes to change. The protocol sets owner and group only together.
    pub(super) fn changed_attributes(&mut self, changes: &SetAttributes) {
        let uid_and_gid = changes.uid.zip(changes.gid);
        let flags = [
            (changes.size.is_some(), ATTR_SIZE),
            (uid_and_gid.is_some(), ATTR_UIDGID),
            (changes.mode.is_some(), ATTR_PERMISSIONS),
        ];
        let flags = flags.into_iter().chain([(changes.access_and_modify_times.is_some(), ATTR_TIMES)]);
        self.u32(flags.filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).sum());
        changes.size.into_iter().for_each(|size| self.u64(size));
        uid_and_gid.into_iter().flat_map(<[u32; 2]>::from).for_each(|id| self.u32(id));
        changes.mode.into_iter().for_each(|mode| self.u32(mode));
        let to_wire_time = |time: i64| u32::try_from(time.max(0)).unwrap_or(u32::MAX);
        changes
            .access_and_modify_times
            .into_iter()
            .flat_map(<[i64; 2]>::from)
            .for_each(|time| self.u32(to_wire_time(time)));
    }

    fn file_attributes(&mut self, attributes: &FileAttributes) {
        self.u32(ATTR_SIZE | ATTR_UIDGID | ATTR_PERMISSIONS | ATTR_TIMES);
        self.u64(attributes.size);
        self.u32(attributes.uid);
        self.u32(attributes.gid);
        self.u32(type_bits(attributes.kind) | attributes.mode);
        // The protocol has 32-bit times, and requires an access time too.
        let modified_secs = u32::try_from(attributes.modified_at_secs.max(0)).unwrap_or(u32::MAX);
        self.u32(modified_secs);
        self.u32(modified_secs);
    }
}

/// Parses the attributes of a file from a server, which may omit attributes that it does not know.
pub(super) fn parse_file_attributes(fields: &mut PacketReader<'_>) -> Result<FileAttributes, Malformed> {
    let mut lookahead = PacketReader(fields.0);
    let flags = lookahead.u32()?;
    // Read the mode ahead, because it also contains the file type, which `attributes` drops. The mode follows the
    // optional size (8 bytes), and the optional uid and gid (8 bytes together).
    lookahead.take(if flags & ATTR_SIZE != 0 { 8 } else { 0 } + if flags & ATTR_UIDGID != 0 { 8 } else { 0 })?;
    let mode = if flags & ATTR_PERMISSIONS != 0 { lookahead.u32()? } else { 0 };
    let attributes = fields.attributes()?;
    Ok(FileAttributes {
        kind: KINDS.into_iter().find(|kind| type_bits(*kind) == mode & FILE_TYPE_MASK).unwrap_or(FileKind::File),
        mode: mode & 0o7777,
        uid: attributes.uid.unwrap_or(0),
        gid: attributes.gid.unwrap_or(0),
        size: attributes.size.unwrap_or(0),
        link_count: 1,
        modified_at_secs: attributes.access_and_modify_times.map_or(0, |(_, modified)| modified),
    })
}

const FILE_TYPE_MASK: u32 = 0o170_000;
const KINDS: [FileKind; 7] = [
    FileKind::File,
    FileKind::Dir,
    FileKind::Symlink,
    FileKind::Fifo,
    FileKind::Socket,
    FileKind::CharDevice,
    FileKind::BlockDevice,
];

fn type_bits(kind: FileKind) -> u32 {
    match kind {
        FileKind::Fifo => 0o010_000,
        FileKind::CharDevice => 0o020_000,
        FileKind::Dir => 0o040_000,
        FileKind::BlockDevice => 0o060_000,
        FileKind::File => 0o100_000,
        FileKind::Symlink => 0o120_000,
        FileKind::Socket => 0o140_000,
    }
}

/// Formats a directory entry like `ls -l`. Some clients show only this text, and ignore the attributes.
pub(super) fn long_name(name: &OsStr, attributes: &FileAttributes) -> String {
    let kind = match attributes.kind {
        FileKind::Fifo => 'p',
        FileKind::CharDevice => 'c',
        FileKind::Dir => 'd',
        FileKind::BlockDevice => 'b',
        FileKind::File => '-',
        FileKind::Symlink => 'l',
        FileKind::Socket => 's',
    };
    let permission_char = |n: usize| if attributes.mode & (0o400 >> n) != 0 { ['r', 'w', 'x'][n % 3] } else { '-' };
    let mode: String = (0..9).map(permission_char).collect();
    let modified_at = time::OffsetDateTime::from_unix_timestamp(attributes.modified_at_secs)
        .unwrap_or(time::OffsetDateTime::UNIX_EPOCH);
    let month = &modified_at.month().to_string()[..3];
    let links = attributes.link_count;
    let uid = attributes.uid;
    let gid = attributes.gid;
    let size = attributes.size;
    let name = name.to_string_lossy();
    format!(
        "{kind}{mode} {links:>4} {uid:<8} {gid:<8} {size:>8} {month} {:>2}  {} {name}",
        modified_at.day(),
        modified_at.year()
    )
}
