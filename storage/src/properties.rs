//! Properties of files and directories that are not extended attributes: `chattr` flags, and being a Btrfs subvolume.
//!
//! Streams and archives carry these properties as extended attributes with reserved names, which earlier releases skip.
//! The attributes are never written to a file system. All functions except [`has_protected_files`] do blocking I/O.
//!
//! A `Tree` is a directory to which file access is confined, and a `Node` is one entry in it, such as a file.

use std::ffi::OsStr;
use std::io;
use std::path::Path;

use crate::btrfs_kernel::call;
use rustix::io::Errno;

use crate::confined::flags::{Flags, PROTECTION};
use crate::confined::{Node, NodeKind, Tree, Visit};
use crate::{TreeView, copy, filesystem};

/// Prefix of the reserved names.
pub(crate) const RESERVED_PREFIX: &[u8] = b"trusted.basalt.";
/// Reserved attribute whose value lists the flags as `chattr` letters.
const FLAGS_XATTR: &[u8] = b"trusted.basalt.flags";
const SUBVOLUME_XATTR: &[u8] = b"trusted.basalt.subvolume";
const FLAG_LETTERS: [(u8, Flags); 6] = [
    (b'A', Flags::NOATIME),
    (b'D', Flags::DIRSYNC),
    (b'S', Flags::SYNC),
    (b'a', Flags::APPEND),
    (b'd', Flags::NODUMP),
    (b'i', Flags::IMMUTABLE),
];
/// Maximum number of a guest's subvolumes that are copied with its volume. Copying each takes some milliseconds.
pub(crate) const MAX_SUBVOLUMES: usize = 2000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Subvolume {
    Writable,
    ReadOnly,
}

/// The properties of one entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Properties {
    flags: Flags,
    subvolume: Option<Subvolume>,
}

impl Properties {
    pub(crate) fn read(node: &Node) -> io::Result<Self> {
        let subvolume = match open_subvolume(node)? {
            Some(subvolume_root) if call::subvolume_info(&subvolume_root)?.read_only => Some(Subvolume::ReadOnly),
            Some(_) => Some(Subvolume::Writable),
            None => None,
        };
        Ok(Properties { flags: node.flags()?, subvolume })
    }

    /// Encodes the properties as extended attributes (name and value). An ordinary entry has none.
    pub(crate) fn encode(self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut xattrs = Vec::new();
        if !self.flags.is_empty() {
            let letters = FLAG_LETTERS.iter().filter(|(_, flag)| self.flags.contains(*flag)).map(|(letter, _)| *letter);
            xattrs.push((FLAGS_XATTR.to_vec(), letters.collect()));
        }
        match self.subvolume {
            Some(Subvolume::Writable) => xattrs.push((SUBVOLUME_XATTR.to_vec(), b"rw".to_vec())),
            Some(Subvolume::ReadOnly) => xattrs.push((SUBVOLUME_XATTR.to_vec(), b"ro".to_vec())),
            None => {}
        }
        xattrs
    }

    /// Decodes the properties from extended attributes. Unknown letters are ignored, as a later release may add some.
    pub(crate) fn decode(xattrs: &[(Vec<u8>, Vec<u8>)]) -> Self {
        let find_value = |key: &[u8]| xattrs.iter().find(|(name, _)| name == key).map(|(_, value)| value.as_slice());
        let letters = find_value(FLAGS_XATTR).unwrap_or_default();
        let flags = FLAG_LETTERS.iter().filter(|(letter, _)| letters.contains(letter)).map(|(_, flag)| *flag).collect();
        let subvolume = find_value(SUBVOLUME_XATTR)
            .map(|mode| if mode == b"ro" { Subvolume::ReadOnly } else { Subvolume::Writable });
        Properties { flags, subvolume }
    }

    pub(crate) fn flags(self) -> Flags {
        self.flags
    }

    /// Sets the properties on an entry that has none yet. The entry must be completely written, because the properties
    /// may forbid further changes. Returns `false` if the immutable or append-only flag could not be set.
    pub(crate) fn apply(self, node: &Node) -> io::Result<bool> {
        let has_applied_flags = self.flags.is_empty() || node.set_flags(self.flags)?;
        if self.subvolume == Some(Subvolume::ReadOnly)
            && let Some(subvolume_root) = open_subvolume(node)?
        {
            call::set_read_only(subvolume_root, true)?;
        }
        Ok(has_applied_flags)
    }
}

/// Whether a volume is known to have an immutable or append-only entry. This opens every file.
pub async fn has_protected_files(view: TreeView) -> bool {
    let search = move || {
        let mut is_found = false;
        // Ignore errors, and report what was found until then.
        let _ = Tree::open(view.volume_directory()).and_then(|tree| {
            tree.walk(&mut |_, node, visit| {
                is_found = is_found || visit == Visit::Enter && node.flags()?.intersects(PROTECTION);
                Ok(())
            })
        });
        is_found
    };
    basalt_runtime::spawn_blocking("look for protected files", search).await.unwrap_or(false)
}

