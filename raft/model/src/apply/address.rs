//! Assignment of IP addresses to the network interfaces of instances. Addresses on logical networks and on bridges that
//! span the cluster are stored in the cluster state, and released together with their instance.
//!
//! A `Port` is an interface together with its network. A fixed address is one that the user configured;
//! `Port::fixed_addresses` holds the fixed IPv4 and IPv6 addresses, in that order. `Rejected::Stale` refuses a command
//! that was planned for an outdated state, so that its proposer plans again.

// Addresses on bridges that span the cluster.
pub(super) mod span;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use uuid::Uuid;

use super::{Outcome, invalid, not_found};
use crate::command::Allocation;
use crate::instance::Instance;
use crate::keys::nic;
use crate::level::LEVEL_10;
use crate::network::nic::fixed;
use crate::network::port::{self, Port};
use crate::network::{NicAddress, check, subnet};
use crate::{ClusterState, InstanceId, InstanceName, NetworkKey, ProjectName, Rejected};

/// Identifies a network interface: the instance's id and the device name.
type InterfaceKey = (InstanceId, String);

/// Updates the addresses of an instance to match its new interfaces: reserves addresses that users fixed, releases
/// those that no longer fit, and keeps the rest. `state` must still contain the old version of the instance.
///
/// # Errors
/// Refuses a fixed address that another interface has, and an interface for which a bridge has no address left.
pub(super) fn update_instance_addresses(state: &mut ClusterState, instance: &Instance) -> Outcome {
    // The check takes the state before and after a change. Only the instance changes here, so both are the same.
    fixed::check(state, state, instance)?;
    if state.nic_addresses.is_empty() && !state.networks.values().any(port::has_stored_addresses) {
        return Ok(());
    }
    let ports = port::ports_with_stored_addresses(state, instance);
    let mut addresses: Vec<(InterfaceKey, NicAddress)> = Vec::new();
    for port in &ports {
        let interface = (instance.id, port.device.clone());
        let address = addresses_to_keep(port);
        for ip in address.addresses() {
            let field = address_field(port, ip);
            // From feature level 10, an address may pass from one device of the instance to another, as when a device
            // is renamed.
            let current_interface = state.nics_by_address.get(&(address.network.clone(), ip));
            if state.feature_level < LEVEL_10 || current_interface.is_none_or(|(id, _)| *id != instance.id) {
                check_free(state, &address.network, ip, &interface)
                    .map_err(|conflict| conflict.into_refusal(instance, &field))?;
            }
            let duplicate = addresses
                .iter()
                .find(|(_, other)| other.network == address.network && other.addresses().any(|o| o == ip));
            if let Some(((_, device), _)) = duplicate {
                return Err(invalid(&field, format!("{ip} is taken by device {device} of the same instance")));
            }
        }
        addresses.push((interface, address));
    }
    span::check_interface_count(&ports)?;
    let last_assigned = span::assign_missing(state, &ports, &mut addresses)?;
    release(state, instance.id);
    store_addresses(state, addresses, last_assigned);
    Ok(())
}

/// Stores addresses of interfaces, and the last address that was chosen on each network.
fn store_addresses(
    state: &mut ClusterState,
    addresses: Vec<(InterfaceKey, NicAddress)>,
    last_assigned: BTreeMap<NetworkKey, Ipv4Addr>,
) {
    for (interface, address) in addresses.into_iter().filter(|(_, address)| address.addresses().next().is_some()) {
        assign_address(state, interface, address);
    }
    for (id, ip) in last_assigned {
        if let Some(network) = state.networks.get_mut(&id) {
            // The search for the next free address starts after this one.
            network.last_allocated_ipv4 = Some(ip);
        }
    }
}

/// Returns the name by which errors refer to the setting for `ip`, such as `devices.eth0.ipv4.address`.
fn address_field(port: &Port<'_>, ip: IpAddr) -> String {
    format!(
        "devices.{}.{}",
        port.device,
        if ip.is_ipv4() { nic::IPV4_ADDRESS.name() } else { nic::IPV6_ADDRESS.name() }
    )
}

/// Returns the addresses of the interface after a change: the fixed ones, or else its current ones if they still fit.
fn addresses_to_keep(port: &Port<'_>) -> NicAddress {
    let network = port.network;
    let current_address = port.allocated_addresses.filter(|a| network.has_id(&a.network));
    let subnet4 = if port.filter.is_ipv4_disabled { None } else { network.subnet4() };
    let ipv4 = subnet4.and_then(|subnet| {
        port.fixed_addresses.0.or_else(|| current_address?.ipv4.filter(|ip| subnet::is_usable4(network, subnet, *ip)))
    });
    let ipv6 = network.subnet6().and_then(|subnet| {
        port.fixed_addresses
            .1
            .or_else(|| current_address?.ipv6.filter(|ip| !network.spans_cluster() && subnet::is_usable6(subnet, *ip)))
    });
    NicAddress { network: network.id(), ipv4, ipv6 }
}

