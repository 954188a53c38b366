//! Refuses devices that prevent saving the memory of a VM with `migration.stateful`: shared directories, writable disks
//! that could diverge from the saved memory, and hardware whose state is not saved.

use basalt_model::device::{self, Device};
use basalt_model::instance::{Instance, Kind, Spec};
use basalt_model::keys::instance::MIGRATION_STATEFUL;
use basalt_model::vm_rules::UnsavableDevice;
use basalt_model::volume::Content;
use basalt_model::{ClusterState, ProjectName};
use basalt_types::Map;

use crate::error::Error;

/// A device that prevents saving the memory: its name, and the remedy to suggest.
type Obstacle = (String, &'static str);

/// Checks a VM's new `spec`, ignoring devices that already prevent saving the memory in `current_spec`.
pub(super) fn check(
    state: &ClusterState,
    project: &ProjectName,
    spec: &Spec,
    current_spec: Option<&Spec>,
) -> Result<(), Error> {
    let old_obstacles = current_spec.map(|current_spec| obstacles(state, project, current_spec)).unwrap_or_default();
    refuse_new_obstacle(&old_obstacles, obstacles(state, project, spec))
}

/// Checks a VM whose profiles differ between `old_state` and `new_state`.
pub(super) fn check_profile_user(
    old_state: &ClusterState,
    new_state: &ClusterState,
    vm: &Instance,
) -> Result<(), Error> {
    refuse_new_obstacle(&obstacles(old_state, &vm.project, &vm.spec), obstacles(new_state, &vm.project, &vm.spec))
}

/// Returns the devices that prevent saving the memory of a VM with `migration.stateful`.
fn obstacles(state: &ClusterState, project: &ProjectName, spec: &Spec) -> Vec<Obstacle> {
    if spec.kind != Kind::VirtualMachine || !MIGRATION_STATEFUL.of(&state.expanded_config(project, spec)) {
        return Vec::new();
    }
    let devices = state.expanded_devices(project, spec).into_iter();
    devices
        .filter_map(|(name, properties)| {
            let is_local = spec.devices.contains_key(&name);
            Some((name, remedy(state, project, &properties, is_local)?))
        })
        .collect()
}

/// Returns the remedy if the device prevents saving the memory. `is_local` is false for a device from a profile.
fn remedy(state: &ClusterState, project: &ProjectName, properties: &Map, is_local: bool) -> Option<&'static str> {
    if let Some(device) = UnsavableDevice::of(properties) {
        return Some(device.remedy);
    }
    let directory_remedy = "remove the directory";
    let disk_remedy = "set readonly=true";
    match device::parse(properties).ok()? {
        Device::Passthrough(_) => Some("attach no hardware of the member"),
        // Directory mounts from profiles apply only to containers.
        Device::Mount(_) => is_local.then_some(directory_remedy),
        // A drive is a block device or disk image of the host.
        Device::Drive(drive) => {
            (!drive.readonly && !drive.source.to_lowercase().ends_with(".iso")).then_some(disk_remedy)
        }
        Device::Volume(volume) => {
            let stored_volume = state.volumes_named(&volume.pool, project, &volume.volume).next();
            match stored_volume.map(|volume| volume.content) {
                Some(Content::Files) if volume.path.is_some() => Some(directory_remedy),
                Some(Content::Files | Content::Block) => (!volume.readonly).then_some(disk_remedy),
                Some(Content::Iso) | None => None,
            }
        }
        Device::Root(_) | Device::Nic(_) | Device::Unix(_) | Device::Proxy(_) | Device::Tpm | Device::None => None,
    }
}

fn refuse_new_obstacle(old_obstacles: &[Obstacle], new_obstacles: Vec<Obstacle>) -> Result<(), Error> {
    match new_obstacles.into_iter().find(|obstacle| !old_obstacles.contains(obstacle)) {
        None => Ok(()),
        Some((name, remedy)) => {
            let why = "prevents saving the VM's memory, which migration.stateful=true requires";
            Err(Error::invalid(format!("devices.{name}"), format!("{why}: unset that, or {remedy}")))
        }
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::testing::{self, map};

    use super::*;

    const DISK: &[(&str, &str)] = &[("type", "disk"), ("source", "/dev/sdb")];

    fn vm(config: &[(&str, &str)], disk: &[(&str, &str)]) -> Spec {
        let devices = [("data".to_owned(), map(disk))].into();
        Spec { kind: Kind::VirtualMachine, config: map(config), devices, ..testing::instance("v1").spec }
    }

    #[test]
    fn a_vm_whose_memory_is_saved_writes_to_no_other_disk() {
        let state = ClusterState::default();
        let project = ProjectName::default_project();
        let check = |spec: &Spec, current_spec: Option<&Spec>| check(&state, &project, spec, current_spec);
        let stateful = [("migration.stateful", "true")];
        let refused = vm(&stateful, DISK);
        let why = check(&refused, None).unwrap_err().to_string();
        assert!(why.starts_with("devices.data: prevents saving"), "{why}");
        assert!(check(&refused, Some(&vm(&[], DISK))).is_err(), "the key is new");
        assert!(check(&refused, Some(&refused)).is_ok(), "it was there before");
        let readonly = [DISK, &[("readonly", "true")]].concat();
        assert!(check(&vm(&stateful, &readonly), None).is_ok());
        assert!(check(&vm(&stateful, &[("type", "disk"), ("source", "/srv/a.ISO")]), None).is_ok());
        let nvme = [&readonly[..], &[("io.bus", "nvme")]].concat();
        for (device, remedy) in [
            (&nvme[..], "another io.bus"),
            (&[("type", "nic"), ("io.bus", "usb")], "another io.bus"),
            (&[("type", "tpm")], "remove the TPM"),
            (&[("type", "gpu")], "no hardware of the member"),
            (&[("type", "disk"), ("source", "/srv"), ("path", "/srv")], "remove the directory"),
        ] {
            let why = check(&vm(&stateful, device), None).unwrap_err().to_string();
            assert!(why.ends_with(remedy), "{why}");
        }
        assert!(check(&Spec { kind: Kind::Container, ..refused }, None).is_ok());
    }
}
