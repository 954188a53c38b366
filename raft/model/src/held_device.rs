//! Disks and interfaces that a microVM holds until it stops.
//!
//! The owner of a running microVM refuses to detach these devices. If the replicated state accepted their removal, a
//! volume would count as unused, and could be deleted or restored while the guest still has it open. From feature level
//! 10, apply therefore refuses such removals.
//!
//! A `Device::Drive` is a disk that is backed by a block device or an image file of the host.

use crate::device::{self, Device};
use crate::instance::{Config, Devices, Instance, Kind, Spec};
use crate::rejected::invalid;
use crate::{ClusterState, Rejected, microvm};

/// Refuses a profile change that would remove a disk or an interface from `instance`, if that is a running microVM.
/// This check cannot be left to the instance's owner, because the owner cannot undo a change of a profile.
pub fn check_profile_change(
    old_state: &ClusterState,
    new_state: &ClusterState,
    instance: &Instance,
) -> Result<(), Rejected> {
    check_none_detached(held_devices(old_state, instance), || {
        new_state.expanded_devices(&instance.project, &instance.spec)
    })
}

/// Refuses a new `spec` that would remove a storage volume from `instance`, if that is a running microVM. The other
/// devices are checked by the instance's owner, which knows whether they are attached yet.
pub(crate) fn check_volumes(state: &ClusterState, instance: &Instance, spec: &Spec) -> Result<(), Rejected> {
    let mut volumes = held_devices(state, instance);
    volumes.retain(|_, device_config| matches!(device::parse(device_config), Ok(Device::Volume(_))));
    check_none_detached(volumes, || state.expanded_devices(&instance.project, spec))
}

/// Returns the devices of a microVM that is running or starting; none for any other instance.
fn held_devices(state: &ClusterState, instance: &Instance) -> Devices {
    let Instance { project, spec, .. } = instance;
    let is_running_microvm = spec.kind == Kind::VirtualMachine
        && instance.is_running_or_starting()
        && microvm::is_microvm(&state.expanded_config(project, spec));
    if is_running_microvm { state.expanded_devices(project, spec) } else { Devices::new() }
}

fn check_none_detached(old_devices: Devices, new_devices: impl FnOnce() -> Devices) -> Result<(), Rejected> {
    if old_devices.is_empty() {
        return Ok(());
    }
    let new_devices = new_devices();
    match old_devices.into_iter().find(|(name, device_config)| would_detach(device_config, new_devices.get(name))) {
        None => Ok(()),
        Some((name, _)) => {
            Err(invalid(&format!("devices.{name}"), "a microVM cannot lose it while it runs: stop it first"))
        }
    }
}

/// Whether replacing the device `old_config` with `new_config` would detach a disk or an interface from the guest.
fn would_detach(old_config: &Config, new_config: Option<&Config>) -> bool {
    let Ok(old_device) = device::parse(old_config) else { return false };
    match (old_device, new_config.and_then(|config| device::parse(config).ok())) {
        (Device::Drive(old_drive), Some(Device::Drive(new_drive))) => old_drive.source != new_drive.source,
        (Device::Volume(old_disk), Some(Device::Volume(new_disk))) => {
            (old_disk.pool, old_disk.volume) != (new_disk.pool, new_disk.volume)
        }
        (Device::Nic(_), Some(Device::Nic(_))) => false,
        (old_device, _) => matches!(old_device, Device::Drive(_) | Device::Volume(_) | Device::Nic(_)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::instance::Intent;
    use crate::profile::Profile;
    use crate::testing::{self, map};

    type Pairs<'a> = &'a [(&'a str, &'a str)];

    const VOLUME: Pairs<'_> = &[("type", "disk"), ("pool", "p"), ("source", "data")];
    const DRIVE: Pairs<'_> = &[("type", "disk"), ("source", "/dev/sdb")];
    const NIC: Pairs<'_> = &[("type", "nic"), ("network", "net")];

    /// Returns the error for changing the only device in a VM's profile from `from` to `to`, or an empty string if the
    /// change is accepted. An empty list of keys stands for no device.
    fn refusal(engine: &str, intent: Intent, [from, to]: [Pairs<'_>; 2]) -> String {
        let [present, changed] = [from, to].map(|keys| Profile {
            config: map(&[("vm.engine", engine)]),
            devices: (!keys.is_empty()).then(|| ("d".to_owned(), map(keys))).into_iter().collect(),
            ..testing::profile("default")
        });
        let mut state = ClusterState::default();
        let mut vm = testing::instance("v1");
        (vm.spec.kind, vm.desired_run.intent) = (Kind::VirtualMachine, intent);
        let mut after = state.clone();
        let key = (present.project.clone(), present.name.clone());
        state.profiles.insert(key.clone(), present);
        after.profiles.insert(key, changed);
        check_profile_change(&state, &after, &vm).err().map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn a_profile_takes_no_disk_or_interface_from_a_running_microvm() {
        let other = [VOLUME, &[("source", "other")]].concat();
        for change in
            [[VOLUME, &[]], [DRIVE, &[]], [NIC, &[]], [VOLUME, &other], [VOLUME, DRIVE], [NIC, &[("type", "none")]]]
        {
            assert_eq!(
                refusal("micro", Intent::Running, change),
                "devices.d: a microVM cannot lose it while it runs: stop it first"
            );
            assert_eq!(refusal("micro", Intent::Stopped, change), "");
            assert_eq!(refusal("qemu", Intent::Running, change), "");
        }
    }

    #[test]
    fn a_profile_may_add_devices_and_change_their_limits() {
        let limited = [VOLUME, &[("limits.read", "10MB")]].concat();
        let directory: Pairs<'_> = &[("type", "disk"), ("source", "/srv"), ("path", "/srv")];
        for change in [[&[], VOLUME], [VOLUME, &limited], [NIC, NIC], [directory, &[]]] {
            assert_eq!(refusal("micro", Intent::Running, change), "");
        }
    }
}
