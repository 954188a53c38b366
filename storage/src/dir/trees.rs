//! Operations on whole trees: volumes, snapshots and images, each in a directory of its own. Plain directories are
//! copied and removed file by file; some file systems can copy and remove a whole tree atomically.

use std::collections::HashSet;
use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::sync::Arc;

use super::limits::Limits;
use super::make_directory;
use super::project::ProjectQuotas;
use crate::confined::{Node, NodeKind, Tree, Visit};
use crate::{Space, copy, filesystem};

/// Abilities of the file system that holds a pool.
#[derive(Debug)]
pub(crate) struct Capabilities {
    pub(crate) tree_operations: Arc<dyn Trees>,
    /// `None` if the file system does not support size limits.
    pub(crate) limits: Option<Arc<dyn Limits>>,
}

/// Creates, copies and removes directory trees. All methods do blocking I/O.
pub(crate) trait Trees: Debug + Send + Sync {
    /// Creates an empty tree that only root can access.
    fn make(&self, path: &Path) -> io::Result<()>;

    /// Copies a tree, without the files that `exclude` names in its top directory. `on_copied` is called with the size
    /// of each file whose data is copied.
    fn copy(&self, from: &Path, to: &Path, exclude: &[&str], on_copied: &mut dyn FnMut(u64)) -> io::Result<()>;

    /// Whether copies are atomic, and so consistent even if the tree changes concurrently.
    fn has_atomic_copies(&self) -> bool;

    /// Makes the copies in a directory durable.
    fn sync_copies(&self, directory: &Path) -> io::Result<()>;

    /// Removes a tree, or a directory of the pool with all trees in it. Succeeds if the path does not exist.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Bytes that a tree occupies, excluding blocks shared with other trees. `None` if that is not known.
    fn exclusive_bytes(&self, path: &Path) -> io::Result<Option<u64>>;

    /// Size and use of the file system that holds `base`, the pool's directory.
    fn space(&self, base: &Path) -> io::Result<Space>;
}

/// Bytes that the files and directories of a tree occupy, including blocks shared with other trees.
pub(super) fn allocated_bytes(path: &Path) -> io::Result<u64> {
    let mut bytes = 0u64;
    let mut counted_inodes = HashSet::new();
    let mut count_node = |_: &Path, node: &Node, visit: Visit| {
        let attributes = node.attributes();
        // A file with several hard links is counted once.
        let is_counted = attributes.link_count < 2
            || attributes.kind == NodeKind::Dir
            || counted_inodes.insert(attributes.device_and_inode);
        if visit == Visit::Enter && is_counted {
            bytes = bytes.saturating_add(attributes.allocated_bytes);
        }
        Ok::<_, io::Error>(())
    };
    Tree::open(path)?.walk(&mut count_node)?;
    Ok(bytes)
}

/// Trees in plain directories, on any file system.
#[derive(Debug)]
pub(super) struct PlainDirectories;

impl PlainDirectories {
    pub(super) fn capabilities(base: &Path) -> io::Result<Capabilities> {
        // Size limits need the project quotas of ext4 or XFS, which are unrelated to Basalt's projects.
        let limits = ProjectQuotas::find(base)?.map(|quotas| Arc::new(quotas) as Arc<dyn Limits>);
        Ok(Capabilities { tree_operations: Arc::new(PlainDirectories), limits })
    }
}

impl Trees for PlainDirectories {
    fn make(&self, path: &Path) -> io::Result<()> {
        make_directory(path, 0o700)
    }

    fn copy(&self, from: &Path, to: &Path, exclude: &[&str], on_copied: &mut dyn FnMut(u64)) -> io::Result<()> {
        // Fail before creating the target if the source is missing.
        std::fs::symlink_metadata(from)?;
        make_directory(to, 0o700)?;
        copy::copy_volume(from, to, exclude, on_copied)
    }

    fn has_atomic_copies(&self) -> bool {
        false
    }

    fn sync_copies(&self, directory: &Path) -> io::Result<()> {
        filesystem::sync(directory)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        // Also remove files on which a privileged guest has set the immutable or append-only flag.
        Tree::open(parent)?.clearing_protection().remove_all(name)
    }

    fn exclusive_bytes(&self, path: &Path) -> io::Result<Option<u64>> {
        allocated_bytes(path).map(Some)
    }

    fn space(&self, base: &Path) -> io::Result<Space> {
        filesystem::space(base)
    }
}
