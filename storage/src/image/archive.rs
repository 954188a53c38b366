//! Writes a tar stream: ustar headers, and pax records for everything that does not fit into them (long names, large
//! numbers, fractions of seconds, extended attributes, holes in GNU's sparse format 1.0). [`super::tarball`], GNU tar
//! and Go's reader can read it.

use std::io::{self, Write};

use tar::Header;

use crate::confined::acl;

const BLOCK_BYTES: usize = 512;
const NAME_FIELD_BYTES: usize = 100;
/// Largest values that fit into the octal fields of a header.
const MAX_ID: u32 = 0o7_777_777;
const MAX_SIZE: u64 = 0o77_777_777_777;

/// Type of an archive entry. The values are the type flags of the tar format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    File = b'0' as isize,
    HardLink = b'1' as isize,
    Symlink = b'2' as isize,
    CharDevice = b'3' as isize,
    BlockDevice = b'4' as isize,
    Dir = b'5' as isize,
    Fifo = b'6' as isize,
}

/// The metadata of one archive entry.
#[derive(Debug, Clone)]
pub struct Entry {
    pub path: Vec<u8>,
    pub kind: Kind,
    /// Target of a link.
    pub link_target: Vec<u8>,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Modification time: seconds since the Unix epoch, and nanoseconds.
    pub modified: (i64, u32),
    /// Number of a device node.
    pub device: u64,
    /// Extended attributes: name and value.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Entry {
    /// Creates an entry that is owned by root, with mode 0644.
    pub fn new(path: Vec<u8>, kind: Kind) -> Self {
        let link_target = Vec::new();
        let xattrs = Vec::new();
        Entry { path, kind, link_target, mode: 0o644, uid: 0, gid: 0, modified: (0, 0), device: 0, xattrs }
    }
}

/// The data extents of a file (`data_extents`, as start and end offsets) and the file's length in bytes. Extents must be
/// aligned to 512 bytes, except at the end of the file, because GNU tar expects each extent to begin a block.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Layout {
    pub(crate) data_extents: Vec<(u64, u64)>,
    pub(crate) size: u64,
}

impl Layout {
    fn stored_bytes(&self) -> u64 {
        self.data_extents.iter().map(|(start, end)| end - start).sum()
    }

    fn has_holes(&self) -> bool {
        self.stored_bytes() != self.size
    }

    /// The sparse map that precedes the data, padded to whole blocks. GNU tar ends a file at its last extent, so a
    /// trailing hole must be followed by an empty extent.
    fn sparse_map(&self) -> Vec<u8> {
        let end = self.data_extents.last().map_or(0, |(_, end)| *end);
        let end_marker = (end < self.size).then_some((self.size, self.size));
        let all_extents: Vec<_> = self.data_extents.iter().copied().chain(end_marker).collect();
        let mut map = format!("{}\n", all_extents.len());
        for (start, end) in all_extents {
            map.push_str(&format!("{start}\n{}\n", end - start));
        }
        let mut map = map.into_bytes();
        map.resize(map.len().next_multiple_of(BLOCK_BYTES), 0);
        map
    }
}

/// A tar stream.
#[derive(Debug)]
pub struct Archive<W> {
    out: W,
}

impl<W: Write> Archive<W> {
    pub fn new(out: W) -> Self {
        Archive { out }
    }

    /// Writes an entry without data.
    pub fn append_empty(&mut self, entry: &Entry) -> io::Result<()> {
        self.write_headers(entry, Vec::new(), &entry.path, 0)
    }

