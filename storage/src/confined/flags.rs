//! The flags of files and directories that `chattr` sets. A `Node` is a handle to one entry of a directory tree.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

pub use rustix::fs::IFlags as Flags;
use rustix::fs::{self, Mode, OFlags};
use rustix::io::Errno;

use super::{Node, NodeKind};

/// The flags that forbid changes. Only a privileged guest can set them.
pub const PROTECTION: Flags = Flags::IMMUTABLE.union(Flags::APPEND);
/// The flags that copies preserve. All other flags describe how a particular file system stores the data.
pub const PRESERVED: Flags =
    PROTECTION.union(Flags::NODUMP).union(Flags::NOATIME).union(Flags::SYNC).union(Flags::DIRSYNC);

/// Returns all flags of an open file or directory; `None` if its file system has no flags.
fn read_all(file: impl AsFd) -> io::Result<Option<Flags>> {
    match fs::ioctl_getflags(file) {
        Ok(flags) => Ok(Some(flags)),
        Err(Errno::NOTTY | Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns the [preserved](PRESERVED) flags of an open file or directory.
pub fn read(file: impl AsFd) -> io::Result<Flags> {
    Ok(read_all(file)?.map_or(Flags::empty(), |flags| flags & PRESERVED))
}

/// Replaces the [preserved](PRESERVED) flags of an open file or directory, as far as its file system supports them.
/// Returns whether the file has the requested [protection](PROTECTION) flags afterwards; the other flags are only
/// hints.
pub fn write(file: impl AsFd, new_flags: Flags) -> io::Result<bool> {
    let needs_no_protection = !new_flags.intersects(PROTECTION);
    let Some(current_flags) = read_all(&file)? else { return Ok(needs_no_protection) };
    // ZFS fails the whole ioctl if it does not support one of the flags, so retry with smaller sets of flags.
    for flag_mask in [PRESERVED, PROTECTION | Flags::NODUMP, PROTECTION] {
        let flags = current_flags.difference(PRESERVED) | (new_flags & flag_mask);
        if flags == current_flags {
            return Ok(true);
        }
        match fs::ioctl_setflags(&file, flags) {
            Ok(()) => return Ok(true),
            Err(Errno::NOTTY | Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL | Errno::PERM) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(needs_no_protection)
}

impl Node {
    /// Opens a file or directory for ioctls. Returns `None` for other types, because opening them has side effects.
    pub fn open_for_ioctl(&self) -> io::Result<Option<OwnedFd>> {
        if !matches!(self.attributes().kind, NodeKind::File | NodeKind::Dir) {
            return Ok(None);
        }
        Ok(Some(fs::open(self.proc_path(), OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?))
    }

    /// See [`read`].
    pub fn flags(&self) -> io::Result<Flags> {
        self.open_for_ioctl()?.map_or(Ok(Flags::empty()), read)
    }

    /// See [`write()`].
    pub fn set_flags(&self, new_flags: Flags) -> io::Result<bool> {
        self.open_for_ioctl()?.map_or(Ok(true), |descriptor| write(descriptor, new_flags))
    }

    /// Clears the immutable and append-only flags.
    pub fn unprotect(&self) -> io::Result<()> {
        let Some(descriptor) = self.open_for_ioctl()? else { return Ok(()) };
        match read_all(&descriptor)? {
            Some(flags) if flags.intersects(PROTECTION) => {
                Ok(fs::ioctl_setflags(&descriptor, flags.difference(PROTECTION))?)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Makes a change to this entry. If that is not permitted, clears its protection and tries again.
    pub fn with_protection_cleared<T>(&self, change: impl Fn() -> io::Result<T>) -> io::Result<T> {
        match change() {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::PERM) => self.unprotect().and_then(|()| change()),
            result => result,
        }
    }

    /// Like `with_protection_cleared`, but the entry gets its protection back.
    pub fn with_protection_suspended<T>(&self, change: impl Fn() -> io::Result<T>) -> io::Result<T> {
        match change() {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::PERM) => {
                let flags = self.flags()?;
                self.unprotect()?;
                let change_result = change();
                self.set_flags(flags)?;
                change_result
            }
            result => result,
        }
    }
}
