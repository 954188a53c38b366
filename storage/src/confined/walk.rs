//! Walks and removes directory trees, with one file descriptor per level. A `Tree` is a directory that no operation can
//! escape from, and a `Node` is an open file, directory or other entry in it.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use basalt_runtime::ignore_missing;
use rustix::fs::{self, AtFlags, Dir, FileType, OFlags};

use super::{Node, NodeKind, Tree, resolve_at};

/// One entry of a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub name: OsString,
    /// Whether it is a directory (links are not).
    pub is_dir: bool,
}

/// When a walk visits an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Visit {
    /// The walk has reached the entry. A directory is visited in this way before its content.
    Enter,
    /// The walk has finished the content of a directory.
    Leave,
}

/// Maximum directory depth in a volume: the directory `rootfs`, and 512 levels of the guest below it. Deeper trees are
/// refused, because a walk keeps a file descriptor open for each level. No regular image comes close to this depth.
pub const MAX_DEPTH: usize = 513;
/// Longest path in a volume: that of a file in the deepest directory, if all names have 255 bytes.
pub const MAX_PATH: usize = (MAX_DEPTH + 1) * 256;
/// Maximum number of directories that a removal holds open.
const MAX_OPEN_DIRECTORIES: usize = 64;

impl Tree {
    /// The entries of a directory, sorted by name.
    pub fn read_dir(&self, path: impl AsRef<Path>) -> io::Result<Vec<Entry>> {
        let dir = self.resolve(path.as_ref(), OFlags::DIRECTORY)?;
        list_entries(dir.as_fd())
    }

    /// Calls `visit` for every entry, the root (as the empty path) first, and again when it leaves a directory.
    pub fn walk<E: From<io::Error>>(
        &self,
        visit: &mut dyn FnMut(&Path, &Node, Visit) -> Result<(), E>,
    ) -> Result<(), E> {
        self.walk_below(Path::new(""), visit)
    }

    /// Walks `directory`, with paths relative to it. The depth limit is still counted from the root of the tree, so
    /// this function refuses the same directories as [`Tree::walk`].
    pub fn walk_below<E: From<io::Error>>(
        &self,
        directory: &Path,
        visit: &mut dyn FnMut(&Path, &Node, Visit) -> Result<(), E>,
    ) -> Result<(), E> {
        let root = Node::open(self.resolve(directory, OFlags::PATH | OFlags::DIRECTORY)?)?;
        let mut path = PathBuf::new();
        visit(&path, &root, Visit::Enter)?;
        descend(&root, &mut path, directory.components().count(), visit)?;
        visit(&path, &root, Visit::Leave)
    }

    /// Removes everything in the tree but the root directory, at any depth. A directory below
    /// `MAX_OPEN_DIRECTORIES` levels is first moved to the root. An entry that cannot be removed does not stop the
    /// removal of the others.
    pub fn clear(&self) -> io::Result<()> {
        let mut moved_count = 0;
        loop {
            let entries = list_entries(self.resolve(Path::new(""), OFlags::DIRECTORY)?.as_fd())?;
            if entries.is_empty() {
                return Ok(());
            }
            self.remove_each(self.root.as_fd(), &entries, 0, &mut moved_count)?;
        }
    }

    /// Removes an entry and everything below it. Succeeds if the entry does not exist.
    pub fn remove_all(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let path = path.as_ref();
        match self.stat(path) {
            Ok(attributes) if attributes.kind == NodeKind::Dir => {
                self.subtree(path)?.clear()?;
                self.remove(path)
            }
            Ok(_) => self.remove(path),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Tries to remove all entries, and returns the first error. `moved_count` counts the directories that were moved
    /// to the root.
    fn remove_each(
        &self,
        parent: BorrowedFd<'_>,
        entries: &[Entry],
        depth: usize,
        moved_count: &mut u64,
    ) -> io::Result<()> {
        let mut result = Ok(());
        for entry in entries {
            result = result.and(self.remove_below(parent, &entry.name, depth, moved_count));
        }
        result
    }

    /// Removes the entry `name` of `parent`, and everything below that entry.
    fn remove_below(
        &self,
        parent: BorrowedFd<'_>,
        name: &OsStr,
        depth: usize,
        moved_count: &mut u64,
    ) -> io::Result<()> {
        match ignore_missing(self.unlink(parent, name)) {
            Err(error) if error.kind() == io::ErrorKind::IsADirectory => {}
            result => return result,
        }
        if depth >= MAX_OPEN_DIRECTORIES {
            *moved_count += 1;
            // Move the directory to the root, where the next iteration of `clear` removes it.
            return Ok(fs::renameat(parent, name, &self.root, format!(".basalt-deep-{moved_count}"))?);
        }
        let dir = resolve_at(parent, Path::new(name), OFlags::DIRECTORY)?;
        self.remove_each(dir.as_fd(), &list_entries(dir.as_fd())?, depth + 1, moved_count)?;
        match fs::unlinkat(parent, name, AtFlags::REMOVEDIR) {
            Err(rustix::io::Errno::NOENT) => Ok(()),
            result => Ok(result?),
        }
    }
}

/// Refuses the directory at `path` if it is nested too deeply.
pub fn check_depth(path: &Path, depth: usize) -> io::Result<()> {
    if depth <= MAX_DEPTH {
        return Ok(());
    }
    let leading_components: PathBuf = path.components().take(5).collect();
    let limit = MAX_DEPTH - 1;
    Err(io::Error::other(format!(
        "the tree below {leading_components:?} is deeper than {limit} directories: remove or flatten it"
    )))
}

fn descend<E: From<io::Error>>(
    dir: &Node,
    path: &mut PathBuf,
    depth: usize,
    visit: &mut dyn FnMut(&Path, &Node, Visit) -> Result<(), E>,
) -> Result<(), E> {
    check_depth(path, depth)?;
    let entries = list_entries(resolve_at(dir.fd(), Path::new(""), OFlags::DIRECTORY)?.as_fd())?;
    for entry in entries {
        let node = match resolve_at(dir.fd(), Path::new(&entry.name), OFlags::PATH) {
            // A running guest may have removed the entry since the directory was listed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            result => Node::open(result?)?,
        };
        path.push(&entry.name);
        visit(path, &node, Visit::Enter)?;
        if node.attributes().kind == NodeKind::Dir {
            descend(&node, path, depth + 1, visit)?;
            visit(path, &node, Visit::Leave)?;
        }
        path.pop();
    }
    Ok(())
}

fn list_entries(dir: BorrowedFd<'_>) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for entry in Dir::read_from(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_bytes();
        if name == b"." || name == b".." {
            continue;
        }
        let kind = match entry.file_type() {
            FileType::Unknown => {
                FileType::from_raw_mode(fs::statat(dir, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW)?.st_mode)
            }
            file_type => file_type,
        };
        entries.push(Entry { name: OsString::from_vec(name.to_vec()), is_dir: kind == FileType::Directory });
    }
    entries.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(entries)
}
