//! Computes the difference between a guest's current and desired devices.

use std::path::PathBuf;

use super::{Device, DeviceEntry};

/// Returns the devices to remove and the devices to add to get from `current_devices` to `desired_devices`. A disk
/// below the path of a changed disk is in both lists, because it is unmounted with that disk.
pub(crate) fn removed_and_added<'a>(
    current_devices: &'a [DeviceEntry],
    desired_devices: &'a [DeviceEntry],
) -> (Vec<&'a DeviceEntry>, Vec<&'a DeviceEntry>) {
    let has_equivalent =
        |entries: &[DeviceEntry], entry: &DeviceEntry| entries.iter().any(|e| entry.device.is_same(&e.device));
    // Only privileged guests have device cgroup rules. If only one of the two lists has rules, the guest is to become
    // privileged or unprivileged. That change takes effect only at its next start, so the rules are left as they are.
    let is_rule = |entry: &DeviceEntry| matches!(entry.device, Device::CgroupRule(_));
    let keeps_rules = current_devices.iter().any(is_rule) != desired_devices.iter().any(is_rule);
    let is_unchanged = |entry: &DeviceEntry| {
        (has_equivalent(current_devices, entry) && has_equivalent(desired_devices, entry))
            || (keeps_rules && is_rule(entry))
    };
    let is_changed = |entry: &&DeviceEntry| !is_unchanged(entry);
    let mount_point_of = |entry: &'a DeviceEntry| entry.device.mount_point();
    let changed_paths: Vec<&PathBuf> =
        current_devices.iter().chain(desired_devices).filter(is_changed).filter_map(mount_point_of).collect();
    let is_below_changed_disk = |entry: &DeviceEntry| {
        entry
            .device
            .mount_point()
            .is_some_and(|mount_point| changed_paths.iter().any(|path| mount_point.starts_with(path)))
    };
    let select_changed = |entries: &'a [DeviceEntry]| {
        entries.iter().filter(|entry| is_changed(entry) || is_below_changed_disk(entry)).collect()
    };
    (select_changed(current_devices), select_changed(desired_devices))
}

/// Returns the desired devices, except that a device whose change has failed stays as it is in `current_devices`.
/// `has_failed` is called with a device's id.
pub(crate) fn desired_except_failed(
    current_devices: &[DeviceEntry],
    desired_devices: &[DeviceEntry],
    has_failed: impl Fn(&str) -> bool,
) -> Vec<DeviceEntry> {
    let updated_devices = desired_devices.iter().filter(|entry| !has_failed(&entry.id()));
    let unchanged_devices = current_devices.iter().filter(|entry| has_failed(&entry.id()));
    let mut devices: Vec<DeviceEntry> = updated_devices.chain(unchanged_devices).cloned().collect();
    // Mount parents first: otherwise a disk could hide another one below its path.
    devices.sort_by(|a, b| a.device.mount_point().cmp(&b.device.mount_point()));
    devices
}
