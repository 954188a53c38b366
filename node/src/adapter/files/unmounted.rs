//! Refuses file access to a path of a stopped container that lies on one of its disk devices.
//!
//! Disk devices are mounted only while the container runs. While it is stopped, such a path leads into the root disk: a
//! download would miss the disk's files, and an upload would later be hidden by the mount.

use std::path::Path;

use basalt_model::ClusterState;
use basalt_model::device::Device;
use basalt_model::instance::Instance;
use basalt_port::PortError;

/// Refuses a path on a disk that is not mounted. The error explains how to reach the disk's files.
pub(super) fn check(state: &ClusterState, container: &Instance, path: &Path) -> Result<(), PortError> {
    if container.is_running_or_starting() {
        return Ok(());
    }
    let path = Path::new("/").join(path);
    for (name, device) in state.parsed_devices(&container.project, &container.spec) {
        let (mount_point, alternative) = match device {
            Device::Mount(mount) => (Some(mount.path), "use its source on the host".to_owned()),
            Device::Volume(disk) => (
                disk.path,
                format!("use `basalt storage volume file` with volume {} of pool {}", disk.volume, disk.pool),
            ),
            _ => continue,
        };
        if let Some(mount_point) = mount_point
            && path.starts_with(&mount_point)
        {
            return Err(PortError::Invalid(format!(
                "{mount_point} is the disk {name}, which is mounted only while the container runs: start it, or {alternative}"
            )));
        }
    }
    Ok(())
}
