//! Mounts virtiofs directories in running guests, through their guest agents. A guest agent that starts later mounts
//! them by itself, from the list in its configuration directory.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_driver::error::LIVE_UPDATE_STEP;
use basalt_driver::{Disk, Error, GuestSpec};
use basalt_model::InstanceId;
use basalt_vm::agent::{Mount, run_script, write_mounts};

use super::QemuDriver;
use super::vm_record::VmRecord;
use crate::hardware::{Device, FileSystem, name_in_guest};

/// Time limit for the scripts below. It is short enough that the waiting API client still sees the error, and long
/// enough for the guest to load its virtiofs driver, which takes many seconds on a busy host.
const SCRIPT_TIME_LIMIT: Duration = Duration::from_secs(40);
/// Mounts a directory unless it is mounted already. The arguments are the source (the virtiofs tag), the mount point
/// and the options. The script retries, because mounting fails until the guest's driver has bound a hot-plugged device.
const MOUNT_SCRIPT: &str = r#"grep -qF -- "$1 /" /proc/self/mounts && exit
    mkdir -p "$2" || exit
    for try in $(seq 20); do mount -t virtiofs -o "$3" "$1" "$2" && exit; sleep 1; done
    mount -t virtiofs -o "$3" "$1" "$2""#;
/// Unmounts a directory, with the same arguments. It first checks that the source is mounted: if the guest could not
/// mount the source, another file system may be at the mount point, and must stay.
const UNMOUNT_SCRIPT: &str = r#"grep -qF -- "$1 /" /proc/self/mounts && umount -l "$2""#;

/// Returns the directories that a guest's agent mounts when it starts, with parents before their children.
pub(super) fn guest_mounts(guest: &GuestSpec) -> Vec<Mount> {
    // A disk device with a `path` is a shared directory, and `path` is its mount point in the guest.
    let mut directory_disks: Vec<&Disk> = guest.disks.iter().filter(|disk| disk.path.is_some()).collect();
    directory_disks.sort_by(|a, b| a.path.cmp(&b.path));
    let to_mount = |disk: &Disk| Mount {
        source: name_in_guest(&disk.device),
        target: disk.path.clone().unwrap_or_default(),
        fstype: "virtiofs".to_owned(),
        options: vec![access_option(disk.readonly).to_owned()],
    };
    directory_disks.into_iter().map(to_mount).collect()
}

/// Returns the virtiofs directories among `devices`.
fn shared_directories<'a>(devices: impl Iterator<Item = &'a Device>) -> Vec<FileSystem> {
    let directories = devices.filter_map(|device| match device {
        Device::FileSystem(directory) => Some(directory.clone()),
        Device::Interface(_) | Device::Drive(_) | Device::Pci(_) | Device::Usb(_) => None,
    });
    directories.collect()
}

fn access_option(readonly: bool) -> &'static str {
    if readonly { "ro" } else { "rw" }
}

impl QemuDriver {
    /// Refuses to add a directory to a paused guest, which would not mount it when it resumes.
    pub(super) async fn check_mountable(
        &self,
        id: InstanceId,
        record: &VmRecord,
        device: &Device,
    ) -> Result<(), Error> {
        let mut plugged_devices = record.devices.iter().flat_map(|devices| &devices.plugged);
        let is_new = matches!(device, Device::FileSystem(_))
            && !plugged_devices.any(|plugged_device| plugged_device.device.is_same(device));
        if is_new && matches!(self.require_guest_agent(id).await, Err(Error::Frozen { .. })) {
            let detail = format!("device {}: a paused VM cannot mount it: resume the VM first", device.name());
            return Err(Error::StepFailed { id, action: LIVE_UPDATE_STEP, detail, source: None });
        }
        Ok(())
    }

    /// Unmounts the directories that are about to be unplugged: those in neither `desired_devices` nor
    /// `unavailable_names`. The latter names the devices that are configured but currently unusable, which stay as they
    /// are. Updates the mount list for the guest agent, and returns the desired directories.
    pub(super) async fn unmount_removed_directories(
        &self,
        guest: &GuestSpec,
        record: &VmRecord,
        desired_devices: &[Device],
        unavailable_names: &BTreeSet<&str>,
    ) -> Vec<FileSystem> {
        let plugged_devices = record.devices.iter().flat_map(|devices| &devices.plugged);
        let current_directories = shared_directories(plugged_devices.map(|plugged| &plugged.device));
        let desired_directories = shared_directories(desired_devices.iter());
        if current_directories.is_empty() && desired_directories.is_empty() {
            return desired_directories;
        }
        if let Err(error) = write_mounts(&record.state_directory.join("config"), &guest_mounts(guest)) {
            tracing::warn!(instance = %guest.id, %error, "the guest may not mount its directories when it reboots");
        }
        let is_removed = |directory: &&FileSystem| {
            !desired_directories.contains(directory) && !unavailable_names.contains(directory.name.as_str())
        };
        for directory in current_directories.iter().filter(is_removed) {
            let exit_code = self.run_mount_script(guest.id, UNMOUNT_SCRIPT, directory).await;
            tracing::debug!(instance = %guest.id, device = directory.name, code = ?exit_code, "unmounted a directory in the guest");
        }
        desired_directories
    }

    /// Mounts the directories of a running guest that are not mounted yet. Returns an error for each failure.
    pub(super) async fn mount_directories(&self, id: InstanceId, directories: &[FileSystem]) -> Vec<Error> {
        let mut errors = Vec::new();
        for directory in directories {
            let reason = match self.run_mount_script(id, MOUNT_SCRIPT, directory).await {
                // These two errors are harmless. A guest agent that is not running yet mounts all directories when it
                // starts, and `check_mountable` refuses to add a directory to a paused guest.
                Ok(0) | Err(Error::NoAgent { .. } | Error::Frozen { .. }) => continue,
                Ok(code) => format!("exit code {code}"),
                Err(error) => error.to_string(),
            };
            let FileSystem { name, path, .. } = directory;
            let detail = format!("device {name}: path: the guest could not mount it at {path} ({reason})");
            errors.push(Error::StepFailed { id, action: LIVE_UPDATE_STEP, detail, source: None });
        }
        errors
    }

    /// Runs one of the scripts above in the guest. Returns its exit code.
    async fn run_mount_script(&self, id: InstanceId, script: &str, directory: &FileSystem) -> Result<i32, Error> {
        let agent = self.wait_for_guest_agent(id).await?;
        let arguments = [&directory.mount_tag(), &directory.path, access_option(directory.readonly)];
        run_script(&agent, script, &arguments, SCRIPT_TIME_LIMIT).await.map_err(|error| error.into_driver_error(id))
    }
}