    /// Writes a regular file. `write_data` must output the data of all extents in `layout`, in order.
    pub fn append_file(
        &mut self,
        entry: &Entry,
        layout: &Layout,
        write_data: &mut dyn FnMut(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        let stored_bytes = layout.stored_bytes();
        if layout.has_holes() {
            let map = layout.sparse_map();
            let records = [
                ("GNU.sparse.major", b"1".to_vec()),
                ("GNU.sparse.minor", b"0".to_vec()),
                ("GNU.sparse.name", entry.path.clone()),
                ("GNU.sparse.realsize", layout.size.to_string().into_bytes()),
            ];
            let records = records.into_iter().map(|(key, value)| (key.as_bytes().to_vec(), value)).collect();
            self.write_headers(entry, records, b"GNUSparseFile.0/file", map.len() as u64 + stored_bytes)?;
            self.out.write_all(&map)?;
        } else {
            self.write_headers(entry, Vec::new(), &entry.path, stored_bytes)?
        }
        write_data(&mut self.out)?;
        self.pad(stored_bytes)
    }

    /// Writes the end-of-archive marker.
    pub fn finish(mut self) -> io::Result<W> {
        self.out.write_all(&[0; 2 * BLOCK_BYTES])?;
        Ok(self.out)
    }

    /// Writes the pax header, if one is needed, and the ustar header. `records` holds extra pax records as key and
    /// value.
    fn write_headers(
        &mut self,
        entry: &Entry,
        mut records: Vec<(Vec<u8>, Vec<u8>)>,
        path: &[u8],
        size: u64,
    ) -> io::Result<()> {
        let mut add_record = |key: &str, value: Vec<u8>| records.push((key.as_bytes().to_vec(), value));
        if path.len() > NAME_FIELD_BYTES {
            add_record("path", path.to_vec());
        }
        if entry.link_target.len() > NAME_FIELD_BYTES {
            add_record("linkpath", entry.link_target.clone());
        }
        for (key, id) in [("uid", entry.uid), ("gid", entry.gid)] {
            if id > MAX_ID {
                add_record(key, id.to_string().into_bytes());
            }
        }
        if size > MAX_SIZE {
            add_record("size", size.to_string().into_bytes());
        }
        match entry.modified {
            (seconds, 0) if u64::try_from(seconds).is_ok_and(|seconds| seconds <= MAX_SIZE) => {}
            // `nanos` is always added to `seconds`, but the sign of a pax time also applies to its fraction: -2 seconds
            // plus 0.25 seconds is written as `-1.75`.
            (seconds @ ..0, nanos @ 1..) => add_record(
                "mtime",
                format!("-{}.{:09}", -(seconds + 1), 1_000_000_000_u32.saturating_sub(nanos)).into_bytes(),
            ),
            (seconds, nanos) => add_record("mtime", format!("{seconds}.{nanos:09}").into_bytes()),
        }
        for (name, value) in &entry.xattrs {
            records.push(([b"SCHILY.xattr.", escape_xattr_name(name).as_slice()].concat(), value.clone()));
            records.extend(acl::pax_record(name, value));
        }
        if !records.is_empty() {
            let body: Vec<u8> = records.iter().flat_map(|(key, value)| pax_record(key, value)).collect();
            let extension = Entry::new(b"PaxHeaders.0/member".to_vec(), Kind::File);
            self.out.write_all(ustar_header(&extension, &extension.path, b'x', body.len() as u64)?.as_bytes())?;
            self.out.write_all(&body)?;
            self.pad(body.len() as u64)?;
        }
        self.out.write_all(ustar_header(entry, path, entry.kind as u8, size)?.as_bytes())
    }

    fn pad(&mut self, length: u64) -> io::Result<()> {
        let padding_bytes = usize::try_from(length.wrapping_neg() % BLOCK_BYTES as u64).unwrap_or(0);
        self.out.write_all(&[0; BLOCK_BYTES][..padding_bytes])
    }
}

fn ustar_header(entry: &Entry, path: &[u8], kind: u8, size: u64) -> io::Result<Header> {
    let mut header = Header::new_ustar();
    let fields = header.as_old_mut();
    let path = &path[..path.len().min(NAME_FIELD_BYTES)];
    let link = &entry.link_target[..entry.link_target.len().min(NAME_FIELD_BYTES)];
    fields.name[..path.len()].copy_from_slice(path);
    fields.linkname[..link.len()].copy_from_slice(link);
    fields.linkflag = [kind];
    header.set_size(size.min(MAX_SIZE));
    header.set_mode(entry.mode);
    header.set_uid(entry.uid.min(MAX_ID).into());
    header.set_gid(entry.gid.min(MAX_ID).into());
    header.set_mtime(u64::try_from(entry.modified.0).unwrap_or(0).min(MAX_SIZE));
    if matches!(entry.kind, Kind::CharDevice | Kind::BlockDevice) {
        header.set_device_major(rustix::fs::major(entry.device))?;
        header.set_device_minor(rustix::fs::minor(entry.device))?;
    }
    header.set_cksum();
    Ok(header)
}

/// Escapes the name of an extended attribute for a pax key, which would end at `=`. Uses the escapes of GNU tar.
fn escape_xattr_name(name: &[u8]) -> Vec<u8> {
    let parts = name.chunks(1).map(|byte| match byte {
        b"=" => &b"%3D"[..],
        b"%" => &b"%25"[..],
        other => other,
    });
    parts.flatten().copied().collect()
}

/// `<length> <key>=<value>\n`, where the length counts itself.
fn pax_record(key: &[u8], value: &[u8]) -> Vec<u8> {
    // The three extra bytes are the space, the `=` and the newline.
    let record_bytes = key.len() + value.len() + 3;
    let mut length = record_bytes + 1;
    while length != record_bytes + length.to_string().len() {
        length = record_bytes + length.to_string().len();
    }
    [format!("{length} ").as_bytes(), key, b"=", value, b"\n"].concat()
}

#[cfg(test)]
mod tests {
    use basalt_runtime::{CommandRunner, HostRunner, Invocation};

