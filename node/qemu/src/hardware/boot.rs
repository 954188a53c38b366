//! The order in which the firmware tries devices.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::drive::ROOT;
use super::{Device, PluggedDevice};

/// Returns the boot devices in descending order of priority: the devices in `priorities`, and the root disk.
pub(super) fn order<'a>(devices: &'a [PluggedDevice], priorities: &BTreeMap<String, u32>) -> Vec<&'a PluggedDevice> {
    let is_root = |plugged: &PluggedDevice| matches!(&plugged.device, Device::Drive(drive) if drive.name == ROOT);
    let priority_of =
        |plugged: &PluggedDevice| priorities.get(plugged.device.name()).copied().or(is_root(plugged).then_some(0));
    let mut boot_devices: Vec<(u32, &PluggedDevice)> =
        devices.iter().filter_map(|plugged| Some((priority_of(plugged)?, plugged))).collect();
    // With equal priorities, the root disk comes first, and the others keep their order.
    boot_devices.sort_by_key(|(priority, plugged)| (Reverse(*priority), !is_root(plugged)));
    boot_devices.into_iter().map(|(_, plugged)| plugged).collect()
}
