//! Builds the network interfaces of a guest from its NIC devices. Generated values, such as MAC addresses and interface
//! names, are collected in `VolatileChanges`, and are then stored in the instance's `volatile.*` keys.

use std::collections::BTreeMap;
use std::net::IpAddr;

use basalt_driver::{Attachment, Nic, Routed};
use basalt_model::device::{self, Device, Parent};
use basalt_model::instance::{Instance, Kind};
use basalt_model::keys::{bridge, instance as keys};
use basalt_model::network::port;
use basalt_model::{InstanceId, Mac, StateView};
use basalt_runtime::fs;
use basalt_step::StepError;
use rand::RngExt;
use sha2::{Digest, Sha256};

use crate::Context;
use crate::device::MissingDevices;
use crate::volatile::VolatileChanges;

/// Prefix of the host ends of guests' interfaces, followed by a digest of instance and device. The firewall rules of
/// [`basalt_net::Confiner`] match it.
pub(crate) const HOST_INTERFACE_PREFIX: &str = "bst";
/// The first bytes of the MAC addresses that members generate.
pub(crate) const MAC_PREFIX: [u8; 3] = [0x00, 0x16, 0x3e];

/// Returns the name of the host end of a device's veth pair: always the same for a device, and at most 15 characters.
pub(crate) fn host_interface_name(id: InstanceId, device: &str) -> String {
    let digest = Sha256::digest(format!("{id}/{device}"));
    let hex: String = digest.iter().take(5).map(|byte| format!("{byte:02x}")).collect();
    format!("{HOST_INTERFACE_PREFIX}{hex}")
}

/// Returns the name that each interface has inside the guest, by device name. It is the configured name, or else the
/// name that the interface had before, or else the first free `ethN`. Previous names are kept so that removing one
/// interface does not rename another in a running guest.
pub(crate) fn assign_guest_names(
    devices: &[(String, Device)],
    volatile_changes: &mut VolatileChanges<'_>,
) -> BTreeMap<String, String> {
    let nics = || devices.iter().filter_map(|(device, parsed_device)| Some((device, parsed_device.nic()?)));
    let mut names: BTreeMap<String, String> =
        nics().filter_map(|(device, nic)| Some((device.clone(), nic.name.clone()?))).collect();
    let is_taken = |names: &BTreeMap<String, String>, name: &String| names.values().any(|other| other == name);
    for (device, _) in nics() {
        let previous_name = volatile_changes
            .instance
            .spec
            .config
            .get(&keys::guest_interface_name_key(device))
            .filter(|name| !is_taken(&names, name));
        if let Some(previous_name) = previous_name
            && !names.contains_key(device)
        {
            names.insert(device.clone(), previous_name.clone());
        }
    }
    for (device, _) in nics() {
        if !names.contains_key(device) {
            let free_name = (0..).map(|n| format!("eth{n}")).find(|name| !is_taken(&names, name)).unwrap_or_default();
            // Virtual machines name their interfaces themselves.
            if volatile_changes.instance.spec.kind == Kind::Container {
                volatile_changes.set(&keys::guest_interface_name_key(device), free_name.clone());
            }
            names.insert(device.clone(), free_name);
        }
    }
    names
}

/// Removes from `devices` each interface whose configured name is the generated name of another interface. To free the
/// name, the running guest would have to lose that other interface briefly. The conflict ends at the next start, which
/// generates a different name for the other interface. Returns the removed devices, each with the reason.
pub(super) fn remove_name_conflicts(devices: &mut Vec<(String, Device)>, instance: &Instance) -> MissingDevices {
    let generated_name = |(device, parsed_device): &(String, Device)| {
        let name = instance.spec.config.get(&keys::guest_interface_name_key(device))?;
        parsed_device.nic().filter(|nic| nic.name.is_none()).map(|_| (name.clone(), device.clone()))
    };
    let devices_by_generated_name: BTreeMap<String, String> = devices.iter().filter_map(generated_name).collect();
    let mut conflicts = MissingDevices::new();
    devices.retain(|(device, parsed_device)| {
        let name = parsed_device.nic().and_then(|nic| nic.name.as_ref());
        let Some((name, other_device)) = name.and_then(|name| devices_by_generated_name.get_key_value(name)) else {
            return true;
        };
        let reason = format!("device {device}: name: device {other_device} is called {name} now: rename it first");
        conflicts.push((device.clone(), StepError::Refused(reason)));
        false
    });
    conflicts
}

