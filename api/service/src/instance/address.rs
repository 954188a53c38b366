//! Fixed addresses of interfaces. They must be unique on a network, but the LXD and Incus clients send the addresses of
//! the source when they copy or refresh an instance.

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

/// Removes the fixed addresses of `source` from the interfaces in `given`. An interface that has its own address in
/// `current` keeps it, unless it is an IP address and the interface moves to another network. Returns a warning for
/// each removed address.
pub(crate) fn remove_source_addresses(given: &mut Devices, source: &Devices, current: &Devices) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, properties) in given {
        let Some(source_properties) = source.get(name) else { continue };
        let own = current.get(name);
        let has_same_parent = own.is_some_and(|own| nic_parent(own) == nic_parent(properties));
        for key in FIXED_ADDRESS_KEYS {
            let own =
                if has_same_parent || key == nic::HWADDR.name() { own.and_then(|own| own.get(key)) } else { None };
            let is_source_address =
                |sent: &&String| *sent != NO_ADDRESS && source_properties.get(key) == Some(*sent) && own != Some(*sent);
            let Some(sent) = properties.get(key).filter(is_source_address) else { continue };
            let effect = own.map_or_else(|| "is left out".to_owned(), |own| format!("stays {own}"));
            warnings.push(format!("devices.{name}.{key} {effect}: {sent} belongs to another instance or subnet"));
            match own {
                Some(own) => properties.insert(key.to_owned(), own.clone()),
                None => properties.remove(key),
            };
        }
    }
    warnings
}

/// Like [`remove_source_addresses`], for a copy that is refreshed: it also keeps the addresses that its source does not
/// fix.
pub(crate) fn keep_own_addresses(given: &mut Devices, source: &Devices, current: &Devices) {
    remove_source_addresses(given, source, current);
    for (name, properties) in given {
        let Some(own) =
            current.get(name).filter(|own| nic_parent(own).is_some() && nic_parent(own) == nic_parent(properties))
        else {
            continue;
        };
        for (key, value) in
            own.iter().filter(|(key, value)| FIXED_ADDRESS_KEYS.contains(&key.as_str()) && *value != NO_ADDRESS)
        {
            properties.entry(key.clone()).or_insert_with(|| value.clone());
        }
    }
}

/// Returns the fixed addresses of `devices` that a new instance of `project` cannot have, by device.
pub(crate) fn unavailable_addresses(state: &ClusterState, project: &ProjectName, devices: &Devices) -> Devices {
    let unavailable_in = |properties: &Map| -> Map {
        let is_free = |key: &str| {
            state.can_keep_fixed_address(project, properties, key) && state.can_keep_routes(project, properties, key)
        };
        let is_taken = |key: &str| FIXED_ADDRESS_KEYS.contains(&key) && !is_free(key);
        properties.iter().filter(|(key, _)| is_taken(key)).map(|(key, value)| (key.clone(), value.clone())).collect()
    };
    devices.iter().map(|(name, properties)| (name.clone(), unavailable_in(properties))).collect()
}

/// Describes the addresses that are [`unavailable_addresses`].
pub(crate) fn describe_unavailable(taken: &Devices) -> Vec<String> {
    let all = taken.iter().flat_map(|(name, addresses)| addresses.iter().map(move |address| (name, address)));
    all.map(|(name, (key, address))| format!("devices.{name}.{key}: {address} is not available on its network"))
        .collect()
}

/// Returns what an interface is attached to.
fn nic_parent(properties: &Map) -> Option<Parent> {
    device::parse(properties).ok()?.nic().map(|nic| nic.parent.clone())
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
        for (given, present, left, warnings) in [
            (source.clone(), Devices::new(), nic("lab", "", ""), 2),
            (source.clone(), nic("lab", two, "10.9.0.6"), nic("lab", two, "10.9.0.6"), 2),
            (source.clone(), nic("other", two, "10.8.0.6"), nic("lab", two, ""), 2),
            (source.clone(), nic("lab", "", "10.9.0.5"), nic("lab", "", "10.9.0.5"), 1),
            (nic("lab", three, "10.9.0.7"), nic("lab", two, "10.9.0.6"), nic("lab", three, "10.9.0.7"), 0),
        ] {
            let mut devices = given;
            let reported = remove_source_addresses(&mut devices, &source, &present);
            assert_eq!((devices, reported.len()), (left, warnings), "{present:?}: {reported:?}");
        }
        let mut devices = source.clone();
        assert!(remove_source_addresses(&mut devices, &Devices::new(), &Devices::new()).is_empty());
        assert_eq!(devices, source, "another device");
    }
}
