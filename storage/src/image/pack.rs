//! Writes the files of a volume into a tar stream, for images and backups. User and group ids are written as the guest
//! sees them.
//!
//! Sockets are skipped, because they are useless without a listening process.

use std::collections::HashMap;
use std::fmt;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use super::archive::{Archive, Entry, Kind, Layout};
use crate::confined::{Node, NodeKind, Tree, Visit};
use crate::copy::next_data_extent;
use crate::properties::Properties;
use crate::shift::Unshift;
use crate::{Error, Progress};

/// Maximum number of data extents per sparse file that readers of the archive accept. If a file has more extents, its
/// smallest holes are stored as zeros.
pub(super) const MAX_EXTENTS: usize = 4096;

/// Selects which parts of a tree an archive includes.
#[derive(Debug, Clone, Copy)]
pub struct Fidelity {
    /// Whether device nodes are included.
    pub includes_devices: bool,
    /// Returns whether the extended attribute with this name is included.
    pub includes_xattr: fn(&[u8]) -> bool,
    /// Whether `chattr` flags and Btrfs subvolumes are included.
    pub includes_flags_and_subvolumes: bool,
}

impl Fidelity {
    /// The selection for images, which contain only what is valid in any guest.
    pub const IMAGE: Self =
        Fidelity { includes_devices: false, includes_xattr: is_guest_xattr, includes_flags_and_subvolumes: false };
}

/// Writes directory trees to an archive. The trees must not change meanwhile. `progress` counts the bytes of their
/// files.
#[derive(Debug)]
pub struct Packer<'a, W> {
    archive: &'a mut Archive<W>,
    progress: &'a Progress,
    fidelity: Fidelity,
    /// Translates the host's user and group ids to those of the guest.
    id_translation: Unshift,
    /// The first archive path of each file with several hard links, by device and inode number.
    first_links: HashMap<(u64, u64), Vec<u8>>,
}

impl<'a, W: Write> Packer<'a, W> {
    pub fn new(archive: &'a mut Archive<W>, progress: &'a Progress, fidelity: Fidelity, ids: Unshift) -> Self {
        Packer { archive, progress, fidelity, id_translation: ids, first_links: HashMap::new() }
    }

    /// Writes the subdirectory `directory` of a volume, under the name `name` in the archive.
    pub fn pack_tree(&mut self, volume: &Tree, directory: &str, name: &str) -> io::Result<()> {
        volume.walk_below(Path::new(directory), &mut |path, node, visit| match visit {
            Visit::Enter => self.pack_entry(&Path::new(name).join(path), node),
            Visit::Leave => Ok(()),
        })
    }

    fn pack_entry(&mut self, path: &Path, node: &Node) -> io::Result<()> {
        let attributes = node.attributes();
        let kind = match attributes.kind {
            NodeKind::File => Kind::File,
            NodeKind::Dir => Kind::Dir,
            NodeKind::Symlink => Kind::Symlink,
            NodeKind::Fifo => Kind::Fifo,
            NodeKind::CharDevice if self.fidelity.includes_devices => Kind::CharDevice,
            NodeKind::BlockDevice if self.fidelity.includes_devices => Kind::BlockDevice,
            NodeKind::Socket | NodeKind::CharDevice | NodeKind::BlockDevice => return Ok(()),
        };
        let path: Vec<u8> = path.components().collect::<PathBuf>().into_os_string().into_encoded_bytes();
        let mut entry = Entry {
            mode: attributes.mode,
            uid: self.id_translation.guest_id(attributes.uid),
            gid: self.id_translation.guest_id(attributes.gid),
            modified: attributes.modified,
            device: attributes.device,
            ..Entry::new(path.clone(), kind)
        };
        if attributes.link_count > 1 && kind != Kind::Dir {
            if let Some(first_path) = self.first_links.get(&attributes.device_and_inode) {
                let link = first_path.clone();
                return self.archive.append_empty(&Entry { kind: Kind::HardLink, link_target: link, ..entry });
            }
            self.first_links.insert(attributes.device_and_inode, path);
        }
        for name in node.xattr_names()?.into_iter().filter(|name| (self.fidelity.includes_xattr)(name.as_bytes())) {
            if let Some(value) = node.xattr(&name)? {
                let name = name.into_encoded_bytes();
                let value = self.id_translation.translate_xattr(&name, value);
                entry.xattrs.push((name, value));
            }
        }
        if self.fidelity.includes_flags_and_subvolumes {
            entry.xattrs.extend(Properties::read(node)?.encode());
        }
        match kind {
            Kind::File => self.pack_regular_file(&entry, node),
            Kind::Symlink => {
                entry.link_target = node.link_target()?.into_os_string().into_encoded_bytes();
                self.archive.append_empty(&entry)
            }
            Kind::Dir => {
                entry.path.push(b'/');
                self.archive.append_empty(&entry)
            }
            Kind::Fifo | Kind::HardLink | Kind::CharDevice | Kind::BlockDevice => self.archive.append_empty(&entry),
        }
    }

