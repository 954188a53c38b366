//! A read-only 9P2000.L server for one directory. A fid (the client's handle of a file) is stored only as a path, so it
//! stays valid after a migration.

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

use nix::libc::{EBADF, EINVAL, EIO, EMFILE, ENOENT, ENOTDIR, EOPNOTSUPP, EROFS, O_ACCMODE, O_TRUNC};

use crate::device::virtio::little_endian_number;

/// Message types of requests. The type of a response is that of its request plus one.
const ERROR: u8 = 6;
const STATFS: u8 = 8;
const OPEN: u8 = 12;
const READLINK: u8 = 22;
const GETATTR: u8 = 24;
const XATTRWALK: u8 = 30;
const READDIR: u8 = 40;
const VERSION: u8 = 100;
const ATTACH: u8 = 104;
const FLUSH: u8 = 108;
const WALK: u8 = 110;
const READ: u8 = 116;
const CLUNK: u8 = 120;

const DIALECT: &str = "9P2000.L";
/// The largest message in bytes.
const MAX_MESSAGE_BYTES: u64 = 128 << 10;
const MAX_FIDS: usize = 4096;
/// The mask in a `GETATTR` response that marks the attributes of stat(2) as valid (`P9_GETATTR_BASIC`).
const BASIC_ATTRIBUTES: u64 = 0x7ff;

fn os_error(code: i32) -> io::Error {
    io::Error::from_raw_os_error(code)
}

/// The unparsed fields of a request.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn take_bytes(&mut self, count: usize) -> io::Result<&'a [u8]> {
        self.0.split_off(..count).ok_or_else(|| os_error(EINVAL))
    }

    fn take_number(&mut self, size: usize) -> io::Result<u64> {
        self.take_bytes(size).map(little_endian_number)
    }

    fn take_string(&mut self) -> io::Result<&'a str> {
        let length = self.take_number(2)?;
        str::from_utf8(self.take_bytes(length as usize)?).map_err(|_| os_error(ENOENT))
    }
}

/// Encodes little-endian numbers, each given with its size in bytes.
fn encode_numbers(fields: &[(u64, usize)]) -> Vec<u8> {
    fields.iter().flat_map(|(value, size)| value.to_le_bytes().into_iter().take(*size)).collect()
}

/// Encodes bytes with a length prefix of `size` bytes.
fn encode_with_length(size: usize, bytes: &[u8]) -> Vec<u8> {
    [&encode_numbers(&[(bytes.len() as u64, size)]), bytes].concat()
}

/// Encodes a qid, the 9P identifier of a file: its type (0x80 for a directory, 2 for a symbolic link, otherwise 0), a
/// version that is always 0, and a file number, which is a hash (FNV-1a) of the path.
fn encode_qid(path: &[String], metadata: &Metadata) -> Vec<u8> {
    let hash_byte = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    let file_type = if metadata.is_dir() { 0x80 } else { u64::from(metadata.is_symlink()) << 1 };
    encode_numbers(&[(file_type, 1), (0, 4), (path.join("/").bytes().fold(0xcbf2_9ce4_8422_2325, hash_byte) >> 1, 8)])
}

pub(super) struct Server {
    root: PathBuf,
    /// The path components of each fid. All but the last are directories, never links.
    pub(super) fids: BTreeMap<u32, Vec<String>>,
}

impl Server {
    pub(super) fn new(root: PathBuf) -> Self {
        Server { root, fids: BTreeMap::new() }
    }

    /// Returns the type and the fields of the answer to a request.
    pub(super) fn respond(&mut self, message_type: u8, fields: &[u8]) -> (u8, Vec<u8>) {
        match self.execute(message_type, &mut Fields(fields)) {
            Ok(fields) => (message_type + 1, fields),
            Err(error) => (ERROR + 1, error.raw_os_error().unwrap_or(EIO).to_le_bytes().to_vec()),
        }
    }

    fn host_path(&self, path: &[String]) -> PathBuf {
        path.iter().fold(self.root.clone(), |directory, name| directory.join(name))
    }

    fn stat(&self, path: &[String]) -> io::Result<Metadata> {
        self.host_path(path).symlink_metadata()
    }

