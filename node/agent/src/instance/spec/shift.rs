//! Checks the disks with `shift=true`. Such a disk is an id-mapped mount: the kernel translates the uid and gid of its
//! files for the container, without changing the files. Every file system in the disk's source must support that.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use basalt_driver::Disk;
use basalt_model::keys::disk::{RECURSIVE, SHIFT};
use basalt_runtime::fs;
use basalt_step::StepError;
use basalt_storage::supports_idmap_mounts;

use crate::device::MissingDevices;

/// Removes from `disks` those that cannot be shifted. Each returned error names the directory whose file system lacks
/// id-mapped mounts.
pub(super) fn remove_unshiftable(disks: &mut Vec<Disk>) -> MissingDevices {
    let failed_devices: MissingDevices =
        disks.iter().filter_map(|disk| Some((disk.device.clone(), check_shiftable(disk).err()?))).collect();
    disks.retain(|disk| failed_devices.iter().all(|(device, _)| *device != disk.device));
    failed_devices
}

fn check_shiftable(disk: &Disk) -> Result<(), StepError> {
    if !disk.options.is_id_mapped {
        return Ok(());
    }
    let mountinfo = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let device = &disk.device;
    let hint = match find_unshiftable_mount(disk, &mountinfo) {
        Ok(None) => return Ok(()),
        Ok(Some(directory)) if directory == disk.source => "use raw.idmap instead".to_owned(),
        Ok(Some(directory)) => format!("exclude {} with {RECURSIVE}=false", directory.display()),
        // The engine reports the missing source.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(StepError::Host(format!("device {device}: {}: {error}", disk.source.display()))),
    };
    let reason = "a file system there has no id-mapped mounts on this member";
    Err(StepError::Refused(format!("device {device}: {SHIFT}: {reason}: {hint}")))
}

/// Finds a directory of the disk whose file system does not support id-mapped mounts.
fn find_unshiftable_mount(disk: &Disk, mountinfo: &str) -> io::Result<Option<PathBuf>> {
    if !supports_idmap_mounts(&disk.source)? {
        return Ok(Some(disk.source.clone()));
    }
    if disk.options.is_non_recursive {
        return Ok(None);
    }
    let source = fs::canonicalize(&disk.source)?;
    let mount_points = mount_points_below(mountinfo, &source);
    Ok(mount_points.into_iter().find(|directory| !supports_idmap_mounts(directory).unwrap_or(false)))
}

/// Returns the mount points below a directory.
fn mount_points_below(mountinfo: &str, directory: &Path) -> Vec<PathBuf> {
    // The mount point is the fifth field of a line. White space and backslashes in it are escaped in octal.
    let mount_points = mountinfo.lines().filter_map(|line| line.split(' ').nth(4));
    let mount_points = mount_points.map(|mount_point| {
        PathBuf::from(
            mount_point.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\"),
        )
    });
    mount_points.filter(|mount_point| mount_point != directory && mount_point.starts_with(directory)).collect()
}

#[cfg(test)]
mod tests {
    use basalt_driver::MountOptions;

    use super::*;

    #[test]
    fn mounts_below_a_directory_are_found() {
        let mounts = "30 1 8:1 / / rw - ext4 /dev/sda1 rw\n31 30 8:2 / /srv rw - ext4 /dev/sda2 rw\n\
                      32 31 0:50 / /srv/my\\040data rw - nfs4 server:/ rw\n33 30 0:51 / /srv2 rw - tmpfs tmpfs rw\n";
        assert_eq!(mount_points_below(mounts, Path::new("/srv")), [Path::new("/srv/my data")]);
        assert_eq!(mount_points_below(mounts, Path::new("/")).len(), 3);
    }

    #[test]
    fn a_disk_that_cannot_be_shifted_is_named() {
        let disk = |source: &str, shift| Disk {
            device: "data".into(),
            source: source.into(),
            path: Some("/data".into()),
            options: MountOptions { is_id_mapped: shift, ..MountOptions::default() },
            ..Disk::default()
        };
        let good = [disk("/proc", false), disk("/no/such", true)];
        let mut disks = good.to_vec();
        assert_eq!((remove_unshiftable(&mut disks), &disks[..]), (MissingDevices::new(), &good[..]));
        disks = vec![disk("/proc", true)];
        let refused = remove_unshiftable(&mut disks);
        assert_eq!((disks.len(), refused.len(), refused[0].0.as_str()), (0, 1, "data"));
        let refused = refused[0].1.to_string();
        assert!(refused.starts_with("device data: shift: ") && refused.ends_with("use raw.idmap instead"), "{refused}");
    }
}
