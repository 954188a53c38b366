//! Features and free space of the file system that holds a given path.

use std::io;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use basalt_runtime::block_in_place;
use rustix::fs;

use crate::Space;

/// For each file system type: its `statfs` magic number, and the first kernel version (major, minor) that supports
/// idmapped mounts of it.
const IDMAP_SINCE: &[(u64, (u32, u32))] = &[
    (EXT4_MAGIC, (5, 12)),
    (XFS_MAGIC, (5, 12)),
    (0x4D44, (5, 12)), // fat
    (BTRFS_MAGIC, (5, 15)),
    (0xF2F5_2010, (5, 18)), // f2fs
    (0x0102_1994, (6, 3)),  // tmpfs
    (0xCA45_1A4E, (6, 18)), // bcachefs
];
const EXT4_MAGIC: u64 = 0xEF53;
const XFS_MAGIC: u64 = 0x5846_5342;
const ZFS_MAGIC: u64 = 0x2FC1_2FC1;
const BTRFS_MAGIC: u64 = 0x9123_683E;

/// Whether the file system that holds `path` can be mounted with an id map. FUSE (hence zfs-fuse), NFS and overlayfs
/// cannot. Kernel OpenZFS can from 2.2 on: its version is in `/sys/module/zfs/version`.
pub fn supports_idmap_mounts(path: &Path) -> io::Result<bool> {
    let magic = magic(path)?;
    if magic == ZFS_MAGIC {
        let version = basalt_runtime::fs::read_to_string("/sys/module/zfs/version").unwrap_or_default();
        return Ok(
            leading_version(&version).is_some_and(|zfs_version| zfs_version >= (2, 2)) && kernel_version()? >= (5, 12)
        );
    }
    let min_kernel = IDMAP_SINCE.iter().find(|(fs_magic, _)| *fs_magic == magic).map(|(_, min_kernel)| *min_kernel);
    match min_kernel {
        Some(min_kernel) => Ok(kernel_version()? >= min_kernel),
        None => Ok(false),
    }
}

/// Whether `path` is on btrfs.
pub(crate) fn is_btrfs(path: &Path) -> io::Result<bool> {
    Ok(magic(path)? == BTRFS_MAGIC)
}

/// Whether an open file is on btrfs.
pub(crate) fn is_on_btrfs(file: impl std::os::fd::AsFd) -> io::Result<bool> {
    Ok(u64::try_from(fs::fstatfs(file)?.f_type) == Ok(BTRFS_MAGIC))
}

/// Whether direct I/O to `path` is safe. On a file system with data checksums, a buffer that a guest changes during the
/// write can leave a block that cannot be read.
pub(crate) fn suits_direct_io(path: &Path) -> io::Result<bool> {
    Ok([EXT4_MAGIC, XFS_MAGIC].contains(&magic(path)?))
}

fn magic(path: &Path) -> io::Result<u64> {
    block_in_place(|| Ok(u64::try_from(fs::statfs(path)?.f_type).unwrap_or(0)))
}

/// Major and minor version of the running kernel.
pub(crate) fn kernel_version() -> io::Result<(u32, u32)> {
    let release = basalt_runtime::fs::read_to_string("/proc/sys/kernel/osrelease")?;
    leading_version(&release).ok_or_else(|| io::Error::other(format!("kernel release {release:?} is not a version")))
}

/// The first two numbers of a text such as `6.1.0-56-cloud` or `2.2.2-1`.
pub(crate) fn leading_version(text: &str) -> Option<(u32, u32)> {
    let mut numbers = text.trim().split(|c: char| !c.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// Size and use of the file system that holds `path`, without the blocks that are reserved for root.
pub fn space(path: &Path) -> io::Result<Space> {
    let stats = fs::statvfs(path)?;
    let used_blocks = stats.f_blocks.saturating_sub(stats.f_bfree);
    Ok(Space {
        total: used_blocks.saturating_add(stats.f_bavail).saturating_mul(stats.f_frsize),
        used: used_blocks.saturating_mul(stats.f_frsize),
    })
}

/// Bytes that can still be written.
pub(crate) fn free_bytes(path: &Path) -> io::Result<u64> {
    let space = space(path)?;
    Ok(space.total.saturating_sub(space.used))
}

/// Whether the file system is read-only. The kernel remounts a file system read-only when its disk fails.
pub(crate) fn is_readonly(path: &Path) -> io::Result<bool> {
    Ok(fs::statvfs(path)?.f_flag.contains(fs::StatVfsMountFlags::RDONLY))
}

/// Syncs the file system that holds `path`.
pub fn sync(path: &Path) -> io::Result<()> {
    Ok(fs::syncfs(std::fs::File::open(path)?)?)
}

/// Returns the current time in seconds since the Unix epoch, for comparison with file timestamps.
pub fn unix_time() -> i64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    since_epoch.ok().and_then(|since_epoch| i64::try_from(since_epoch.as_secs()).ok()).unwrap_or(0)
}

/// Whether `path` is the root of a mount: it and its parent are on different devices.
pub(crate) fn is_mount_point(path: &Path) -> io::Result<bool> {
    block_in_place(|| {
        let path_stat = match fs::lstat(path) {
            Err(rustix::io::Errno::NOENT) => return Ok(false),
            other => other?,
        };
        let parent_stat = fs::lstat(path.parent().unwrap_or(path))?;
        Ok(path_stat.st_dev != parent_stat.st_dev)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions() {
        assert_eq!(leading_version("6.1.0-56-cloud-amd64\n"), Some((6, 1)));
        assert_eq!(leading_version("2.2.2-1"), Some((2, 2)));
        assert_eq!(leading_version("none"), None);
    }

    #[test]
    fn proc_has_no_idmap_and_is_a_mount() {
        assert!(!supports_idmap_mounts(Path::new("/proc")).unwrap());
        assert!(is_mount_point(Path::new("/proc")).unwrap());
        assert!(!is_readonly(&std::env::temp_dir()).unwrap());
        assert!(!is_mount_point(Path::new("/proc/none-such")).unwrap());
    }
}
