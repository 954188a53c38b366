//! The order in which the firmware tries devices.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::drive::ROOT;
use super::{Device, PluggedDevice};

/// Returns the devices to boot from, the first one first: those with a priority, and the root disk.
pub(super) fn order<'a>(plugged: &'a [PluggedDevice], priorities: &BTreeMap<String, u32>) -> Vec<&'a PluggedDevice> {
    let is_root = |attached: &PluggedDevice| matches!(&attached.device, Device::Drive(drive) if drive.name == ROOT);
    let priority =
        |attached: &PluggedDevice| priorities.get(attached.device.name()).copied().or(is_root(attached).then_some(0));
    let mut bootable: Vec<(u32, &PluggedDevice)> =
        plugged.iter().filter_map(|attached| Some((priority(attached)?, attached))).collect();
    // With equal priorities, the root disk comes first, and the others keep their order.
    bootable.sort_by_key(|(priority, attached)| (Reverse(*priority), !is_root(attached)));
    bootable.into_iter().map(|(_, attached)| attached).collect()
}