    /// Reads a fid from the request. Returns its path and metadata.
    fn resolve_fid(&self, fields: &mut Fields<'_>) -> io::Result<(Vec<String>, Metadata)> {
        let path = self.fids.get(&(fields.take_number(4)? as u32)).ok_or_else(|| os_error(EBADF))?;
        Ok((path.clone(), self.stat(path)?))
    }

    fn insert_fid(&mut self, fid: u64, path: Vec<String>) -> io::Result<()> {
        if self.fids.len() >= MAX_FIDS {
            return Err(os_error(EMFILE));
        }
        self.fids.insert(fid as u32, path);
        Ok(())
    }

    fn execute(&mut self, message_type: u8, fields: &mut Fields<'_>) -> io::Result<Vec<u8>> {
        Ok(match message_type {
            // Contrary to the specification, existing fids are kept. Each mount begins with this request, and must not
            // invalidate the fids of earlier mounts.
            VERSION => {
                let size = fields.take_number(4)?.min(MAX_MESSAGE_BYTES);
                let dialect = if fields.take_string()? == DIALECT { DIALECT } else { "unknown" };
                [encode_numbers(&[(size, 4)]), encode_with_length(2, dialect.as_bytes())].concat()
            }
            ATTACH => self
                .insert_fid(fields.take_number(4)?, Vec::new())
                .and_then(|()| Ok(encode_qid(&[], &self.stat(&[])?)))?,
            WALK => self.walk(fields)?,
            OPEN => {
                let (path, metadata) = self.resolve_fid(fields)?;
                if fields.take_number(4)? as i32 & (O_ACCMODE | O_TRUNC) != 0 {
                    return Err(os_error(EROFS));
                }
                // The qid is followed by the I/O unit, which is left unspecified (0).
                [encode_qid(&path, &metadata), vec![0; 4]].concat()
            }
            READ => self.read(fields)?,
            READDIR => self.list(fields)?,
            READLINK => {
                encode_with_length(2, self.host_path(&self.resolve_fid(fields)?.0).read_link()?.as_os_str().as_bytes())
            }
            GETATTR => {
                let (path, metadata) = self.resolve_fid(fields)?;
                // All files appear to belong to root.
                let mode_and_owner = encode_numbers(&[(metadata.mode().into(), 4), (0, 4), (0, 4)]);
                let time = metadata.mtime().cast_unsigned();
                // Link count, device number, size, block size, blocks, then seconds and nanoseconds of atime, mtime,
                // ctime and btime, and the generation and data version.
                let other_attributes =
                    [1, 0, metadata.len(), 4096, metadata.blocks(), time, 0, time, 0, time, 0, 0, 0, 0, 0];
                [
                    encode_numbers(&[(BASIC_ATTRIBUTES, 8)]),
                    encode_qid(&path, &metadata),
                    mode_and_owner,
                    encode_numbers(&other_attributes.map(|value| (value, 8))),
                ]
                .concat()
            }
            STATFS => {
                // The file system type (`V9FS_MAGIC`), the block size, zeros for the counts and the id, and the longest
                // name.
                [encode_numbers(&[(0x0102_1997, 4), (4096, 4)]), vec![0; 48], encode_numbers(&[(255, 4)])].concat()
            }
            CLUNK => {
                self.fids.remove(&(fields.take_number(4)? as u32)).map(|_| Vec::new()).ok_or_else(|| os_error(EBADF))?
            }
            // Each request is answered at once, so there is never a pending request to cancel.
            FLUSH => Vec::new(),
            XATTRWALK => return Err(os_error(EOPNOTSUPP)),
            _ => return Err(os_error(EROFS)),
        })
    }

    fn walk(&mut self, fields: &mut Fields<'_>) -> io::Result<Vec<u8>> {
        let (mut path, mut metadata) = self.resolve_fid(fields)?;
        let new_fid = fields.take_number(4)?;
        let count = fields.take_number(2)?;
        let mut response = encode_numbers(&[(count, 2)]);
        for _ in 0..count {
            match fields.take_string()? {
                _ if !metadata.is_dir() => return Err(os_error(ENOTDIR)),
                "." => {}
                ".." => drop(path.pop()),
                name if name.is_empty() || name.contains('/') => return Err(os_error(ENOENT)),
                name => path.push(name.to_owned()),
            }
            metadata = self.stat(&path)?;
            response.extend(encode_qid(&path, &metadata));
        }
        self.insert_fid(new_fid, path).map(|()| response)
    }

