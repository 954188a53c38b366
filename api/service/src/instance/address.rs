//! Handles the fixed addresses of network interfaces in copies. They must be unique on a network, but the LXD and Incus
//! clients send the addresses of the source instance when they copy or refresh it.

use basalt_model::device::{self, Parent};
use basalt_model::instance::Devices;
use basalt_model::keys::nic;
use basalt_model::{ClusterState, ProjectName};
use basalt_types::Map;

/// Keys of fixed addresses and routes.
const FIXED_ADDRESS_KEYS: [&str; 5] = [
    nic::HWADDR.name(),
    nic::IPV4_ADDRESS.name(),
    nic::IPV6_ADDRESS.name(),
    nic::IPV4_ROUTES.name(),
    nic::IPV6_ROUTES.name(),
];
/// Value that disables an address. Any number of interfaces may have it.
const NO_ADDRESS: &str = "none";

/// Removes the fixed addresses of `source_devices` from the interfaces in `requested_devices`. `current_devices` are
/// the devices that the copy already has. If an interface has its own address there, that address replaces the removed
/// one, unless it is an IP address and the interface moves to another network. Returns a warning for each removal.
pub(crate) fn remove_source_addresses(
    requested_devices: &mut Devices,
    source_devices: &Devices,
    current_devices: &Devices,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, device) in requested_devices {
        let Some(source_device) = source_devices.get(name) else { continue };
        let current_device = current_devices.get(name);
        let has_same_parent =
            current_device.is_some_and(|current_device| nic_parent(current_device) == nic_parent(device));
        for key in FIXED_ADDRESS_KEYS {
            let current_address = if has_same_parent || key == nic::HWADDR.name() {
                current_device.and_then(|device| device.get(key))
            } else {
                None
            };
            let is_source_address = |address: &&String| {
                *address != NO_ADDRESS && source_device.get(key) == Some(*address) && current_address != Some(*address)
            };
            let Some(requested_address) = device.get(key).filter(is_source_address) else { continue };
            let effect = current_address.map_or_else(|| "is left out".to_owned(), |address| format!("stays {address}"));
            warnings.push(format!(
                "devices.{name}.{key} {effect}: {requested_address} belongs to another instance or subnet"
            ));
            match current_address {
                Some(address) => device.insert(key.to_owned(), address.clone()),
                None => device.remove(key),
            };
        }
    }
    warnings
}

/// Like [`remove_source_addresses`], for a copy that is refreshed. The copy also keeps its fixed addresses for which
/// the request has no value.
pub(crate) fn drop_source_addresses_keeping_own(
    requested_devices: &mut Devices,
    source_devices: &Devices,
    current_devices: &Devices,
) {
    remove_source_addresses(requested_devices, source_devices, current_devices);
    for (name, device) in requested_devices {
        let Some(current_device) = current_devices.get(name).filter(|current_device| {
            nic_parent(current_device).is_some() && nic_parent(current_device) == nic_parent(device)
        }) else {
            continue;
        };
        for (key, value) in current_device
            .iter()
            .filter(|(key, value)| FIXED_ADDRESS_KEYS.contains(&key.as_str()) && *value != NO_ADDRESS)
        {
            device.entry(key.clone()).or_insert_with(|| value.clone());
        }
    }
}

/// Returns the fixed addresses of `devices` that a new instance of `project` cannot have, by device.
pub(crate) fn unavailable_addresses(state: &ClusterState, project: &ProjectName, devices: &Devices) -> Devices {
    let unavailable_in = |device: &Map| -> Map {
        let is_free = |key: &str| {
            state.can_keep_fixed_address(project, device, key) && state.can_keep_routes(project, device, key)
        };
        let is_taken = |key: &str| FIXED_ADDRESS_KEYS.contains(&key) && !is_free(key);
        device.iter().filter(|(key, _)| is_taken(key)).map(|(key, value)| (key.clone(), value.clone())).collect()
    };
    devices.iter().map(|(name, device)| (name.clone(), unavailable_in(device))).collect()
}

/// Describes each address in a result of [`unavailable_addresses`].
pub(crate) fn describe_unavailable(addresses_by_device: &Devices) -> Vec<String> {
    let entries =
        addresses_by_device.iter().flat_map(|(name, addresses)| addresses.iter().map(move |address| (name, address)));
    entries
        .map(|(name, (key, address))| format!("devices.{name}.{key}: {address} is not available on its network"))
        .collect()
}

/// Returns what an interface is attached to.
fn nic_parent(device_config: &Map) -> Option<Parent> {
    device::parse(device_config).ok()?.nic().map(|nic| nic.parent.clone())
}

#[cfg(test)]
mod tests {
    use basalt_model::testing::map;

    use super::*;

    fn nic(network: &str, mac: &str, ip: &str) -> Devices {
        let all = [("type", "nic"), ("network", network), ("hwaddr", mac), ("ipv4.address", ip)];
        let set: Vec<_> = all.into_iter().filter(|(_, value)| !value.is_empty()).collect();
        [("eth0".to_owned(), map(&set))].into()
    }

    #[test]
    fn addresses_of_the_source_give_way_to_own_ones() {
        let one = "00:16:3e:00:00:01";
        let two = "00:16:3e:00:00:02";
        let three = "00:16:3e:00:00:03";
        let source = nic("lab", one, "10.9.0.5");
        for (requested, current, expected, warning_count) in [
            (source.clone(), Devices::new(), nic("lab", "", ""), 2),
            (source.clone(), nic("lab", two, "10.9.0.6"), nic("lab", two, "10.9.0.6"), 2),
            (source.clone(), nic("other", two, "10.8.0.6"), nic("lab", two, ""), 2),
            (source.clone(), nic("lab", "", "10.9.0.5"), nic("lab", "", "10.9.0.5"), 1),
            (nic("lab", three, "10.9.0.7"), nic("lab", two, "10.9.0.6"), nic("lab", three, "10.9.0.7"), 0),
        ] {
            let mut devices = requested;
            let warnings = remove_source_addresses(&mut devices, &source, &current);
            assert_eq!((devices, warnings.len()), (expected, warning_count), "{current:?}: {warnings:?}");
        }
        let mut devices = source.clone();
        assert!(remove_source_addresses(&mut devices, &Devices::new(), &Devices::new()).is_empty());
        assert_eq!(devices, source, "another device");
    }
}