    fn pack_regular_file(&mut self, entry: &Entry, node: &Node) -> io::Result<()> {
        let attributes = node.attributes();
        let file = node.open_for_reading()?;
        let layout = if attributes.allocated_bytes >= attributes.size {
            dense_layout(attributes.size)
        } else {
            sparse_layout(&file, attributes.size)?
        };
        self.pack_file(entry, &file, &layout)
    }

    /// Writes the extents of `file` that `layout` lists.
    pub fn pack_file(&mut self, entry: &Entry, file: &File, layout: &Layout) -> io::Result<()> {
        let progress = self.progress;
        self.archive.append_file(entry, layout, &mut |out| {
            layout.data_extents.iter().try_for_each(|(start, end)| copy_extent(file, *start, *end, out))?;
            progress.add(layout.size);
            Ok(())
        })
    }
}

/// The layout of a file without holes.
pub fn dense_layout(size: u64) -> Layout {
    Layout { data_extents: if size == 0 { Vec::new() } else { vec![(0, size)] }, size }
}

/// The layout of a file that may have holes.
pub fn sparse_layout(file: &File, size: u64) -> io::Result<Layout> {
    let mut extents = Vec::new();
    let mut offset = 0;
    while let Some((start, end)) = next_data_extent(file, offset, size)? {
        extents.push((start, end));
        offset = end;
    }
    Ok(Layout { data_extents: merge_extents(extents, MAX_EXTENTS), size })
}

/// Merges extents (start and end offsets) across the smallest holes until `max_extents` remain.
pub(super) fn merge_extents(extents: Vec<(u64, u64)>, max_extents: usize) -> Vec<(u64, u64)> {
    let Some(surplus) = extents.len().checked_sub(max_extents).filter(|surplus| *surplus > 0) else { return extents };
    // Each hole is identified by the index of the extent that follows it.
    let mut holes: Vec<usize> = (1..extents.len()).collect();
    holes.sort_by_key(|next_index| extents[*next_index].0 - extents[next_index - 1].1);
    let mut group_starts = holes.split_off(surplus);
    group_starts.extend([0, extents.len()]);
    group_starts.sort_unstable();
    group_starts.windows(2).map(|pair| (extents[pair[0]].0, extents[pair[1] - 1].1)).collect()
}

fn copy_extent(file: &File, mut offset: u64, end: u64, out: &mut dyn Write) -> io::Result<()> {
    let mut buffer = vec![0u8; usize::try_from(end.saturating_sub(offset)).unwrap_or(usize::MAX).min(128 << 10)];
    while offset < end {
        let chunk_length = buffer.len().min(usize::try_from(end - offset).unwrap_or(usize::MAX));
        let bytes_read = file.read_at(&mut buffer[..chunk_length], offset)?;
        if bytes_read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        out.write_all(&buffer[..bytes_read])?;
        offset += bytes_read as u64;
    }
    Ok(())
}

/// Whether an error says that this pool or host cannot store an extended attribute. SELinux refuses labels that its
/// policy does not know.
pub(crate) fn is_unsupported_xattr(name: &[u8], error: &io::Error) -> bool {
    match Errno::from_io_error(error) {
        Some(Errno::OPNOTSUPP) => true,
        Some(Errno::INVAL | Errno::ACCESS | Errno::PERM) => name.starts_with(b"security.") && !is_guest_xattr(name),
        Some(_) | None => false,
    }
}

/// File metadata that a pool may be unable to store.
#[derive(Debug, Clone, Copy)]
pub(crate) enum UnstorableMetadata<'a> {
    /// The extended attribute of this name.
    Xattr(&'a [u8]),
    /// The immutable or append-only flag.
    Protection,
}

impl UnstorableMetadata<'_> {
    /// Returns the error for a move to `pool`, which cannot store this metadata of the file at `path`. A move must not
    /// drop any metadata.
    pub(crate) fn move_error(self, pool: &str, path: &Path) -> Error {
        let path = path.display();
        Error::invalid(
            pool,
            format!("cannot store {self} of {path}: choose another pool, or export and import, which drops it"),
        )
    }
}

impl fmt::Display for UnstorableMetadata<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UnstorableMetadata::Xattr(name) if name.starts_with(b"system.posix_acl_") => f.write_str("the ACL"),
            UnstorableMetadata::Xattr(name) => write!(f, "the attribute {}", String::from_utf8_lossy(name)),
            UnstorableMetadata::Protection => f.write_str("the immutable or append-only flag"),
        }
    }
}

/// Whether an extended attribute only affects the guest.
pub(crate) fn is_guest_xattr(name: &[u8]) -> bool {
    name.starts_with(b"user.")
        || [&b"security.capability"[..], b"system.posix_acl_access", b"system.posix_acl_default"].contains(&name)
}