/// Builds the interface of the device `name`. The interface is called `name_in_guest` in the guest.
pub(super) async fn build(
    ctx: &Context,
    view: &StateView,
    name: &str,
    nic: &device::Nic,
    name_in_guest: String,
    volatile_changes: &mut VolatileChanges<'_>,
) -> Result<Nic, StepError> {
    let instance = volatile_changes.instance;
    let logical_port = port::logical_ports_of(view, instance).into_iter().find(|port| port.device == name);
    let (attachment, network_mtu) = match (logical_port, &nic.parent) {
        (Some(port), _) => {
            // The overlay is this host's switch for logical networks.
            let overlay = ctx.overlay.as_ref();
            let no_switch_message =
                "this member has no switch for logical networks (Open vSwitch; [ovn] in basaltd.toml)";
            let (attachment, mtu) = overlay.ok_or(no_switch_message)?.attachment_and_mtu(&port).await;
            (attachment, Some(mtu))
        }
        (None, Parent::Network(network)) => (Attachment::Bridge(network.to_string()), None),
        (None, Parent::Bridge(bridge)) if !nic.vlans.is_default() => {
            (Attachment::BridgeWithVlans(bridge.clone(), nic.vlans.clone()), None)
        }
        (None, Parent::Bridge(bridge)) => (Attachment::Bridge(bridge.clone()), None),
        (None, Parent::PointToPoint) => (Attachment::Unattached, None),
        (None, Parent::Ipvlan(ipvlan)) => (Attachment::Ipvlan(ipvlan.clone(), nic.addresses().collect()), None),
        (None, Parent::Macvlan(parent)) => (Attachment::Macvlan(parent.clone()), None),
        (None, Parent::Physical(parent)) => (Attachment::Physical(parent.clone()), None),
        (None, Parent::Routed(routed)) => {
            let ipv4 = nic.ipv4.map(|ip| (IpAddr::V4(ip), routed.is_ipv4_default_route));
            let ipv6 = nic.ipv6.map(|ip| (IpAddr::V6(ip), routed.is_ipv6_default_route));
            let addresses = ipv4.into_iter().chain(ipv6).collect();
            (Attachment::Routed(Routed { parent: routed.parent.clone(), addresses }), None)
        }
    };
    let key = keys::hwaddr_key(name);
    let mac = match nic.mac {
        Some(mac) => mac,
        // These types use the MAC address of the host's interface, so the zeros are only a placeholder.
        None if matches!(nic.parent, Parent::Ipvlan(_) | Parent::Physical(_)) => Mac([0; 6]),
        None => volatile_changes
            .get_or_generate(&key, || generate_mac(view).to_string())
            .parse()
            .map_err(|e| format!("{key}: {e}"))?,
    };
    let host_name = host_interface_name(instance.id, name);
    if nic.parent.has_host_peer() {
        volatile_changes.get_or_generate(&keys::host_interface_name_key(name), || host_name.clone());
    }
    let mtu = nic.mtu.or(network_mtu).or_else(|| vm_mtu(view, instance, nic, &host_name));
    Ok(Nic { device: name.to_owned(), name: name_in_guest, host_interface_name: host_name, attachment, mac, mtu })
}