    use super::*;

    #[test]
    fn times_beyond_the_header_field_are_kept() {
        for modified in [(0, 0), (-5, 0), (-1, 250), (-86_401, 999_999_995), (1 << 33, 0), (910_692_730_085, 1)] {
            let mut archive = Archive::new(Vec::new());
            archive.append_empty(&Entry { modified, ..Entry::new("file".into(), Kind::File) }).unwrap();
            let bytes = archive.finish().unwrap();
            let member = crate::image::tarball::TarReader::new(bytes.as_slice()).next_member().unwrap().unwrap();
            assert_eq!(member.modified, modified);
        }
    }

    #[tokio::test]
    async fn gnu_tar_restores_acls() {
        // The kernel's format of a POSIX ACL is the version, 2, followed by entries of tag, permissions and id. The
        // tags below are: file owner, named user, owning group, named group, mask and others.
        let entry = |tag: u8, permissions: u8, id: u32| [[tag, 0, permissions, 0], id.to_le_bytes()].concat();
        let none = u32::MAX;
        let entries = [(1, 7, none), (2, 6, 1234), (4, 5, none), (8, 1, 4321), (16, 7, none), (32, 0, none)];
        let acl =
            [vec![2, 0, 0, 0], entries.map(|(tag, permissions, id)| entry(tag, permissions, id)).concat()].concat();
        let names = ["system.posix_acl_access", "system.posix_acl_default"];
        let xattrs = names.map(|name| (name.into(), acl.clone())).into();
        let mut archive = Archive::new(Vec::new());
        archive.append_empty(&Entry { mode: 0o770, xattrs, ..Entry::new("shared/".into(), Kind::Dir) }).unwrap();
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("archive"), archive.finish().unwrap()).unwrap();
        let tar = Invocation::new("tar").args(["--acls", "-xf", "archive"]).directory(directory.path());
        HostRunner.run(tar).await.unwrap();
        for name in names {
            assert_eq!(xattr::get(directory.path().join("shared"), name).unwrap().as_ref(), Some(&acl), "{name}");
        }
        // Without `--xattrs`, GNU tar stores ACLs only in their text form, which our reader must convert.
        let tar = Invocation::new("tar").args(["--acls", "-c", "shared"]).directory(directory.path());
        let packed = HostRunner.run(tar).await.unwrap().stdout;
        let mut read = crate::image::tarball::TarReader::new(&packed[..]).next_member().unwrap().unwrap().xattrs;
        read.sort();
        assert_eq!(read, names.map(|name| (name.into(), acl.clone())));
    }

    /// LXD and Incus unpack archives with GNU tar.
    #[tokio::test]
    async fn gnu_tar_unpacks_every_hole() {
        const PIECE: usize = 1024;
        // In `pieces`, each character stands for `PIECE` bytes of a file: `x` for data, and a space for a hole. The
        // last piece is 24 bytes shorter, so that the file does not end at a block boundary.
        let length = |pieces: &str| pieces.len() * PIECE - 24;
        let directory = tempfile::tempdir().unwrap();
        let files = [
            ("dense", "xx"),
            ("beginning", "   x"),
            ("middle", "x  x"),
            ("end", "x         "),
            ("everywhere", "  x x   "),
            ("hole", "                    "),
        ];
        let mut archive = Archive::new(Vec::new());
        for (name, pieces) in files {
            let size = length(pieces) as u64;
            let starts = pieces.match_indices('x').map(|(at, _)| (at * PIECE) as u64);
            let layout = Layout { data_extents: starts.map(|at| (at, size.min(at + PIECE as u64))).collect(), size };
            let data = vec![b'x'; usize::try_from(layout.stored_bytes()).unwrap()];
            archive
                .append_file(&Entry::new(name.into(), Kind::File), &layout, &mut |out| out.write_all(&data))
                .unwrap();
        }
        std::fs::write(directory.path().join("archive"), archive.finish().unwrap()).unwrap();
        HostRunner.run(Invocation::new("tar").args(["-xf", "archive"]).directory(directory.path())).await.unwrap();
        for (name, pieces) in files {
            let found = std::fs::read(directory.path().join(name)).unwrap();
            let wanted = pieces.bytes().flat_map(|piece| [if piece == b'x' { piece } else { 0 }; PIECE]);
            let wanted: Vec<u8> = wanted.take(length(pieces)).collect();
            assert!(found == wanted, "{name} has {} bytes, not {}", found.len(), wanted.len());
        }
    }
}