/// An address that another interface has.
struct AddressConflict {
    ip: IpAddr,
    device: String,
    /// Project and name of the instance that has the address. `None` if the instance does not exist, which the
    /// invariants rule out.
    instance: Option<(ProjectName, InstanceName)>,
}

impl AddressConflict {
    /// Returns the refusal for `requester`, the instance that wanted the address. Users of one project must not learn
    /// the names of instances in another.
    fn into_refusal(self, requester: &Instance, field: &str) -> Rejected {
        let AddressConflict { ip, device, instance } = self;
        match instance {
            Some((project, name)) if project == requester.project => {
                invalid(field, format!("{ip} is taken by device {device} of instance {name}"))
            }
            Some(_) | None => Rejected::Taken(format!("{field}: another interface on the network has {ip}")),
        }
    }
}

/// Checks that no interface other than `interface` has the address.
fn check_free(
    state: &ClusterState,
    network: &NetworkKey,
    ip: IpAddr,
    interface: &InterfaceKey,
) -> Result<(), AddressConflict> {
    match state.nics_by_address.get(&(network.clone(), ip)) {
        Some(current_interface) if current_interface != interface => {
            let (id, device) = current_interface.clone();
            let instance = state.instances.get(&id).map(|i| (i.project.clone(), i.name.clone()));
            Err(AddressConflict { ip, device, instance })
        }
        Some(_) | None => Ok(()),
    }
}

fn assign_address(state: &mut ClusterState, interface: InterfaceKey, address: NicAddress) {
    for ip in address.addresses() {
        state.nics_by_address.insert((address.network.clone(), ip), interface.clone());
    }
    state.nic_addresses.insert(interface, address);
}

fn release_address(state: &mut ClusterState, interface: &InterfaceKey) {
    let Some(address) = state.nic_addresses.get(interface).cloned() else { return };
    for ip in address.addresses() {
        state.nics_by_address.remove(&(address.network.clone(), ip));
    }
    state.nic_addresses.remove(interface);
}

/// Releases all addresses of an instance.
pub(super) fn release(state: &mut ClusterState, id: InstanceId) {
    // The map is ordered by instance id, so the instance's entries lie between its id and the next higher one.
    let next_id = InstanceId(Uuid::from_u128(id.0.as_u128().saturating_add(1)));
    let rows = state.nic_addresses.range((id, String::new())..=(next_id, String::new()));
    let interfaces: Vec<InterfaceKey> =
        rows.map(|(interface, _)| interface.clone()).filter(|(instance_id, _)| *instance_id == id).collect();
    for interface in interfaces {
        release_address(state, &interface);
    }
}

/// Assigns the addresses that the leader's network controller chose for interfaces. Invalid allocations are skipped;
/// the command is refused only if all of them are invalid.
pub(super) fn allocate(state: &mut ClusterState, allocations: &[Allocation]) -> Outcome {
    let mut first_error = None;
    let mut has_assigned_any = false;
    let mut last_assigned: BTreeMap<NetworkKey, Ipv4Addr> = BTreeMap::new();
    for allocation in allocations {
        match validate_allocation(state, allocation) {
            Err(why) => first_error = first_error.or(Some(why)),
            Ok((address, is_fixed)) => {
                has_assigned_any = true;
                let interface = (allocation.instance, allocation.device.clone());
                release_address(state, &interface);
                if let (Some(ip), false) = (address.ipv4, is_fixed) {
                    last_assigned.insert(allocation.network.clone(), ip);
                }
                if address.ipv4.is_some() || address.ipv6.is_some() {
                    assign_address(state, interface, address);
                }
            }
        }
    }
    store_addresses(state, Vec::new(), last_assigned);
    match first_error {
        Some(why) if !has_assigned_any => Err(why),
        Some(_) | None => Ok(()),
    }
}

/// Returns the addresses to assign, and whether the user fixed the IPv4 address.
fn validate_allocation(state: &ClusterState, allocation: &Allocation) -> Result<(NicAddress, bool), Rejected> {
    let instance =
        state.instances.get(&allocation.instance).ok_or_else(|| not_found("instance", allocation.instance))?;
    let ports = port::ports_with_stored_addresses(state, instance);
    let port = ports.iter().find(|p| p.device == allocation.device && p.network.has_id(&allocation.network));
    let Some(port) = port else {
        let why = format!(
            "instance {} has no device {} on network {}",
            instance.name, allocation.device, allocation.network.name
        );
        return Err(Rejected::Stale(why));
    };
    check_fits(port, allocation.ipv4, allocation.ipv6)?;
    let address = NicAddress { network: allocation.network.clone(), ipv4: allocation.ipv4, ipv6: allocation.ipv6 };
    let interface = (allocation.instance, allocation.device.clone());
    for ip in address.addresses() {
        check_free(state, &allocation.network, ip, &interface)
            .map_err(|_| Rejected::Stale(format!("{ip} is taken")))?;
    }
    Ok((address, port.fixed_addresses.0.is_some()))
}

