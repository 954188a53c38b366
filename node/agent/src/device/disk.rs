//! Builds the disks whose source is a path on the host: directories, files and block devices.

use std::io::ErrorKind;
use std::os::unix::fs::FileTypeExt;
use std::path::PathBuf;

use basalt_driver::Disk;
use basalt_model::device::{Drive, Mount};
use basalt_model::keys::project::RESTRICTED_DEVICES_DISK_PATHS;
use basalt_model::restriction::remedy;
use basalt_runtime::fs;
use basalt_step::StepError;

/// Builds the disk for a host directory or file that a guest mounts. `None` if the source is missing and the device is
/// optional. `allowed_directories` limits the sources of a restricted project.
pub(super) fn build_mount(
    device: &str,
    mount: &Mount,
    allowed_directories: Option<&[String]>,
) -> Result<Option<Disk>, StepError> {
    if !mount.required && is_source_missing(device, &mount.source) {
        return Ok(None);
    }
    Ok(Some(Disk {
        device: device.to_owned(),
        source: resolve_source(device, &mount.source, allowed_directories)?,
        path: Some(mount.path.clone()),
        readonly: mount.readonly,
        options: mount.options.clone(),
        ..Disk::default()
    }))
}

/// Builds the disk for a block device or disk image of the host that a virtual machine uses. `None` if the source is
/// missing and the device is optional.
pub(super) fn build_drive(
    device: &str,
    drive: &Drive,
    allowed_directories: Option<&[String]>,
) -> Result<Option<Disk>, StepError> {
    if !drive.required && is_source_missing(device, &drive.source) {
        return Ok(None);
    }
    let source = resolve_source(device, &drive.source, allowed_directories)?;
    Ok(Some(Disk { device: device.to_owned(), source, readonly: drive.readonly, ..Disk::default() }))
}

/// Whether a source is a block device. If such a source were bind-mounted into a container, the guest would get a
/// device file that it cannot open.
pub(super) async fn is_block_device(source: &str) -> bool {
    tokio::fs::metadata(source).await.is_ok_and(|source_metadata| source_metadata.file_type().is_block_device())
}

/// Whether the source is missing. A disconnected FUSE mount or a stale network mount counts as missing.
fn is_source_missing(device: &str, source: &str) -> bool {
    let missing_kinds =
        [ErrorKind::NotFound, ErrorKind::NotADirectory, ErrorKind::NotConnected, ErrorKind::StaleNetworkFileHandle];
    let is_missing = fs::metadata(source).is_err_and(|error| missing_kinds.contains(&error.kind()));
    if is_missing {
        tracing::info!(device, source, "skipping a disk whose source is not there");
    }
    is_missing
}

/// Converts a VM's disk device that has a `path` (a mount) to a virtual block device (a drive), ignoring the path.
/// `is_instance_device` is false if the device comes from a profile. Returns `None` if the source is missing, is a
/// directory, or is a regular file named by a profile, which is more likely meant for containers.
pub(super) fn mount_as_drive(mount: &Mount, is_instance_device: bool) -> Option<Drive> {
    let is_drive = match fs::metadata(&mount.source) {
        Ok(source_metadata) => {
            source_metadata.file_type().is_block_device() || is_instance_device && source_metadata.is_file()
        }
        Err(_) => false,
    };
    is_drive.then(|| Drive { source: mount.source.clone(), readonly: mount.readonly, required: mount.required })
}

/// Without `allowed_directories`, returns the source as it is. Otherwise resolves all symbolic links, and requires the
/// result to be in one of those directories. Links are resolved because a guest that mounts an allowed directory may
/// have created a link in it that points elsewhere.
fn resolve_source(device: &str, source: &str, allowed_directories: Option<&[String]>) -> Result<PathBuf, StepError> {
    let Some(directories) = allowed_directories else { return Ok(source.into()) };
    // A missing source is a problem of the host, and not a permanent refusal, because it may be mounted later.
    let resolved_source = fs::canonicalize(source);
    let resolved_source =
        resolved_source.map_err(|error| StepError::Host(format!("device {device}: {source}: {error}")))?;
    let contains_source =
        |directory: &String| fs::canonicalize(directory).is_ok_and(|directory| resolved_source.starts_with(directory));
    if directories.iter().any(contains_source) {
        Ok(resolved_source)
    } else {
        Err(StepError::Refused(format!(
            "device {device}: {source}: is outside the directories that the project may use; {}",
            remedy(RESTRICTED_DEVICES_DISK_PATHS.name())
        )))
    }
}

#[cfg(test)]
mod tests {
    use basalt_driver::MountOptions;

    use super::*;

    fn mount_of(source: &std::path::Path, required: bool) -> Mount {
        let source = source.to_str().unwrap().to_owned();
        Mount { source, path: "/mnt".into(), readonly: true, options: MountOptions::default(), required }
    }

    #[test]
    fn only_a_required_source_must_exist() {
        let directory = tempfile::tempdir().unwrap();
        let missing = directory.path().join("missing");
        assert_eq!(build_mount("data", &mount_of(&missing, false), None).unwrap(), None);
        assert!(build_mount("data", &mount_of(&missing, true), None).unwrap().is_some(), "the engine refuses it");
        assert!(build_mount("data", &mount_of(directory.path(), false), None).unwrap().is_some());
        let file = directory.path().join("file");
        std::fs::write(&file, "").unwrap();
        assert_eq!(build_mount("data", &mount_of(&file.join("below"), false), None).unwrap(), None);
    }

    #[test]
    fn a_file_becomes_a_drive_only_as_a_device_of_the_instance() {
        let directory = tempfile::tempdir().unwrap();
        let image = directory.path().join("disk.raw");
        std::fs::write(&image, "").unwrap();
        let as_drive =
            |source: &std::path::Path, is_instance_device| mount_as_drive(&mount_of(source, true), is_instance_device);
        let drive = Drive { source: image.to_str().unwrap().into(), readonly: true, required: true };
        assert_eq!(as_drive(&image, true), Some(drive));
        assert_eq!((as_drive(&image, false), as_drive(directory.path(), true)), (None, None));
        let missing = directory.path().join("missing");
        assert_eq!((as_drive(&missing, true), as_drive(&missing, false)), (None, None));
    }

    #[test]
    fn a_link_does_not_lead_out_of_the_directories() {
        let directory = tempfile::tempdir().unwrap();
        let allowed = directory.path().join("open");
        let forbidden = directory.path().join("shut");
        for path in [&allowed.join("data"), &forbidden] {
            std::fs::create_dir_all(path).unwrap();
        }
        std::os::unix::fs::symlink(&forbidden, allowed.join("out")).unwrap();
        std::os::unix::fs::symlink(allowed.join("data"), allowed.join("in")).unwrap();
        let directories = [allowed.to_str().unwrap().to_owned()];
        let resolve = |name: &str| resolve_source("data", allowed.join(name).to_str().unwrap(), Some(&directories));
        assert_eq!(resolve("data"), Ok(allowed.canonicalize().unwrap().join("data")));
        assert_eq!(resolve("in"), Ok(allowed.canonicalize().unwrap().join("data")));
        let refused = resolve("out").unwrap_err();
        assert!(refused.to_string().contains("restricted.devices.disk.paths") && !refused.is_host_condition());
        assert!(resolve("missing").unwrap_err().is_host_condition(), "it may be mounted later");
    }
}
