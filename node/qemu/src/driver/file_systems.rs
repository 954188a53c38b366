//! Mounts directories in running guests, through their agents. An agent that starts later mounts them by itself: see the list
//! in its share.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_driver::error::CHANGE;
use basalt_driver::{Disk, Error, GuestSpec};
use basalt_model::InstanceId;
use basalt_vm::agent::{Mount, run_script, write_mounts};

use super::QemuDriver;
use super::vm_record::VmRecord;
use crate::hardware::{Device, FileSystem, guest_name};

/// A script that takes longer is killed, in time for the waiting client to see the error. On a busy host, loading the
/// guest's driver takes many seconds.
const TIMEOUT: Duration = Duration::from_secs(40);
/// The arguments are the source, the path and the options. The mount fails until the guest has bound a hot-plugged device.
const MOUNT: &str = r#"grep -qF -- "$1 /" /proc/self/mounts && exit
    mkdir -p "$2" || exit
    for try in $(seq 20); do mount -t virtiofs -o "$3" "$1" "$2" && exit; sleep 1; done
    mount -t virtiofs -o "$3" "$1" "$2""#;
/// Something else may be mounted there, if the guest could not mount the directory.
const UNMOUNT: &str = r#"grep -qF -- "$1 /" /proc/self/mounts && umount -l "$2""#;

/// Returns the directories that a guest's agent mounts when it starts. Those below others come after them.
pub(super) fn mounts(guest: &GuestSpec) -> Vec<Mount> {
    let mut mounted: Vec<&Disk> = guest.disks.iter().filter(|disk| disk.path.is_some()).collect();
    mounted.sort_by(|one, other| one.path.cmp(&other.path));
    let mount = |disk: &Disk| Mount {
        source: guest_name(&disk.device),
        target: disk.path.clone().unwrap_or_default(),
        fstype: "virtiofs".to_owned(),
        options: vec![options(disk.readonly).to_owned()],
    };
    mounted.into_iter().map(mount).collect()
}

/// Returns the directories among some devices.
fn directories<'a>(devices: impl Iterator<Item = &'a Device>) -> Vec<FileSystem> {
    let directories = devices.filter_map(|device| match device {
        Device::FileSystem(directory) => Some(directory.clone()),
        Device::Interface(_) | Device::Drive(_) | Device::Pci(_) | Device::Usb(_) => None,
    });
    directories.collect()
}

fn options(readonly: bool) -> &'static str {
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
        let mut plugged = record.devices.iter().flat_map(|devices| &devices.plugged);
        let is_new = matches!(device, Device::FileSystem(_)) && !plugged.any(|held| held.device.is_same(device));
        if is_new && matches!(self.agent(id).await, Err(Error::Frozen { .. })) {
            let detail = format!("device {}: a paused VM cannot mount it: resume the VM first", device.name());
            return Err(Error::Step { id, doing: CHANGE, detail, source: None });
        }
        Ok(())
    }

    /// Unmounts the directories that are about to be unplugged: those that are neither `wanted` nor `unknown`. Updates
    /// the mount list for the guest agent, and returns the wanted directories.
    pub(super) async fn unmount_removed_directories(
        &self,
        guest: &GuestSpec,
        record: &VmRecord,
        wanted: &[Device],
        unknown: &BTreeSet<&str>,
    ) -> Vec<FileSystem> {
        let plugged = record.devices.iter().flat_map(|devices| &devices.plugged);
        let held = directories(plugged.map(|held| &held.device));
        let wanted = directories(wanted.iter());
        if held.is_empty() && wanted.is_empty() {
            return wanted;
        }
        if let Err(error) = write_mounts(&record.state.join("config"), &mounts(guest)) {
            tracing::warn!(instance = %guest.id, %error, "the guest may not mount its directories when it reboots");
        }
        let is_gone =
            |directory: &&FileSystem| !wanted.contains(directory) && !unknown.contains(directory.name.as_str());
        for directory in held.iter().filter(is_gone) {
            let code = self.in_guest(guest.id, UNMOUNT, directory).await;
            tracing::debug!(instance = %guest.id, device = directory.name, ?code, "unmounted a directory in the guest");
        }
        wanted
    }

    /// Mounts the directories of a running guest that are not mounted yet. Returns an error for each failure.
    pub(super) async fn mount_directories(&self, id: InstanceId, all: &[FileSystem]) -> Vec<Error> {
        let mut errors = Vec::new();
        for directory in all {
            let why = match self.in_guest(id, MOUNT, directory).await {
                // An agent mounts all directories when it starts, and a paused guest has no new ones.
                Ok(0) | Err(Error::NoAgent { .. } | Error::Frozen { .. }) => continue,
                Ok(code) => format!("exit code {code}"),
                Err(error) => error.to_string(),
            };
            let FileSystem { name, path, .. } = directory;
            let detail = format!("device {name}: path: the guest could not mount it at {path} ({why})");
            errors.push(Error::Step { id, doing: CHANGE, detail, source: None });
        }
        errors
    }

    /// Runs one of the scripts above in the guest. Returns its exit code.
    async fn in_guest(&self, id: InstanceId, script: &str, directory: &FileSystem) -> Result<i32, Error> {
        let agent = self.agent_after_resume(id).await?;
        let arguments = [&directory.tag(), &directory.path, options(directory.readonly)];
        run_script(&agent, script, &arguments, TIMEOUT).await.map_err(|error| error.into_driver_error(id))
    }
}