/// Returns the MTU of a VM's interface on a bridge that spans the cluster, unless it is 1500. Containers inherit the
/// bridge's MTU. If the tap device is already attached to the bridge, its current MTU is returned, because a
/// different MTU would cause the running VM's interface to be replaced.
fn vm_mtu(view: &StateView, instance: &Instance, nic: &device::Nic, tap: &str) -> Option<u32> {
    const DEFAULT_MTU: u32 = 1500;
    let network = view.network_of_nic(&instance.project, nic)?;
    if instance.spec.kind != Kind::VirtualMachine {
        return None;
    }
    let sysfs_directory = std::path::Path::new("/sys/class/net").join(tap);
    let tap_mtu = if fs::exists(sysfs_directory.join("master")) {
        fs::read_to_string(sysfs_directory.join("mtu")).ok()
    } else {
        None
    };
    let tap_mtu = tap_mtu.as_deref().map(str::trim);
    let bridge_mtu = network.config_value(bridge::BRIDGE_MTU.name());
    // A local bridge may have spanned the cluster when the VM started. The tap then still has the bridge's MTU, which
    // must be kept.
    let mtu = if network.spans_cluster() {
        tap_mtu.or(bridge_mtu)
    } else if tap_mtu == bridge_mtu {
        tap_mtu
    } else {
        None
    }?;
    mtu.parse().ok().filter(|mtu| *mtu != DEFAULT_MTU)
}

/// Generates a MAC address that no instance in the cluster has, with the prefix customary for LXC guests.
fn generate_mac(view: &StateView) -> Mac {
    let [first, second, third] = MAC_PREFIX;
    let mut rng = rand::rng();
    loop {
        let [a, b, c]: [u8; 3] = rng.random();
        let mac = Mac([first, second, third, a, b, c]);
        if !view.instances.has_mac(mac) {
            return mac;
        }
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::testing;

    use super::*;

    #[test]
    fn host_interfaces_fit_the_kernel_and_stay_the_same() {
        let id = "11111111-1111-4111-8111-111111111111".parse().unwrap();
        let name = host_interface_name(id, "eth0");
        assert!(name.len() <= 15 && name.starts_with(HOST_INTERFACE_PREFIX), "{name}");
        assert_eq!(name, host_interface_name(id, "eth0"));
        assert_ne!(name, host_interface_name(id, "eth1"));
    }

    #[test]
    fn interfaces_keep_their_names() {
        let nic = |name: Option<&str>| {
            let mut properties = testing::map(&[("type", "nic"), ("network", "lan")]);
            properties.extend(name.map(|name| ("name".to_owned(), name.to_owned())));
            device::parse(&properties).unwrap()
        };
        let [a, b, c] = ["a", "b", "c"].map(str::to_owned);
        let mut instance = testing::instance("c1");
        let mut volatile_changes = VolatileChanges::new(&instance);
        let all = [(a.clone(), nic(None)), (b.clone(), nic(None)), (c.clone(), nic(Some("eth0")))];
        let first = assign_guest_names(&all, &mut volatile_changes);
        assert_eq!(first, testing::map(&[("a", "eth1"), ("b", "eth2"), ("c", "eth0")]));
        let changes = volatile_changes.into_changes();
        instance.spec.config.extend(changes.into_iter().filter_map(|(key, value)| Some((key, value?))));
        let mut volatile_changes = VolatileChanges::new(&instance);
        assert_eq!(
            assign_guest_names(&all[1..2], &mut volatile_changes),
            testing::map(&[("b", "eth2")]),
            "although eth0 is free"
        );
        assert!(volatile_changes.into_changes().is_empty());
        // Device `a` is configured with the name `eth2`, which was generated for `b`. At a start, `b` gets another
        // name. In a running guest, `b` keeps its name and `a` is refused.
        let mut named = vec![(a, nic(Some("eth2"))), (b, nic(None))];
        assert_eq!(
            assign_guest_names(&named, &mut VolatileChanges::new(&instance)),
            testing::map(&[("a", "eth2"), ("b", "eth0")])
        );
        let blocked = remove_name_conflicts(&mut named, &instance);
        assert_eq!((named.len(), named[0].0.as_str(), blocked[0].0.as_str()), (1, "b", "a"));
        assert!(remove_name_conflicts(&mut vec![(c, nic(Some("eth2")))], &instance).is_empty(), "no device has it");
    }
}
