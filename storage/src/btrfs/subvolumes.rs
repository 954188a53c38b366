//! Stores the file trees of a pool (volumes, snapshots and images) as subvolumes, which are copied atomically and share
//! their data.
//!
//! A guest can create nested subvolumes in its volume. A Btrfs snapshot replaces them with empty directories, so they
//! are snapshotted separately afterwards, and their read-only flags are restored.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use basalt_runtime::ignore_missing;
use parking_lot::Mutex;
use rustix::fs::{AtFlags, Mode, OFlags, openat, unlinkat};
use rustix::io::Errno;

// The module `call` wraps the system calls of Btrfs.
use super::call::{self, Limit, ROOT_INODE};
use crate::confined::{Node, Tree};
use crate::dir::{Capabilities, Trees};
use crate::properties::MAX_SUBVOLUMES;
use crate::{Space, filesystem};

/// The id of the root tree, and the key type of its references to nested subvolumes (`ROOT_REF`).
const ROOT_TREE: u64 = 1;
const ROOT_REF: u32 = 156;
/// Maximum depth of the pool's own directories above a subvolume.
const MAX_DIRECTORY_LEVELS: usize = 4;

/// The subvolumes of one pool. No file stays open, so that the pool can be unmounted.
#[derive(Debug, Clone)]
pub(super) struct Subvolumes {
    pool_directory: PathBuf,
    /// Held while size limits change. The adjustment of limits reads each volume's limit and divides it anew among the
    /// volume's subvolumes. Without this lock, it could overwrite a concurrent resize with the earlier limit.
    pub(super) limits_lock: Arc<Mutex<()>>,
}

impl Subvolumes {
    /// `base` is the pool's directory.
    pub(super) fn new(base: &Path) -> Self {
        Subvolumes { pool_directory: base.to_owned(), limits_lock: Arc::default() }
    }

    pub(super) fn capabilities(base: &Path) -> io::Result<Capabilities> {
        let subvolumes = Arc::new(Self::new(base));
        Ok(Capabilities { tree_operations: subvolumes.clone(), limits: Some(subvolumes) })
    }

    pub(super) fn open_file_system(&self) -> io::Result<FileSystem> {
        match File::open(self.pool_directory.join("tmp")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(io::Error::other(format!(
                "its file system is not mounted on {} any more",
                self.pool_directory.display()
            ))),
            result => Ok(FileSystem { directory: result? }),
        }
    }
}

/// The file system of a pool.
#[derive(Debug)]
pub(super) struct FileSystem {
    /// Any directory on the file system.
    pub(super) directory: File,
}

/// A nested subvolume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NestedSubvolume {
    pub(super) id: u64,
    /// The id of the parent subvolume, the inode number of the containing directory, and the entry's name.
    pub(super) parent_id: u64,
    pub(super) directory_inode: u64,
    pub(super) name: OsString,
}

impl FileSystem {
    /// Returns all subvolumes nested in the subvolume `top_id` at any depth, parents first.
    pub(super) fn list_nested(&self, top_id: u64) -> io::Result<Vec<NestedSubvolume>> {
        let mut nested_subvolumes = Vec::new();
        let mut next_index = 0;
        let mut parent = top_id;
        loop {
            let items = call::search_items(&self.directory, ROOT_TREE, parent, ROOT_REF, 0..=u64::MAX)?;
            nested_subvolumes.extend(items.iter().filter_map(|item| read_reference(parent, item)));
            match nested_subvolumes.get(next_index).map(|subvolume| subvolume.id) {
                Some(id) => {
                    parent = id;
                    next_index += 1;
                }
                None => return Ok(nested_subvolumes),
            }
        }
    }

    /// The top directory of a subvolume.
    pub(super) fn open_subvolume(&self, id: u64) -> io::Result<OwnedFd> {
        call::open_by_inode(&self.directory, id, ROOT_INODE)
    }

    /// The directory that holds a subvolume.
    pub(super) fn open_parent_directory(&self, nested: &NestedSubvolume) -> io::Result<OwnedFd> {
        call::open_by_inode(&self.directory, nested.parent_id, nested.directory_inode)
    }

