//! Gives access to a guest's file tree as the guest sees it: symbolic links are followed, and resolved within the tree.
//!
//! The kernel resolves each path in one call (`openat2` with `RESOLVE_IN_ROOT`): absolute links and `..` stay inside,
//! however the guest moves files meanwhile, and the magic links of `/proc` are never followed. A [`Node`] is one entry
//! of the tree, such as a file, directory or symbolic link. It is held by an `O_PATH` descriptor, and its type is
//! checked before it is opened for I/O. All calls block.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use rustix::fs::{self, AtFlags, Dir, Mode, OFlags, RenameFlags, ResolveFlags, Timespec, Timestamps};
use rustix::io::Errno;

use super::{Attributes, Node, NodeKind, invalid_path_error};

/// How often a lookup is repeated while the guest moves directories.
const MAX_TRIES: usize = 100;

/// A guest's `/`.
#[derive(Debug)]
pub struct Chroot {
    root: OwnedFd,
    flags: ResolveFlags,
}

/// A directory in a guest's tree.
#[derive(Debug)]
pub struct Directory {
    node: Node,
}

/// A directory that is being listed.
#[derive(Debug)]
pub struct Listing {
    directory: Directory,
    dir: Dir,
}

impl Chroot {
    /// Opens a trusted directory in which no guest runs. Mounts in it are not entered.
    pub fn open(root: &Path) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root = fs::open(root, flags, Mode::empty())?;
        Ok(Chroot { root, flags: ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS | ResolveFlags::NO_XDEV })
    }

    /// The root of a running process, with everything that is mounted in it. `process` is its open directory in
    /// `/proc`.
    pub fn of_process(process: impl AsFd) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root = fs::openat(process, "root", flags, Mode::empty())?;
        Ok(Chroot { root, flags: ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS })
    }

    /// Returns the entry at `path`. A symbolic link there is followed only if `follows_link` is set.
    pub fn node(&self, path: &Path, follows_link: bool) -> io::Result<Node> {
        let follow_flag = if follows_link { OFlags::empty() } else { OFlags::NOFOLLOW };
        Node::open(self.resolve(path, OFlags::PATH | follow_flag)?)
    }

    /// The directory that contains `path`, and the last component of `path`, which is never `.` or `..`.
    pub fn open_parent(&self, path: &Path) -> io::Result<(Directory, OsString)> {
        let name = path.file_name().ok_or_else(|| invalid_path_error("names no entry"))?;
        let parent = path.parent().unwrap_or(Path::new(""));
        let node = Node::open(self.resolve(parent, OFlags::PATH | OFlags::DIRECTORY)?)?;
        Ok((Directory { node }, name.to_owned()))
    }

    fn resolve(&self, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        let path = if path.as_os_str().is_empty() { Path::new("/") } else { path };
        for _ in 0..MAX_TRIES {
            match fs::openat2(&self.root, path, flags | OFlags::CLOEXEC, Mode::empty(), self.flags) {
                // The kernel could not rule out that a concurrent rename moved the lookup out of the tree: try again.
                Err(Errno::AGAIN) => {}
                result => return Ok(result?),
            }
        }
        Err(Errno::AGAIN.into())
    }
}

impl Directory {
    /// The directory itself.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// One of its entries; a symbolic link is not followed.
    pub fn entry(&self, name: &OsStr) -> io::Result<Node> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Node::open(fs::openat(self.node.fd(), name, flags, Mode::empty())?)
    }

    /// Creates a file and opens it for reading and writing; fails if the name is taken by anything.
    pub fn create(&self, name: &OsStr, mode: u32, append: bool) -> io::Result<File> {
        let mut flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        flags.set(OFlags::APPEND, append);
        let fd = fs::openat(self.node.fd(), name, flags, Mode::from_raw_mode(mode & 0o777))?;
        // Set the mode again, because `openat` has applied the umask.
        fs::fchmod(&fd, Mode::from_raw_mode(mode & 0o7777))?;
        Ok(File::from(fd))
    }

    /// Creates a directory.
    pub fn mkdir(&self, name: &OsStr, mode: u32) -> io::Result<()> {
        fs::mkdirat(self.node.fd(), name, Mode::from_raw_mode(mode & 0o777))?;
        let new_node = self.entry(name)?;
        match new_node.attributes().kind {
            NodeKind::Dir => new_node.chmod(mode),
            // The guest has already replaced the new directory.
            _ => Ok(()),
        }
    }

    /// Removes anything but a directory.
    pub fn unlink(&self, name: &OsStr) -> io::Result<()> {
        Ok(fs::unlinkat(self.node.fd(), name, AtFlags::empty())?)
    }

    /// Removes an empty directory.
    pub fn rmdir(&self, name: &OsStr) -> io::Result<()> {
        Ok(fs::unlinkat(self.node.fd(), name, AtFlags::REMOVEDIR)?)
    }

    /// Moves an entry to another directory or name.
    pub fn rename(&self, name: &OsStr, to: &Directory, new_name: &OsStr, replace: bool) -> io::Result<()> {
        let flags = if replace { RenameFlags::empty() } else { RenameFlags::NOREPLACE };
        Ok(fs::renameat_with(self.node.fd(), name, to.node.fd(), new_name, flags)?)
    }

    /// Creates a symbolic link.
    pub fn symlink(&self, name: &OsStr, target: &Path) -> io::Result<()> {
        Ok(fs::symlinkat(target, self.node.fd(), name)?)
    }

    /// Creates `new_name` in `to` as a hard link to `name`.
    pub fn hard_link(&self, name: &OsStr, to: &Directory, new_name: &OsStr) -> io::Result<()> {
        Ok(fs::linkat(self.node.fd(), name, to.node.fd(), new_name, AtFlags::empty())?)
    }
}

