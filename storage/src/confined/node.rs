//! One entry of a file tree, such as a file or a directory. The entry is held by an `O_PATH` descriptor, so that all
//! operations affect the same inode, even if another process replaces the entry's name meanwhile.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use rustix::fs::{self, AtFlags, FileType, Gid, Mode, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;

/// Type of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeKind {
    File,
    Dir,
    Symlink,
    Fifo,
    Socket,
    CharDevice,
    BlockDevice,
}

/// Attributes of an entry, as reported by `lstat`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attributes {
    /// Type of the entry.
    pub kind: NodeKind,
    /// Permission bits with set-uid, set-gid and sticky.
    pub mode: u32,
    /// User id of the file owner.
    pub uid: u32,
    /// Group id of the file.
    pub gid: u32,
    /// Length in bytes.
    pub size: u64,
    /// Bytes on disk.
    pub allocated_bytes: u64,
    /// Number of hard links.
    pub link_count: u64,
    /// Device and inode: equal for two names of one file.
    pub device_and_inode: (u64, u64),
    /// Last modification of the content, in seconds and nanoseconds since 1970.
    pub modified: (i64, u32),
    /// Time of the last status change (ctime), which no user can set, in seconds and nanoseconds since 1970.
    pub ctime: (i64, u32),
    /// Device number of a device node.
    pub device: u64,
}

/// One entry. Symbolic links are never followed.
#[derive(Debug)]
pub struct Node {
    fd: OwnedFd,
    attributes: Attributes,
}

impl Node {
    pub(crate) fn open(fd: OwnedFd) -> io::Result<Self> {
        let stat = fs::fstat(&fd)?;
        let kind = match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile => NodeKind::File,
            FileType::Directory => NodeKind::Dir,
            FileType::Symlink => NodeKind::Symlink,
            FileType::Fifo => NodeKind::Fifo,
            FileType::Socket => NodeKind::Socket,
            FileType::CharacterDevice => NodeKind::CharDevice,
            FileType::BlockDevice => NodeKind::BlockDevice,
            FileType::Unknown => return Err(io::Error::other("the entry is of an unknown type")),
        };
        let attributes = Attributes {
            kind,
            mode: stat.st_mode & 0o7777,
            uid: stat.st_uid,
            gid: stat.st_gid,
            size: u64::try_from(stat.st_size).unwrap_or(0),
            // `st_blocks` counts units of 512 bytes.
            allocated_bytes: u64::try_from(stat.st_blocks).unwrap_or(0) * 512,
            link_count: stat.st_nlink,
            device_and_inode: (stat.st_dev, stat.st_ino),
            modified: (stat.st_mtime, u32::try_from(stat.st_mtime_nsec).unwrap_or(0)),
            ctime: (stat.st_ctime, u32::try_from(stat.st_ctime_nsec).unwrap_or(0)),
            device: stat.st_rdev,
        };
        Ok(Node { fd, attributes })
    }

    /// Returns the attributes from when the entry was opened.
    pub fn attributes(&self) -> &Attributes {
        &self.attributes
    }

    /// Changes owner and group. The kernel then clears the set-uid bits and capabilities of a file.
    pub fn chown(&self, uid: u32, gid: u32) -> io::Result<()> {
        let uid = Uid::from_raw(uid);
        let gid = Gid::from_raw(gid);
        Ok(fs::chownat(&self.fd, "", Some(uid), Some(gid), AtFlags::EMPTY_PATH)?)
    }

    /// Changes the mode. Refused for a symbolic link, which has none.
    pub fn chmod(&self, mode: u32) -> io::Result<()> {
        if self.attributes.kind == NodeKind::Symlink {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "a symbolic link has no mode"));
        }
        Ok(fs::chmod(self.proc_path().as_str(), Mode::from_raw_mode(mode & 0o7777))?)
    }

    /// Sets the times of last access and modification to `modified_at`, in seconds and nanoseconds since 1970.
    pub fn set_modified(&self, modified_at: (i64, u32)) -> io::Result<()> {
        let (seconds, nanos) = modified_at;
        let time = Timespec { tv_sec: seconds, tv_nsec: nanos.into() };
        let times = Timestamps { last_access: time, last_modification: time };
        Ok(fs::utimensat(fs::CWD, self.proc_path().as_str(), &times, AtFlags::empty())?)
    }

    /// Returns the names of the entry's extended attributes; none if the file system does not support them.
    pub fn xattr_names(&self) -> io::Result<Vec<OsString>> {
        let mut names = vec![0u8; 1024];
        loop {
            match fs::listxattr(self.proc_path().as_str(), names.as_mut_slice()) {
                Ok(length) => {
                    names.truncate(length);
                    let names = names.split(|byte| *byte == 0).filter(|name| !name.is_empty());
                    return Ok(names.map(|name| OsString::from_vec(name.to_vec())).collect());
                }
                // The buffer is too small. Retry with a larger one, up to 1 MiB.
                Err(Errno::RANGE) if names.len() < 1 << 20 => names.resize(names.len() * 4, 0),
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => return Ok(Vec::new()),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// One extended attribute, if it exists.
    pub fn xattr(&self, name: impl AsRef<OsStr>) -> io::Result<Option<Vec<u8>>> {
        let mut value = vec![0u8; 256];
        loop {
            match fs::getxattr(self.proc_path().as_str(), name.as_ref(), value.as_mut_slice()) {
                Ok(length) => {
                    value.truncate(length);
                    return Ok(Some(value));
                }
                // The buffer is too small. Retry with a larger one, up to 128 KiB.
                Err(Errno::RANGE) if value.len() < 1 << 17 => value.resize(value.len() * 8, 0),
                Err(Errno::NODATA | Errno::OPNOTSUPP | Errno::NOSYS) => {
                    return Ok(None);
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Sets an extended attribute.
    pub fn set_xattr(&self, name: impl AsRef<OsStr>, value: &[u8]) -> io::Result<()> {
        let name = name.as_ref();
        if name.as_bytes().contains(&0) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the attribute name contains a zero byte"));
        }
        Ok(fs::setxattr(self.proc_path().as_str(), name, value, XattrFlags::empty())?)
    }

    /// Removes an extended attribute.
    pub fn remove_xattr(&self, name: impl AsRef<OsStr>) -> io::Result<()> {
        Ok(fs::removexattr(self.proc_path().as_str(), name.as_ref())?)
    }

    /// Removes the entry's ACLs, such as those that a new entry has inherited from its directory.
    pub fn remove_acls(&self) -> io::Result<()> {
        let mut acls = self.xattr_names()?.into_iter().filter(|name| name.as_bytes().starts_with(b"system.posix_acl_"));
        acls.try_for_each(|name| self.remove_xattr(name))
    }

    pub(crate) fn fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }

    /// Path of the descriptor in `/proc`. The kernel resolves it to exactly this entry, even if that is a symbolic
    /// link.
    pub(crate) fn proc_path(&self) -> String {
        format!("/proc/self/fd/{}", self.fd.as_raw_fd())
    }
}