/// Checks that the addresses are in the subnets of the network, and are the ones that the user fixed, if any.
fn check_fits(port: &Port<'_>, ipv4: Option<Ipv4Addr>, ipv6: Option<Ipv6Addr>) -> Outcome {
    let stale_error = |ip: IpAddr| Rejected::Stale(format!("{ip} does not fit device {} any more", port.device));
    let network = port.network;
    if let Some(ip) = ipv4 {
        let is_usable = network.subnet4().is_some_and(|subnet| subnet::is_usable4(network, subnet, ip));
        if !is_usable || port.fixed_addresses.0.is_some_and(|fixed| fixed != ip) {
            return Err(stale_error(ip.into()));
        }
    }
    if let Some(ip) = ipv6 {
        let is_usable = network.subnet6().is_some_and(|subnet| subnet::is_usable6(subnet, ip));
        if !is_usable || port.fixed_addresses.1.is_some_and(|fixed| fixed != ip) {
            return Err(stale_error(ip.into()));
        }
    }
    let lacks_fixed_address = (port.fixed_addresses.0.is_some() && ipv4.is_none() && network.subnet4().is_some())
        || (port.fixed_addresses.1.is_some() && ipv6.is_none() && network.subnet6().is_some());
    if lacks_fixed_address {
        Err(Rejected::Stale(format!("device {} has fixed addresses", port.device)))
    } else {
        Ok(())
    }
}

/// Assigns the addresses that the network controller chose for the router of the logical network `id`. They are on the
/// network's uplink, the network through which it reaches the outside.
pub(super) fn allocate_uplink(
    state: &mut ClusterState,
    id: &NetworkKey,
    ipv4: Option<Ipv4Addr>,
    ipv6: Option<Ipv6Addr>,
) -> Outcome {
    let mut network = state.networks.get(id).cloned().ok_or_else(|| not_found("network", &id.name))?;
    let Some(uplink) = network.uplink().and_then(|u| state.networks.get(&u)) else {
        return Err(Rejected::Stale(format!("network {} has no uplink any more", id.name)));
    };
    if let Some(ip) = ipv4 {
        subnet::check_router_address4(uplink, ip).map_err(Rejected::Stale)?;
    }
    if let Some(ip) = ipv6 {
        subnet::check_router_address6(uplink, ip).map_err(Rejected::Stale)?;
    }
    for ip in ipv4.map(IpAddr::V4).into_iter().chain(ipv6.map(IpAddr::V6)) {
        check::check_free_on_uplink(state, uplink, &network, ip).map_err(Rejected::Stale)?;
    }
    network.router_address = crate::network::RouterAddress { ipv4, ipv6 };
    state.networks.insert(id.clone(), network);
    Ok(())
}

/// Reports every address that does not fit its interface, and every inconsistency of the address index.
pub(super) fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
    let mut address_count = 0;
    for ((id, device), address) in state.nic_addresses.iter() {
        let instance = state.instances.get(id);
        let ports = instance.map(|i| port::ports_with_stored_addresses(state, i)).unwrap_or_default();
        let is_valid = ports.iter().any(|p| {
            let subnet4 = p.network.subnet4();
            let subnet6 = p.network.subnet6();
            p.device == *device
                && p.network.has_id(&address.network)
                && address.ipv4.is_none_or(|ip| subnet4.is_some_and(|net| subnet::is_usable4(p.network, net, ip)))
                && address.ipv6.is_none_or(|ip| subnet6.is_some_and(|net| subnet::is_usable6(net, ip)))
                && p.fixed_addresses.0.is_none_or(|ip| address.ipv4 == Some(ip))
                && p.fixed_addresses.1.is_none_or(|ip| address.ipv6 == Some(ip))
        });
        if !is_valid {
            violations.push(format!("device {device} of {id} holds an address that it has no use for"));
        }
        for ip in address.addresses() {
            address_count += 1;
            if state.nics_by_address.get(&(address.network.clone(), ip)) != Some(&(*id, device.clone())) {
                violations.push(format!("{ip} of {} is not found by the address", address.network));
            }
        }
    }
    if address_count != state.nics_by_address.len() {
        violations.push("the index of addresses holds some that nobody has".into());
    }
}