/// Opens an entry if it is the top directory of a subvolume.
fn open_subvolume(node: &Node) -> io::Result<Option<std::os::fd::OwnedFd>> {
    let attributes = node.attributes();
    if attributes.kind != NodeKind::Dir || attributes.device_and_inode.1 != call::ROOT_INODE {
        return Ok(None);
    }
    let Some(directory) = node.open_for_ioctl()? else { return Ok(None) };
    Ok(filesystem::is_on_btrfs(&directory)?.then_some(directory))
}

/// Allows changes in an entry, if it is a read-only subvolume.
pub(crate) fn make_writable(node: &Node) -> io::Result<()> {
    match open_subvolume(node)? {
        Some(subvolume_root) if call::subvolume_info(&subvolume_root)?.read_only => {
            call::set_read_only(subvolume_root, false)
        }
        Some(_) | None => Ok(()),
    }
}

/// Removes an entry and everything below it, including read-only subvolumes.
pub(crate) fn remove_all(tree: &Tree, path: impl AsRef<Path>) -> io::Result<()> {
    match tree.remove_all(&path) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::ROFS) => {
            tree.subtree(&path)?.walk(&mut |_, node, _: Visit| make_writable(node))?;
            tree.remove_all(path)
        }
        other => other,
    }
}

/// Limits the number of subvolumes that are created in a volume that is being unpacked.
#[derive(Debug)]
pub(crate) struct SubvolumeBudget {
    /// How many more subvolumes may be created: none, unless the volume is in a Btrfs pool.
    remaining: usize,
    /// How many subvolumes have become plain directories.
    pub(crate) flattened_count: u64,
}

impl SubvolumeBudget {
    pub(crate) fn for_volume(volume: &Tree) -> Self {
        let is_subvolume = matches!(volume.node("").and_then(|node| open_subvolume(&node)), Ok(Some(_)));
        SubvolumeBudget { remaining: if is_subvolume { MAX_SUBVOLUMES } else { 0 }, flattened_count: 0 }
    }

    /// Whether a directory with these properties becomes a subvolume. Counts it against the budget.
    pub(crate) fn allow_subvolume(&mut self, properties: Properties) -> bool {
        if properties.subvolume.is_none() {
            return false;
        }
        if self.remaining == 0 {
            self.flattened_count += 1;
            return false;
        }
        self.remaining -= 1;
        true
    }
}

/// Replaces a directory by a subvolume with the same content, unless it already is a subvolume. The directory's own
/// attributes are lost.
pub(crate) fn make_subvolume(tree: &Tree, path: &Path) -> io::Result<()> {
    if open_subvolume(&tree.node(path)?)?.is_some() {
        return Ok(());
    }
    recreate(tree, path, |parent, name| call::create(parent.reopen()?, name))
}

/// Replaces a subvolume by a plain directory with the same content, because hard links cannot cross the boundary of a
/// subvolume. The subvolume's own attributes are lost, and the subvolumes in it become directories too.
pub(crate) fn flatten_subvolume(tree: &Tree, path: &Path) -> io::Result<()> {
    if open_subvolume(&tree.node(path)?)?.is_none() {
        return Ok(());
    }
    recreate(tree, path, |parent, name| parent.mkdir(name, 0o700))
}

/// Moves the content of a directory into the one that `create` makes in its place.
fn recreate(tree: &Tree, path: &Path, create: impl FnOnce(&Tree, &OsStr) -> io::Result<()>) -> io::Result<()> {
    let parent = tree.subtree(path.parent().unwrap_or(Path::new("")))?;
    let name: &OsStr = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let temporary_name = format!(".basalt-{}", uuid::Uuid::new_v4().simple());
    parent.rename(name, &temporary_name)?;
    create(&parent, name)?;
    // No entry is excluded, and no progress is reported.
    copy::copy_tree(&parent.subtree(&temporary_name)?, &parent.subtree(name)?, &[], &mut |_| {})?;
    // The removal has to clear any immutable and append-only flags in the old directory.
    remove_all(&parent.clearing_protection(), temporary_name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::confined::flags::PRESERVED;

    #[test]
    fn properties_survive_their_encoding() {
        let plain = Properties { flags: Flags::empty(), subvolume: None };
        assert!(plain.encode().is_empty());
        for subvolume in [None, Some(Subvolume::Writable), Some(Subvolume::ReadOnly)] {
            for flags in [Flags::empty(), Flags::APPEND, PRESERVED] {
                let properties = Properties { flags, subvolume };
                assert_eq!(Properties::decode(&properties.encode()), properties);
            }
        }
    }
}
