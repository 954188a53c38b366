//! Computes the difference between a guest's current and desired devices.

use std::path::PathBuf;

use super::{Device, DeviceEntry};

/// Returns the devices to remove and to add to get from `current` to `desired`. A disk below the path of a changed
/// disk is in both lists, because it is unmounted with that disk.
pub(crate) fn removed_and_added<'a>(
    current: &'a [DeviceEntry],
    desired: &'a [DeviceEntry],
) -> (Vec<&'a DeviceEntry>, Vec<&'a DeviceEntry>) {
    let has_equivalent =
        |all: &[DeviceEntry], entry: &DeviceEntry| all.iter().any(|other| entry.device.is_same(&other.device));
    // Only privileged guests have rules. A guest becomes privileged, or ceases to be, when it starts.
    let is_rule = |entry: &DeviceEntry| matches!(entry.device, Device::CgroupRule(_));
    let keeps_rules = current.iter().any(is_rule) != desired.iter().any(is_rule);
    let stays = |entry: &DeviceEntry| {
        (has_equivalent(current, entry) && has_equivalent(desired, entry)) || (keeps_rules && is_rule(entry))
    };
    let differs = |entry: &&DeviceEntry| !stays(entry);
    let path = |entry: &'a DeviceEntry| entry.device.mount_point();
    let changed_paths: Vec<&PathBuf> = current.iter().chain(desired).filter(differs).filter_map(path).collect();
    let is_below_changed_disk = |entry: &DeviceEntry| {
        entry
            .device
            .mount_point()
            .is_some_and(|mount_point| changed_paths.iter().any(|path| mount_point.starts_with(path)))
    };
    let changed =
        |all: &'a [DeviceEntry]| all.iter().filter(|entry| differs(entry) || is_below_changed_disk(entry)).collect();
    (changed(current), changed(desired))
}

/// Returns the `desired` devices, except that each device that has failed keeps its `current` version.
pub(crate) fn desired_except_failed(
    current: &[DeviceEntry],
    desired: &[DeviceEntry],
    has_failed: impl Fn(&str) -> bool,
) -> Vec<DeviceEntry> {
    let succeeding = desired.iter().filter(|entry| !has_failed(&entry.id()));
    let kept_as_is = current.iter().filter(|entry| has_failed(&entry.id()));
    let mut devices: Vec<DeviceEntry> = succeeding.chain(kept_as_is).cloned().collect();
    // Mount parents first: otherwise a disk could hide another one below its path.
    devices.sort_by(|one, other| one.device.mount_point().cmp(&other.device.mount_point()));
    devices
}