impl Node {
    /// The entry of an open file, even if its name was removed.
    pub fn of_file(file: &File) -> io::Result<Self> {
        Node::open(file.try_clone()?.into())
    }

    /// The target of a symbolic link.
    pub fn link_target(&self) -> io::Result<PathBuf> {
        let target = fs::readlinkat(self.fd(), "", Vec::new())?;
        Ok(PathBuf::from(OsStr::from_bytes(target.as_bytes())))
    }

    /// Opens this regular file for I/O. It is opened through its descriptor in `/proc/self/fd`, so the result is the
    /// same file even if the guest has replaced its path meanwhile.
    pub fn reopen(&self, read: bool, write: bool, append: bool) -> io::Result<File> {
        if self.attributes().kind != NodeKind::File {
            return Err(invalid_path_error("does not refer to a regular file"));
        }
        let mut flags = match (read, write) {
            (true, true) => OFlags::RDWR,
            (false, true) => OFlags::WRONLY,
            (true | false, false) => OFlags::RDONLY,
        };
        flags |= OFlags::CLOEXEC | OFlags::NOCTTY | OFlags::NONBLOCK;
        flags.set(OFlags::APPEND, append);
        Ok(File::from(fs::open(self.proc_path(), flags, Mode::empty())?))
    }

    /// [`Self::reopen`] for reading only.
    pub fn open_for_reading(&self) -> io::Result<File> {
        self.reopen(true, false, false)
    }

    /// [`Self::reopen`] for writing only.
    pub fn open_for_writing(&self) -> io::Result<File> {
        self.reopen(false, true, false)
    }

    /// Sets the times of last access and last modification, in seconds since 1970.
    pub fn set_times(&self, accessed_at: i64, modified_at: i64) -> io::Result<()> {
        let to_timespec = |tv_sec| Timespec { tv_sec, tv_nsec: 0 };
        let times = Timestamps { last_access: to_timespec(accessed_at), last_modification: to_timespec(modified_at) };
        Ok(fs::utimensat(fs::CWD, self.proc_path(), &times, AtFlags::empty())?)
    }

    /// Starts to list this directory.
    pub fn list(self) -> io::Result<Listing> {
        if self.attributes().kind != NodeKind::Dir {
            return Err(Errno::NOTDIR.into());
        }
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let dir = Dir::new(fs::openat(self.fd(), ".", flags, Mode::empty())?)?;
        Ok(Listing { directory: Directory { node: self }, dir })
    }

    /// Magic number of its file system, as in statfs(2).
    pub fn filesystem_magic(&self) -> io::Result<u64> {
        Ok(fs::fstatfs(self.fd())?.f_type as u64)
    }
}

impl Listing {
    /// The next entries, at most `count`; none at the end. Entries that vanish meanwhile are left out.
    pub fn next_entries(&mut self, count: usize) -> io::Result<Vec<(OsString, Attributes)>> {
        let mut entries = Vec::new();
        while entries.len() < count {
            let Some(entry) = self.dir.read() else { break };
            let name = OsString::from_vec(entry?.file_name().to_bytes().to_vec());
            if name == "." || name == ".." {
                continue;
            }
            match self.directory.entry(&name) {
                Ok(node) => entries.push((name, node.attributes().clone())),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(entries)
    }
}

#[cfg(test)]
mod tests;
