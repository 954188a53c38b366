//! Confined file access: the only way in which the host opens files in a tree that a guest or an image controls.
//!
//! Every path is relative to a [`Tree`] and is resolved by `openat2` with `RESOLVE_BENEATH`, `RESOLVE_NO_SYMLINKS`,
//! `RESOLVE_NO_MAGICLINKS` and `RESOLVE_NO_XDEV`: no component may be a symbolic link, `..` or a mount. So nothing
//! outside the tree is opened, created, changed or removed, whatever the tree contains and however it changes
//! meanwhile. A path that is too long for one call is resolved in pieces, each beneath the one before.
//!
//! Absolute paths and `..` are refused with `InvalidInput` before the kernel is asked; a symbolic link in the path is
//! `ELOOP`. All calls block; use them from a blocking task.

pub mod acl;
// A tree as its guest sees it: symbolic links are followed, and resolved within the tree.
mod chroot;
pub mod flags;
mod node;
mod walk;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use basalt_runtime::ignore_missing;
use rustix::fs::{self, AtFlags, Mode, OFlags, ResolveFlags};

pub use chroot::{Chroot, Directory, Listing};
pub use node::{Attributes, Node, NodeKind};
pub use walk::{Entry, MAX_DEPTH, MAX_PATH, Visit, check_depth};

const RESOLVE: ResolveFlags = ResolveFlags::BENEATH
    .union(ResolveFlags::NO_SYMLINKS)
    .union(ResolveFlags::NO_MAGICLINKS)
    .union(ResolveFlags::NO_XDEV);

/// Longest path that the kernel resolves in one call.
const MAX_PATH_PIECE_BYTES: usize = 4095;

/// A directory tree that no operation leaves.
#[derive(Debug)]
pub struct Tree {
    root: OwnedFd,
    /// Whether removals clear the immutable and append-only flags: see `Tree::clearing_protection`.
    clears_protection: bool,
}

/// The parent directory of an entry, and the entry's name.
struct Location<'a> {
    parent: Parent<'a>,
    name: &'a OsStr,
}

enum Parent<'a> {
    Root(BorrowedFd<'a>),
    Inner(OwnedFd),
}

impl AsFd for Parent<'_> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Parent::Root(fd) => *fd,
            Parent::Inner(fd) => fd.as_fd(),
        }
    }
}

