//! Makes archives and streams of `btrfs send`, also such as no program would write.

use tar::{EntryType, Header};

/// A tarball in the making.
#[derive(Clone, Default)]
pub(crate) struct Archive(Vec<u8>);

impl Archive {
    pub(crate) fn new() -> Self {
        Archive::default()
    }

    /// A member as it is given: neither the name nor the target is checked.
    pub(crate) fn raw(mut self, kind: EntryType, path: &str, link: &str, content: &[u8]) -> Self {
        let long = |text: &str| text.len() > 100;
        if long(path) || long(link) {
            let record = |key: &str, value: &str| {
                let rest = key.len() + value.len() + 3;
                let length = (rest + 1..).find(|length| *length == rest + length.to_string().len()).unwrap();
                format!("{length} {key}={value}\n")
            };
            let records =
                record("path", path) + &if link.is_empty() { String::new() } else { record("linkpath", link) };
            self = self.raw(EntryType::XHeader, "pax", "", records.as_bytes());
        }
        let mut header = Header::new_ustar();
        let old = header.as_old_mut();
        let cut = |text: &str| text.as_bytes()[..text.len().min(100)].to_vec();
        let path = cut(path);
        let link = cut(link);
        old.name[..path.len()].copy_from_slice(&path);
        old.linkname[..link.len()].copy_from_slice(&link);
        header.set_entry_type(kind);
        header.set_size(content.len() as u64);
        header.set_mode(0o755);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(1_000_000);
        header.set_device_major(8).unwrap();
        header.set_device_minor(0).unwrap();
        header.set_cksum();
        self.0.extend_from_slice(header.as_bytes());
        self.0.extend_from_slice(content);
        self.0.resize(self.0.len().next_multiple_of(512), 0);
        self
    }

    pub(crate) fn file(self, path: &str, content: &[u8]) -> Self {
        self.raw(EntryType::Regular, path, "", content)
    }

    pub(crate) fn directory(self, path: &str) -> Self {
        self.raw(EntryType::Directory, path, "", b"")
    }

    pub(crate) fn link(self, path: &str, target: &str) -> Self {
        self.raw(EntryType::Symlink, path, target, b"")
    }

    pub(crate) fn end(self) -> Vec<u8> {
        [self.0.as_slice(), &[0; 1024]].concat()
    }
}

/// A stream of `btrfs send`.
#[derive(Clone)]
pub(crate) struct Stream(Vec<u8>);

const NAME: [u8; 16] = [7; 16];
/// The number of a new inode, which `btrfs receive` ignores, but wants to see.
const INODE: (u16, &[u8]) = (3, &[0; 8]);

impl Stream {
    /// The beginning of a whole volume.
    pub(crate) fn volume() -> Self {
        let head = [&b"btrfs-stream\0"[..], &1u32.to_le_bytes()].concat();
        Stream(head).command(1, &[(15, b"v"), (1, &NAME), (2, &[0; 8])])
    }

    /// The beginning of an increment to the volume of this name.
    pub(crate) fn increment(base: [u8; 16]) -> Self {
        let head = [&b"btrfs-stream\0"[..], &1u32.to_le_bytes()].concat();
        Stream(head).command(2, &[(15, b"v"), (1, &[8; 16]), (2, &[0; 8]), (20, &base), (21, &[0; 8])])
    }

    pub(crate) fn command(mut self, kind: u16, attributes: &[(u16, &[u8])]) -> Self {
        let mut body = Vec::new();
        for (attribute, value) in attributes {
            body.extend(attribute.to_le_bytes());
            body.extend(u16::try_from(value.len()).unwrap().to_le_bytes());
            body.extend(*value);
        }
        let mut head = u32::try_from(body.len()).unwrap().to_le_bytes().to_vec();
        head.extend(kind.to_le_bytes());
        let sum = sum(sum(0, &[head.as_slice(), &[0; 4]].concat()), &body);
        self.0.extend(head);
        self.0.extend(sum.to_le_bytes());
        self.0.extend(body);
        self
    }

    pub(crate) fn directory(self, path: &str) -> Self {
        self.command(4, &[(15, path.as_bytes()), INODE])
    }

    pub(crate) fn file(self, path: &str, content: &[u8]) -> Self {
        let made = self.command(3, &[(15, path.as_bytes()), INODE]);
        made.command(15, &[(15, path.as_bytes()), (18, &[0; 8]), (19, content)])
    }

    pub(crate) fn link(self, path: &str, target: &str) -> Self {
        self.command(8, &[(15, path.as_bytes()), INODE, (17, target.as_bytes())])
    }

    pub(crate) fn rename(self, from: &str, to: &str) -> Self {
        self.command(9, &[(15, from.as_bytes()), (16, to.as_bytes())])
    }

    /// The end, and the bytes of the whole.
    pub(crate) fn end(self) -> Vec<u8> {
        self.command(21, &[]).0
    }

    /// The bytes without an end.
    pub(crate) fn cut(self) -> Vec<u8> {
        self.0
    }
}

fn sum(mut sum: u32, bytes: &[u8]) -> u32 {
    for byte in bytes {
        sum ^= u32::from(*byte);
        for _ in 0..8 {
            sum = if sum & 1 == 1 { (sum >> 1) ^ 0x82F6_3B78 } else { sum >> 1 };
        }
    }
    sum
}
