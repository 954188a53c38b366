//! Addresses of interfaces that have no network, but to which their members route (`nictype=routed` and `ipvlan`). Each
//! address must be unique in the cluster, or two members would claim it. An address in the subnet of a bridge
//! would divert the traffic of an interface on that bridge, and the address of a member would divert cluster traffic.
//!
//! Only the addresses that a command adds are checked.

use std::net::IpAddr;

use crate::device::Device;
use crate::instance::Instance;
use crate::instance::address::{Address, fixed_addresses_in_device};
use crate::keys::nic;
use crate::network::{Network, NetworkKind, check};
use crate::rejected::{Outcome, invalid};
use crate::{ClusterState, Rejected};

/// Checks the routed addresses that a change adds to an instance. Refuses an address of a bridge, a member or another
/// interface. The error does not name the other interface.
pub(super) fn check(old_state: &ClusterState, new_state: &ClusterState, instance: &Instance) -> Outcome {
    let new_addresses = routed_addresses(new_state, instance);
    if new_addresses.is_empty() {
        return Ok(());
    }
    let old_addresses = old_state
        .instances
        .get(&instance.id)
        .map(|old_instance| routed_addresses(old_state, old_instance))
        .unwrap_or_default();
    for (device, ip) in new_addresses.iter().filter(|entry| !old_addresses.contains(entry)) {
        let key = if ip.is_ipv4() { nic::IPV4_ADDRESS.name() } else { nic::IPV6_ADDRESS.name() };
        let field = format!("devices.{device}.{key}");
        let contains_address = |n: &&Network| n.kind == NetworkKind::Bridge && n.subnets().any(|net| net.contains(ip));
        if let Some(network) = new_state.networks.values().find(contains_address) {
            return Err(invalid(&field, format!("{ip} is in the subnet of network {}", network.name)));
        }
        if check::find_member_in_subnet(new_state, &(*ip).into()).is_some() {
            return Err(invalid(&field, format!("{ip} is an address of a member")));
        }
        if new_addresses.iter().filter(|(_, other_ip)| other_ip == ip).count() > 1
            || is_used_by_other_instance(new_state, instance, *ip)
        {
            return Err(Rejected::Taken(format!("{field}: another interface has {ip}")));
        }
    }
    Ok(())
}

/// Returns the addresses that are routed to an instance, each with its device.
fn routed_addresses(state: &ClusterState, instance: &Instance) -> Vec<(String, IpAddr)> {
    let addresses_of = |(name, device): (String, Device)| {
        let nic = device.nic().filter(|nic| nic.parent.is_routed())?;
        Some(nic.addresses().map(|ip| (name.clone(), ip)).collect::<Vec<_>>())
    };
    state.parsed_devices(&instance.project, &instance.spec).into_iter().filter_map(addresses_of).flatten().collect()
}

/// Whether the address is routed to another instance.
fn is_used_by_other_instance(state: &ClusterState, instance: &Instance, ip: IpAddr) -> bool {
    let address = Address::Ip(ip);
    let profiles_with_address = state
        .profiles
        .values()
        .filter(|p| p.devices.values().flat_map(fixed_addresses_in_device).any(|a| a == address));
    let profile_users =
        profiles_with_address.flat_map(|profile| state.instances_using_profile(&profile.project, &profile.name));
    let mut other_instances =
        state.instances.with_address(address).chain(profile_users).filter(|other| other.id != instance.id);
    other_instances.any(|other| routed_addresses(state, other).iter().any(|(_, other_ip)| *other_ip == ip))
}