    /// Snapshots a nested subvolume to the same path in `parent`, the copy of its parent. Returns the snapshot's id and
    /// whether the original is read-only, or `None` if the guest has removed or moved the original concurrently.
    fn copy_nested(&self, nested: &NestedSubvolume, parent: u64) -> io::Result<Option<(u64, bool)>> {
        let result = self.open_subvolume(nested.id).and_then(|source| {
            Ok((source, self.open_parent_directory(&NestedSubvolume { parent_id: parent, ..nested.clone() })?))
        });
        let (source, parent_directory) = match result {
            Err(error) if is_gone(&error) => return Ok(None),
            result => result?,
        };
        let parent_directory = File::from(parent_directory);
        let modified_at = parent_directory.metadata()?.modified()?;
        // Clear the immutable and append-only flags.
        Node::of_file(&parent_directory)?.unprotect()?;
        match unlinkat(&parent_directory, nested.name.as_os_str(), AtFlags::REMOVEDIR) {
            Ok(()) | Err(Errno::NOENT) => {}
            Err(Errno::NOTDIR | Errno::NOTEMPTY) => return Ok(None),
            Err(error) => return Err(error.into()),
        }
        call::snapshot(&source, &parent_directory, &nested.name)?;
        parent_directory.set_modified(modified_at)?;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let copy = openat(&parent_directory, nested.name.as_os_str(), flags, Mode::empty())?;
        Ok(Some((call::subvolume_info(copy)?.id, call::subvolume_info(source)?.read_only)))
    }

    /// Clears the read-only flag of a subvolume.
    pub(super) fn make_writable(&self, id: u64) -> io::Result<()> {
        let subvolume = self.open_subvolume(id)?;
        if call::subvolume_info(&subvolume)?.read_only { call::set_read_only(subvolume, false) } else { Ok(()) }
    }

    /// Removes a subvolume and all nested subvolumes.
    fn remove(&self, path: &Path) -> io::Result<()> {
        let top_id = call::subvolume_info(File::open(path)?)?.id;
        let nested_subvolumes = self.list_nested(top_id)?;
        for subvolume in nested_subvolumes.iter().rev() {
            // A subvolume cannot be removed from a parent that has reached its size limit. The default is unlimited.
            self.set_limit(subvolume.parent_id, Limit::default())?;
            self.make_writable(subvolume.parent_id)?;
            let parent_directory = File::from(self.open_parent_directory(subvolume)?);
            match self.destroy(&parent_directory, &subvolume.name, subvolume.id) {
                // The guest has made the subvolume or its directory immutable or append-only.
                Err(error) if Errno::from_io_error(&error) == Some(Errno::PERM) => {
                    self.make_writable(subvolume.id)?;
                    Node::of_file(&self.open_subvolume(subvolume.id)?.into())?.unprotect()?;
                    Node::of_file(&parent_directory)?.unprotect()?;
                    self.destroy(&parent_directory, &subvolume.name, subvolume.id)?;
                }
                result => result?,
            }
        }
        let (parent, name) = open_parent(path)?;
        self.destroy(parent, name, top_id)
    }

    fn destroy(&self, parent_directory: impl AsFd, name: &OsStr, id: u64) -> io::Result<()> {
        // Fails harmlessly if accounting is off, or if the kernel removes quota groups by itself.
        let _ = call::remove_quota_group(&self.directory, id);
        call::destroy(parent_directory, name)
    }

    /// Removes the subvolume at `path`, or the subvolumes up to `levels` deep below a plain directory.
    fn remove_below(&self, path: &Path, levels: usize) -> io::Result<()> {
        let metadata = match std::fs::symlink_metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            metadata => metadata?,
        };
        if !metadata.is_dir() || levels == 0 {
            return Ok(());
        }
        if metadata.ino() == ROOT_INODE {
            return self.remove(path);
        }
        for entry in std::fs::read_dir(path)? {
            self.remove_below(&entry?.path(), levels - 1)?;
        }
        Ok(())
    }
}

