//! Translated owners of files, by mount_setattr(2): neither nix nor rustix has that system call.

#![expect(unsafe_code, reason = "there is no safe wrapper for it")]

use std::io;
use std::os::fd::{AsFd, AsRawFd};

use nix::errno::Errno;
use nix::libc;

/// Gives the files in a detached tree of mounts to the users of a namespace that have the numbers of their owners. Like
/// LXC at start, makes either all of the tree read-only or nothing.
pub(super) fn translate(tree: impl AsFd, users: impl AsFd, readonly: bool) -> io::Result<()> {
    let attributes = libc::mount_attr {
        attr_set: libc::MOUNT_ATTR_IDMAP | if readonly { libc::MOUNT_ATTR_RDONLY } else { 0 },
        attr_clr: 0,
        propagation: 0,
        userns_fd: u64::try_from(users.as_fd().as_raw_fd()).map_err(io::Error::other)?,
    };
    // SAFETY: both descriptors stay open until the call returns. The path is a constant that ends with a zero. The
    // kernel reads `attributes`, of which it gets the size, and writes nothing.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            tree.as_fd().as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH | libc::AT_RECURSIVE,
            &raw const attributes,
            size_of::<libc::mount_attr>(),
        )
    };
    Ok(Errno::result(result).map(drop)?)
}
