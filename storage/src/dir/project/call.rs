//! Wrappers for the system calls that read and set the project ids and project quotas of ext4 and XFS, which are
//! unrelated to Basalt's projects. Neither nix nor rustix has them.

#![expect(unsafe_code, reason = "no safe wrappers exist for them")]

use std::io;
use std::os::fd::{AsFd, AsRawFd};

use nix::errno::Errno;
use nix::libc;
use rustix::ioctl::{self, Getter, Opcode, Setter, opcode};

/// `struct fsxattr`.
#[repr(C)]
#[derive(Debug, Clone, Copy)]
struct Attributes {
    flags: u32,
    extent_size: u32,
    extent_count: u32,
    project: u32,
    cow_extent_size: u32,
    padding: [u8; 8],
}

/// `FS_IOC_FSGETXATTR`.
const GET_ATTRIBUTES: Opcode = opcode::read::<Attributes>(b'X', 31);
/// `FS_IOC_FSSETXATTR`.
const SET_ATTRIBUTES: Opcode = opcode::write::<Attributes>(b'X', 32);
/// `FS_XFLAG_PROJINHERIT`: new entries of the directory belong to its project.
const PROJECT_INHERIT_FLAG: u32 = 0x200;

/// `PRJQUOTA`.
const PROJECT_QUOTAS: u32 = 2;
/// `Q_GETQUOTA`.
const GET_QUOTA: u32 = 0x80_0007;
/// `Q_SETQUOTA`.
const SET_QUOTA: u32 = 0x80_0008;
/// `QIF_BLIMITS`: only the block limits of a `dqblk` are valid. They are in units of 1 KiB.
const SPACE_LIMITS: u32 = 1;

/// The project of a file or directory; 0 for none.
pub(super) fn project_id(file: impl AsFd) -> io::Result<u32> {
    Ok(attributes(file)?.project)
}

/// Assigns a file or directory to a project. New entries of a directory inherit the project.
pub(super) fn assign_project(file: impl AsFd, project: u32, is_directory: bool) -> io::Result<()> {
    let old_attributes = attributes(&file)?;
    let flags = if is_directory { old_attributes.flags | PROJECT_INHERIT_FLAG } else { old_attributes.flags };
    let new_attributes = Attributes { flags, project, ..old_attributes };
    // SAFETY: this operation reads one `struct fsxattr`.
    unsafe { ioctl::ioctl(file, Setter::<SET_ATTRIBUTES, Attributes>::new(new_attributes))? };
    Ok(())
}

fn attributes(file: impl AsFd) -> io::Result<Attributes> {
    // SAFETY: this operation writes one `struct fsxattr`.
    Ok(unsafe { ioctl::ioctl(file, Getter::<GET_ATTRIBUTES, Attributes>::new())? })
}

/// Usage and limit of a quota project.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Quota {
    /// Bytes in use.
    pub(super) used_bytes: u64,
    /// Number of inodes in use.
    pub(super) inode_count: u64,
    /// Hard limit in bytes; 0 for no limit.
    pub(super) limit_bytes: u64,
}

/// The quota of a project on the file system of an open file.
pub(super) fn quota(file: impl AsFd, project: u32) -> io::Result<Quota> {
    let mut dqblk = quota_block(0);
    match quotactl(GET_QUOTA, file, project, &mut dqblk) {
        // XFS reports a project without usage or limits as missing.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Quota::default()),
        result => result.map(|()| Quota {
            used_bytes: dqblk.dqb_curspace,
            inode_count: dqblk.dqb_curinodes,
            limit_bytes: dqblk.dqb_bhardlimit.saturating_mul(1024),
        }),
    }
}

/// Limits a project to this number of bytes; 0 removes the limit.
pub(super) fn set_limit(file: impl AsFd, project: u32, bytes: u64) -> io::Result<()> {
    quotactl(SET_QUOTA, file, project, &mut quota_block(bytes.div_ceil(1024)))
}

fn quota_block(limit_kib: u64) -> libc::dqblk {
    libc::dqblk {
        dqb_bhardlimit: limit_kib,
        dqb_bsoftlimit: 0,
        dqb_curspace: 0,
        dqb_ihardlimit: 0,
        dqb_isoftlimit: 0,
        dqb_curinodes: 0,
        dqb_btime: 0,
        dqb_itime: 0,
        dqb_valid: SPACE_LIMITS,
    }
}

fn quotactl(command: u32, file: impl AsFd, project: u32, quota: &mut libc::dqblk) -> io::Result<()> {
    // SAFETY: the descriptor stays open until the call returns. The kernel reads or writes one `struct if_dqblk`, which
    // is `dqblk` here.
    let result = unsafe {
        libc::syscall(
            libc::SYS_quotactl_fd,
            file.as_fd().as_raw_fd(),
            // The kernel's macro `QCMD(command, type)`.
            (command << 8) | PROJECT_QUOTAS,
            project,
            &raw mut *quota,
        )
    };
    Ok(Errno::result(result).map(drop)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn structures_have_the_size_that_the_kernel_expects() {
        assert_eq!((GET_ATTRIBUTES, SET_ATTRIBUTES), (0x801C_581F, 0x401C_5820));
        assert_eq!(size_of::<libc::dqblk>(), 72);
    }
}
