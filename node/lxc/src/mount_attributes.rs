//! Sets the attributes of a whole tree of mounts with mount_setattr(2), which neither nix nor rustix wraps.

#![expect(unsafe_code, reason = "there is no safe wrapper for it")]

use std::io;
use std::os::fd::{AsFd, AsRawFd};

use basalt_model::mount::MountFlag;
use nix::errno::Errno;
use nix::libc;

const UNCHANGED: libc::mount_attr = libc::mount_attr { attr_set: 0, attr_clr: 0, propagation: 0, userns_fd: 0 };

/// Makes a detached tree of mounts id-mapped with `user_namespace`.
pub(crate) fn make_id_mapped(tree: impl AsFd, user_namespace: impl AsFd) -> io::Result<()> {
    let userns_fd = u64::try_from(user_namespace.as_fd().as_raw_fd()).map_err(io::Error::other)?;
    mount_setattr_recursive(tree, libc::mount_attr { attr_set: libc::MOUNT_ATTR_IDMAP, userns_fd, ..UNCHANGED })
}

/// Adds options to a mount and to all mounts below it.
pub(crate) fn add_flags(tree: impl AsFd, flags: &[MountFlag]) -> io::Result<()> {
    let mut attributes = UNCHANGED;
    for flag in flags {
        let attribute = match flag {
            MountFlag::NoAtime => libc::MOUNT_ATTR_NOATIME,
            MountFlag::NoDev => libc::MOUNT_ATTR_NODEV,
            MountFlag::NoDirAtime => libc::MOUNT_ATTR_NODIRATIME,
            MountFlag::NoExec => libc::MOUNT_ATTR_NOEXEC,
            MountFlag::NoSuid => libc::MOUNT_ATTR_NOSUID,
            MountFlag::RelAtime => libc::MOUNT_ATTR_RELATIME,
            MountFlag::ReadOnly => libc::MOUNT_ATTR_RDONLY,
            MountFlag::StrictAtime => libc::MOUNT_ATTR_STRICTATIME,
        };
        // The three atime flags are values of one field, which must be cleared first.
        if matches!(flag, MountFlag::NoAtime | MountFlag::RelAtime | MountFlag::StrictAtime) {
            attributes.attr_clr |= libc::MOUNT_ATTR__ATIME;
            attributes.attr_set &= !libc::MOUNT_ATTR__ATIME;
        }
        attributes.attr_set |= attribute;
    }
    mount_setattr_recursive(tree, attributes)
}

fn mount_setattr_recursive(tree: impl AsFd, attributes: libc::mount_attr) -> io::Result<()> {
    // SAFETY: the descriptor stays open until the call returns. The path is a NUL-terminated constant. The kernel
    // only reads `attributes`, and is passed its exact size.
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
