//! Preserves the IPv4 addresses that networks have assigned to an instance across a backup and restore, because
//! network forwards, ACLs and DNS records refer to them. In this file, a port is a network interface of an instance.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use basalt_model::command::{Allocation, NetworkCommand};
use basalt_model::instance::{Instance, Spec};
use basalt_model::keys::instance::last_ipv4_key;
use basalt_model::network::port;
use basalt_model::{Command, InstanceId, StateView};

use crate::call::Call;

/// IPv4 addresses, by the device name of their interface.
pub(crate) type Addresses = BTreeMap<String, Ipv4Addr>;

/// Returns the dynamically assigned addresses of an instance, including its `former_addresses`.
pub(crate) fn dynamic_addresses(view: &StateView, instance: &Instance) -> Addresses {
    // `fixed_addresses` is the pair of IPv4 and IPv6 addresses that the user has set.
    let ports =
        port::ports_with_stored_addresses(view, instance).into_iter().filter(|port| port.fixed_addresses.0.is_none());
    let mut addresses = former_addresses(&instance.spec);
    addresses.extend(ports.filter_map(|port| Some((port.device, port.allocated_addresses?.ipv4?))));
    addresses
}

/// Returns the former addresses of the interfaces that a restore left disconnected because their settings had become
/// invalid. The instance's configuration records these addresses, so that reconnected interfaces can get them back.
pub(crate) fn former_addresses(spec: &Spec) -> Addresses {
    let recorded_address =
        |device: &String| Some((device.clone(), spec.config.get(&last_ipv4_key(device))?.parse().ok()?));
    spec.devices.keys().filter_map(recorded_address).collect()
}

/// Gives a restored instance those of `saved_addresses` that are free. Returns a warning for each of the others.
pub(crate) async fn reassign_saved_addresses(call: &Call, id: InstanceId, saved_addresses: &Addresses) -> Vec<String> {
    let view = call.latest_view();
    let Some(instance) = view.instances.get(&id) else { return Vec::new() };
    let mut allocations = Vec::new();
    for port in port::ports_with_stored_addresses(&view, instance) {
        let Some(&address) = saved_addresses.get(&port.device) else { continue };
        // Skip interfaces whose IPv4 address is set by the user, is turned off, or is already the saved one.
        // Like `fixed_addresses`, `addresses()` is a pair of an IPv4 and an IPv6 address.
        if port.fixed_addresses.0.is_some() || port.filter.is_ipv4_disabled || port.addresses().0 == Some(address) {
            continue;
        }
        let ipv6 = port.allocated_addresses.and_then(|current_address| current_address.ipv6);
        let allocation =
            Allocation { instance: id, device: port.device, network: port.network.id(), ipv4: Some(address), ipv6 };
        allocations.push((address, allocation));
    }
    let mut warnings = Vec::new();
    for (address, allocation) in allocations {
        let device = allocation.device.clone();
        if call.propose(Command::Network(NetworkCommand::Allocate { addresses: vec![allocation] })).await.is_err() {
            warnings.push(format!("interface {device} has a new address, as {address} is not available"));
        }
    }
    warnings
}