impl Tree {
    /// Opens `root`, a path that only the host controls: symbolic links in it are followed.
    pub fn open(root: &Path) -> io::Result<Self> {
        let root = fs::open(root, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        Ok(Tree { root, clears_protection: false })
    }

    /// Makes removals clear the immutable and append-only flags that a privileged guest can set. This is not the
    /// default: elsewhere, such as in a backup repository, the flags are an administrator's protection.
    pub fn clearing_protection(self) -> Self {
        Tree { clears_protection: true, ..self }
    }

    /// Opens a directory of this tree as a tree of its own.
    pub fn subtree(&self, path: impl AsRef<Path>) -> io::Result<Tree> {
        let root = self.resolve(path.as_ref(), OFlags::PATH | OFlags::DIRECTORY)?;
        Ok(Tree { root, clears_protection: self.clears_protection })
    }

    /// Opens a regular file for reading. Anything else (a pipe, a device) is refused without being opened.
    pub fn open_file(&self, path: impl AsRef<Path>) -> io::Result<File> {
        self.open_regular(path.as_ref(), OFlags::RDONLY)
    }

    /// Opens an existing regular file for writing, without truncating it.
    pub fn open_for_write(&self, path: impl AsRef<Path>) -> io::Result<File> {
        self.open_regular(path.as_ref(), OFlags::WRONLY)
    }

    /// Creates a file; fails if the name is taken by anything.
    pub fn create(&self, path: impl AsRef<Path>, mode: u32) -> io::Result<File> {
        let location = self.locate(path.as_ref())?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let fd = fs::openat(&location.parent, location.name, flags, Mode::from_raw_mode(mode & 0o777))?;
        // The umask must not apply.
        fs::fchmod(&fd, Mode::from_raw_mode(mode))?;
        Ok(File::from(fd))
    }

    /// Writes `bytes` to `path` atomically, even across a crash. A file or symbolic link there is replaced, never
    /// written through.
    pub fn replace(&self, path: impl AsRef<Path>, bytes: &[u8], mode: u32) -> io::Result<()> {
        let path = path.as_ref();
        let mut name = OsString::from(".basalt-");
        name.push(path.file_name().ok_or_else(|| invalid_path_error("names no file"))?);
        let temporary_path = path.with_file_name(name);
        ignore_missing(self.remove(&temporary_path))?;
        let mut file = self.create(&temporary_path, mode)?;
        io::Write::write_all(&mut file, bytes)?;
        file.sync_data()?;
        self.rename(&temporary_path, path)
    }

    /// Creates a directory.
    pub fn mkdir(&self, path: impl AsRef<Path>, mode: u32) -> io::Result<()> {
        let location = self.locate(path.as_ref())?;
        fs::mkdirat(&location.parent, location.name, Mode::from_raw_mode(mode & 0o777))?;
        self.node(path)?.chmod(mode)
    }

    /// Creates a symbolic link to `target`, which is not checked.
    pub fn symlink(&self, target: impl AsRef<Path>, path: impl AsRef<Path>) -> io::Result<()> {
        let location = self.locate(path.as_ref())?;
        Ok(fs::symlinkat(target.as_ref(), &location.parent, location.name)?)
    }

    /// Creates a hard link to `existing_path`, which must be in the tree. Symbolic links are not followed.
    pub fn hard_link(&self, existing_path: impl AsRef<Path>, path: impl AsRef<Path>) -> io::Result<()> {
        let from = self.locate(existing_path.as_ref())?;
        let to = self.locate(path.as_ref())?;
        Ok(fs::linkat(&from.parent, from.name, &to.parent, to.name, AtFlags::empty())?)
    }

    /// Creates a named pipe.
    pub fn mkfifo(&self, path: impl AsRef<Path>, mode: u32) -> io::Result<()> {
        self.mknod(path, NodeKind::Fifo, mode, 0)
    }

    /// Creates a pipe, a socket without a listener, or a device node; other kinds are refused.
    pub fn mknod(&self, path: impl AsRef<Path>, kind: NodeKind, mode: u32, device: u64) -> io::Result<()> {
        let kind = match kind {
            NodeKind::Fifo => fs::FileType::Fifo,
            NodeKind::Socket => fs::FileType::Socket,
            NodeKind::CharDevice => fs::FileType::CharacterDevice,
            NodeKind::BlockDevice => fs::FileType::BlockDevice,
            NodeKind::File | NodeKind::Dir | NodeKind::Symlink => {
                return Err(invalid_path_error("would not refer to a special file"));
            }
        };
        let location = self.locate(path.as_ref())?;
        fs::mknodat(&location.parent, location.name, kind, Mode::from_raw_mode(mode & 0o777), device)?;
        self.node(path)?.chmod(mode)
    }

    /// Moves an entry inside the tree; replaces an existing file.
    pub fn rename(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
        let from = self.locate(from.as_ref())?;
        let to = self.locate(to.as_ref())?;
        Ok(fs::renameat(&from.parent, from.name, &to.parent, to.name)?)
    }

    /// The target of a symbolic link.
    pub fn readlink(&self, path: impl AsRef<Path>) -> io::Result<PathBuf> {
        let location = self.locate(path.as_ref())?;
        let target = fs::readlinkat(&location.parent, location.name, Vec::new())?;
        Ok(PathBuf::from(OsStr::from_bytes(target.as_bytes())))
    }

    /// Returns a handle of a directory entry, to read and change its attributes. A symbolic link is not followed.
    pub fn node(&self, path: impl AsRef<Path>) -> io::Result<Node> {
        Node::open(self.lookup(path.as_ref())?)
    }

    /// Returns the attributes of an entry. A symbolic link is not followed.
    pub fn stat(&self, path: impl AsRef<Path>) -> io::Result<Attributes> {
        Ok(self.node(path)?.attributes().clone())
    }

    /// Whether the entry exists.
    pub fn exists(&self, path: impl AsRef<Path>) -> io::Result<bool> {
        match self.lookup(path.as_ref()) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Removes a file, symbolic link, pipe or empty directory.
    pub fn remove(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let location = self.locate(path.as_ref())?;
        match self.unlink(location.parent.as_fd(), location.name) {
            Err(error) if error.kind() == io::ErrorKind::IsADirectory => {
                Ok(fs::unlinkat(&location.parent, location.name, AtFlags::REMOVEDIR)?)
            }
            result => result,
        }
    }

    /// Changes owner and group of an entry. A symbolic link is not followed.
    pub fn chown(&self, path: impl AsRef<Path>, uid: u32, gid: u32) -> io::Result<()> {
        self.node(path)?.chown(uid, gid)
    }

    /// Changes the mode of a file or directory.
    pub fn chmod(&self, path: impl AsRef<Path>, mode: u32) -> io::Result<()> {
        self.node(path)?.chmod(mode)
    }

    /// Makes the entries of the root directory durable.
    pub fn sync(&self) -> io::Result<()> {
        Ok(fs::fsync(self.reopen()?)?)
    }

    /// Opens the root directory as a regular descriptor, for operations that `O_PATH` descriptors do not support.
    pub fn reopen(&self) -> io::Result<OwnedFd> {
        self.resolve(Path::new(""), OFlags::DIRECTORY)
    }

    /// Opens a directory with `O_PATH`. Calls relative to the descriptor are not confined, so use it only to inspect
    /// entries by names of a single component.
    pub fn open_directory(&self, path: impl AsRef<Path>) -> io::Result<OwnedFd> {
        self.resolve(path.as_ref(), OFlags::PATH | OFlags::DIRECTORY)
    }

    /// Removes anything but a directory. The kernel checks the immutable and append-only flags before the file type. So
    /// `EISDIR` implies that neither the directory nor its parent has these flags, and the caller can go on to `rmdir`.
    fn unlink(&self, parent: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
        match fs::unlinkat(parent, name, AtFlags::empty()) {
            Err(rustix::io::Errno::PERM) if self.clears_protection => {
                // Clear the immutable and append-only flags of the parent (the empty path) and of the entry.
                for path in [Path::new(""), Path::new(name)] {
                    Node::open(resolve_at(parent, path, OFlags::PATH)?)?.unprotect()?;
                }
                Ok(fs::unlinkat(parent, name, AtFlags::empty())?)
            }
            result => Ok(result?),
        }
    }

    fn open_regular(&self, path: &Path, flags: OFlags) -> io::Result<File> {
        // Check the type first, without opening: opening a device or a pipe already has effects.
        let node = Node::open(self.lookup(path)?)?;
        if node.attributes().kind != NodeKind::File {
            return Err(invalid_path_error("is not a regular file"));
        }
        let file = File::from(self.resolve(path, flags | OFlags::NONBLOCK | OFlags::NOCTTY)?);
        if !file.metadata()?.is_file() {
            return Err(invalid_path_error("is not a regular file"));
        }
        Ok(file)
    }

    /// An `O_PATH` handle of the entry itself: with `O_PATH | O_NOFOLLOW` the kernel opens a trailing link, not its
    /// target.
    fn lookup(&self, path: &Path) -> io::Result<OwnedFd> {
        self.resolve(path, OFlags::PATH)
    }

    fn resolve(&self, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        resolve_at(self.root.as_fd(), check_relative(path)?, flags)
    }

    fn locate<'a>(&'a self, path: &'a Path) -> io::Result<Location<'a>> {
        let path = check_relative(path)?;
        let name = path.file_name().ok_or_else(|| invalid_path_error("names no entry"))?;
        let parent = match path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => {
                Parent::Inner(self.resolve(parent, OFlags::PATH | OFlags::DIRECTORY)?)
            }
            Some(_) | None => Parent::Root(self.root.as_fd()),
        };
        Ok(Location { parent, name })
    }
}

fn resolve_at(root: BorrowedFd<'_>, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
    let mut parent = Parent::Root(root);
    let mut rest = path.as_os_str().as_bytes();
    while rest.len() > MAX_PATH_PIECE_BYTES {
        let split_offset = rest[..MAX_PATH_PIECE_BYTES]
            .iter()
            .rposition(|byte| *byte == b'/')
            .ok_or(rustix::io::Errno::NAMETOOLONG)?;
        // `O_NOFOLLOW` is left out here, so that a symbolic link at the end of a piece fails with `ELOOP`, as a link in
        // the middle of a piece does.
        parent =
            Parent::Inner(resolve_piece(parent.as_fd(), &rest[..=split_offset], OFlags::PATH | OFlags::DIRECTORY)?);
        rest = &rest[split_offset..];
        while let [b'/', tail @ ..] = rest {
            rest = tail;
        }
    }
    resolve_piece(parent.as_fd(), rest, flags | OFlags::NOFOLLOW)
}

fn resolve_piece(root: BorrowedFd<'_>, path: &[u8], flags: OFlags) -> io::Result<OwnedFd> {
    let path = OsStr::from_bytes(if path.is_empty() { b"." } else { path });
    loop {
        match fs::openat2(root, path, flags | OFlags::CLOEXEC, Mode::empty(), RESOLVE) {
            // The kernel could not rule out that a concurrent rename moved the lookup out of the tree: try again.
            Err(rustix::io::Errno::AGAIN) => {}
            result => return Ok(result?),
        }
    }
}

/// Accepts relative paths of plain names only.
fn check_relative(path: &Path) -> io::Result<&Path> {
    for part in path.components() {
        match part {
            Component::Normal(_) | Component::CurDir => {}
            Component::ParentDir => return Err(invalid_path_error("contains ..")),
            Component::RootDir | Component::Prefix(_) => return Err(invalid_path_error("is absolute")),
        }
    }
    if path.as_os_str().as_bytes().contains(&0) {
        return Err(invalid_path_error("contains a zero byte"));
    }
    Ok(path)
}

fn invalid_path_error(problem: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, format!("the path {problem}"))
}

#[cfg(test)]
mod tests;
