//! Finds the host's disks that hold a directory or file.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use basalt_runtime::{block_in_place, fs};
use rustix::fs::{AtFlags, CWD, StatxFlags, major, minor, statx};

/// Major and minor number of a block device.
pub type BlockDevice = (u32, u32);

/// Returns the disks that store the file `path`. If `path` is a block device, returns the disk that contains this
/// device. A partition is replaced by its disk, because the kernel applies I/O limits only to whole disks.
///
/// # Errors
/// There is no such disk: the file system is remote, in memory, or ZFS.
pub fn disks_of(path: &Path) -> io::Result<BTreeSet<BlockDevice>> {
    let metadata = fs::metadata(path)?;
    let device = if metadata.file_type().is_block_device() { metadata.rdev() } else { metadata.dev() };
    // Files on Btrfs, for example, have an anonymous device number instead of their disk's.
    let devices = if major(device) == 0 { devices_of_mount(path)? } else { vec![(major(device), minor(device))] };
    devices.into_iter().map(whole_disk).collect()
}

fn whole_disk((major, minor): BlockDevice) -> io::Result<BlockDevice> {
    let directory = format!("/sys/dev/block/{major}:{minor}");
    if !fs::exists(Path::new(&directory).join("partition")) {
        return Ok((major, minor));
    }
    // In sysfs, the directory of a partition is a subdirectory of its disk's directory.
    let disk = fs::read_to_string(format!("{directory}/../dev"))?;
    parse_device_number(&disk).ok_or_else(|| io::Error::other(format!("{disk:?} is not a disk device number")))
}

/// Returns the block devices of a file system whose files have an anonymous device number.
fn devices_of_mount(path: &Path) -> io::Result<Vec<BlockDevice>> {
    block_in_place(|| {
        let id = statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID)?.stx_mnt_id;
        let mounts = std::fs::read_to_string("/proc/self/mountinfo")?;
        let (kind, source) = find_mount(&mounts, id).unwrap_or(("unknown", ""));
        if kind != "btrfs" {
            return Err(io::Error::other(format!("its file system ({kind}) is not on a disk of its own")));
        }
        // Drop the error kind: with `NotFound`, callers would assume that the directory is missing.
        let metadata =
            std::fs::metadata(source).map_err(|error| io::Error::other(format!("its disk {source}: {error}")))?;
        let device = metadata.rdev();
        btrfs_devices(Path::new("/sys/fs/btrfs"), (major(device), minor(device)))
    })
}

/// Returns all devices of the Btrfs file system that has the device `number`.
fn btrfs_devices(sysfs: &Path, number: BlockDevice) -> io::Result<Vec<BlockDevice>> {
    for entry in fs::read_dir(sysfs)? {
        let disks = fs::read_dir(entry?.path().join("devices")).into_iter().flatten();
        let numbers =
            disks.filter_map(|disk| parse_device_number(&fs::read_to_string(disk.ok()?.path().join("dev")).ok()?));
        let numbers: Vec<BlockDevice> = numbers.collect();
        if numbers.contains(&number) {
            return Ok(numbers);
        }
    }
    Ok(vec![number])
}

/// Finds a mount in a mount table. Returns its type and its source.
fn find_mount(mounts: &str, id: u64) -> Option<(&str, &str)> {
    let id = id.to_string();
    let line = mounts.lines().find(|line| line.split(' ').next() == Some(id.as_str()))?;
    let mut fields = line.split_once(" - ")?.1.split(' ');
    Some((fields.next()?, fields.next()?))
}

/// Parses numbers as the kernel writes them: `8:16`.
fn parse_device_number(numbers: &str) -> Option<BlockDevice> {
    let (major, minor) = numbers.trim().split_once(':')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_has_a_type_and_a_source() {
        let mounts = "24 30 0:22 / /proc rw,nosuid shared:12 - proc proc rw\n\
                      30 1 0:26 /@ / rw,relatime shared:1 - btrfs /dev/vda2 rw,ssd,subvol=/@\n\
                      300 30 0:40 / /tank rw - zfs tank/data rw,xattr\n";
        assert_eq!(find_mount(mounts, 30), Some(("btrfs", "/dev/vda2")));
        assert_eq!(find_mount(mounts, 300), Some(("zfs", "tank/data")));
        assert_eq!(find_mount(mounts, 3), None);
    }

    #[test]
    fn a_file_system_without_a_disk_is_named() {
        let refused = disks_of(Path::new("/proc")).unwrap_err().to_string();
        assert_eq!(refused, "its file system (proc) is not on a disk of its own");
        assert_eq!(disks_of(Path::new("/no/such")).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn all_devices_of_a_btrfs_mirror_are_found() {
        let sysfs = tempfile::tempdir().unwrap();
        for (device, number) in [("a/devices/sda", "8:0"), ("b/devices/sdb", "8:16"), ("b/devices/sdc", "8:32")] {
            let directory = sysfs.path().join(device);
            std::fs::create_dir_all(&directory).unwrap();
            std::fs::write(directory.join("dev"), number).unwrap();
        }
        let found = BTreeSet::from_iter(btrfs_devices(sysfs.path(), (8, 32)).unwrap());
        assert_eq!(found, BTreeSet::from([(8, 16), (8, 32)]));
    }

    /// Checks all block devices of the host that runs the test.
    #[test]
    fn a_partition_belongs_to_a_disk() {
        for entry in std::fs::read_dir("/sys/class/block").into_iter().flatten() {
            let directory = entry.unwrap().path();
            let device = Path::new("/dev").join(directory.file_name().unwrap());
            if device.exists() {
                let number = parse_device_number(&std::fs::read_to_string(directory.join("dev")).unwrap()).unwrap();
                let is_disk = disks_of(&device).unwrap().contains(&number);
                assert_eq!(is_disk, !directory.join("partition").exists(), "{}", device.display());
            }
        }
    }
}