impl Trees for Subvolumes {
    fn make(&self, path: &Path) -> io::Result<()> {
        let (parent, name) = open_parent(path)?;
        call::create(parent, name)?;
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o700))
    }

    fn copy(&self, from: &Path, to: &Path, excluded_names: &[&str], _: &mut dyn FnMut(u64)) -> io::Result<()> {
        let file_system = self.open_file_system()?;
        let source = File::open(from)?;
        let (parent, name) = open_parent(to)?;
        let top_id = call::subvolume_info(&source)?.id;
        let nested_subvolumes = file_system.list_nested(top_id)?;
        if nested_subvolumes.len() > MAX_SUBVOLUMES {
            return Err(io::Error::other(format!(
                "it contains {} subvolumes; at most {MAX_SUBVOLUMES} can be copied",
                nested_subvolumes.len()
            )));
        }
        call::snapshot(&source, parent, name)?;
        let copy_id = call::subvolume_info(File::open(to)?)?.id;
        // The copy inherits the original's limit and may be full, which would leave no space for the following changes.
        file_system.set_limit(copy_id, Limit::default())?;
        let mut copies = HashMap::from([(top_id, copy_id)]);
        let mut read_only_ids = Vec::new();
        for subvolume in nested_subvolumes {
            // If the parent has no copy, the guest has removed or moved it concurrently, with its nested subvolumes.
            let Some(parent) = copies.get(&subvolume.parent_id) else { continue };
            if let Some((copy_id, was_read_only)) = file_system.copy_nested(&subvolume, *parent)? {
                file_system.set_limit(copy_id, Limit::default())?;
                copies.insert(subvolume.id, copy_id);
                read_only_ids.extend(was_read_only.then_some(copy_id));
            }
        }
        // Set the read-only flags last, after nested subvolumes have been created in their parents.
        for copy_id in read_only_ids {
            call::set_read_only(file_system.open_subvolume(copy_id)?, true)?;
        }
        for name in excluded_names {
            ignore_missing(std::fs::remove_file(to.join(name)))?;
        }
        Ok(())
    }

    fn has_atomic_copies(&self) -> bool {
        true
    }

    fn sync_copies(&self, _: &Path) -> io::Result<()> {
        // Btrfs snapshots are durable as soon as they exist.
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        if !path.try_exists()? {
            return Ok(());
        }
        self.open_file_system()?.remove_below(path, MAX_DIRECTORY_LEVELS)?;
        match (path.parent(), path.file_name()) {
            (Some(parent), Some(name)) => Tree::open(parent)?.clearing_protection().remove_all(name),
            (None, _) | (_, None) => Err(io::ErrorKind::InvalidInput.into()),
        }
    }

    fn exclusive_bytes(&self, path: &Path) -> io::Result<Option<u64>> {
        let id = call::subvolume_info(File::open(path)?)?.id;
        Ok(self.open_file_system()?.tree_usage(id)?.map(|usage| usage.exclusive_bytes))
    }

    fn space(&self, base: &Path) -> io::Result<Space> {
        // Fail if the pool is not mounted, instead of measuring the host's file system.
        self.open_file_system()?;
        filesystem::space(base)
    }
}

/// Parses a `struct btrfs_root_ref`: the containing directory, a sequence number, the name's length, and the name.
fn read_reference(parent: u64, item: &call::Item) -> Option<NestedSubvolume> {
    let directory = call::read_u64_at(&item.content, 0)?;
    let content = &item.content;
    let length = u16::from_le_bytes(*content.get(16..)?.first_chunk()?);
    let name = content.get(18..18 + usize::from(length))?.to_vec();
    Some(NestedSubvolume {
        id: item.offset,
        parent_id: parent,
        directory_inode: directory,
        name: OsString::from_vec(name),
    })
}

/// Splits a trusted path into its opened parent directory and its file name.
fn open_parent(path: &Path) -> io::Result<(File, &OsStr)> {
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) => Ok((File::open(parent)?, name)),
        (None, _) | (_, None) => Err(io::ErrorKind::InvalidInput.into()),
    }
}

/// Whether a subvolume or directory cannot be opened because it does not exist any more.
fn is_gone(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::NOENT | Errno::STALE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_references_are_parsed() {
        let content = [&7u64.to_le_bytes()[..], &2u64.to_le_bytes(), &4u16.to_le_bytes(), b"home"].concat();
        let item = |content: &[u8]| call::Item { offset: 300, content: content.to_vec() };
        let expected = NestedSubvolume { id: 300, parent_id: 256, directory_inode: 7, name: "home".into() };
        assert_eq!(read_reference(256, &item(&content)), Some(expected));
        assert_eq!(read_reference(256, &item(&content[..21])), None);
    }
}