    fn read(&self, fields: &mut Fields<'_>) -> io::Result<Vec<u8>> {
        let (path, metadata) = self.resolve_fid(fields)?;
        let offset = fields.take_number(8)?;
        let max_bytes = fields.take_number(4)?;
        if !metadata.is_file() {
            return Err(os_error(EINVAL));
        }
        let mut bytes = vec![0; max_bytes.min(MAX_MESSAGE_BYTES) as usize];
        let count = File::open(self.host_path(&path))?.read_at(&mut bytes, offset)?;
        Ok(encode_with_length(4, &bytes[..count]))
    }

    fn list(&self, fields: &mut Fields<'_>) -> io::Result<Vec<u8>> {
        let (path, metadata) = self.resolve_fid(fields)?;
        let start_offset = fields.take_number(8)?;
        let max_bytes = fields.take_number(4)?;
        if !metadata.is_dir() {
            return Err(os_error(ENOTDIR));
        }
        let entries = self.host_path(&path).read_dir()?.flatten();
        let mut names: Vec<String> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        names.sort();
        let mut encoded_entries = Vec::new();
        for (next_offset, name) in (1..).zip(names).skip(start_offset as usize) {
            let entry_path = [&path[..], std::slice::from_ref(&name)].concat();
            let Ok(metadata) = self.stat(&entry_path) else { continue };
            // The type of a directory entry (`d_type`) equals the file type bits of the mode, which start at bit 12.
            let offset_and_type = encode_numbers(&[(next_offset, 8), (u64::from(metadata.mode()) >> 12, 1)]);
            let entry =
                [encode_qid(&entry_path, &metadata), offset_and_type, encode_with_length(2, name.as_bytes())].concat();
            if (encoded_entries.len() + entry.len()) as u64 > max_bytes.min(MAX_MESSAGE_BYTES) {
                break;
            }
            encoded_entries.extend(entry);
        }
        Ok(encode_with_length(4, &encoded_entries))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_reads_its_directory_and_nothing_else() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("share");
        std::fs::create_dir(&root).unwrap();
        std::fs::write(root.join("agent"), "program").unwrap();
        std::fs::write(directory.path().join("secret"), "secret").unwrap();
        std::os::unix::fs::symlink(directory.path(), root.join("out")).unwrap();
        let mut server = Server::new(root);
        assert_eq!(server.respond(ATTACH, &[0; 4]).0, ATTACH + 1);
        let mut read = |names: &[&str]| {
            let walk = encode_numbers(&[(0, 4), (1, 4), (names.len() as u64, 2)]);
            let names = names.iter().flat_map(|name| encode_with_length(2, name.as_bytes()));
            let walked = server.respond(WALK, &walk.into_iter().chain(names).collect::<Vec<_>>());
            let (kind, answer) = if walked.0 == WALK + 1 {
                server.respond(READ, &encode_numbers(&[(1, 4), (3, 8), (99, 4)]))
            } else {
                walked
            };
            if kind == READ + 1 { Ok(answer[4..].to_vec()) } else { Err(little_endian_number(&answer) as i32) }
        };
        assert_eq!(read(&["..", "agent"]), Ok(b"gram".to_vec()));
        assert_eq!(read(&["..", "secret"]), Err(ENOENT));
        assert_eq!(read(&["../secret"]), Err(ENOENT));
        assert_eq!(read(&["out", "secret"]), Err(ENOTDIR));
        assert_eq!(read(&["out"]), Err(EINVAL));
        assert_eq!(
            server.respond(OPEN, &encode_numbers(&[(0, 4), (1, 4)])),
            (ERROR + 1, encode_numbers(&[(EROFS as u64, 4)]))
        );
        let listed = server.respond(READDIR, &encode_numbers(&[(0, 4), (1, 8), (999, 4)])).1;
        assert!(listed.ends_with(b"\x03\0out") && listed.len() == 4 + 24 + 3, "{listed:?}");
    }
}
