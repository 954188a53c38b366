//! Assigns the addresses of interfaces on bridges that span the cluster, that is, form one network across all members.
//!
//! An address is chosen while the command that needs it is applied, so that creating an instance takes no second
//! command and no guest waits for a controller. In this file, a port is an instance's interface with its network and
//! settings, and a fixed address is one that a user has configured.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use super::{InterfaceKey, release_address, store_addresses};
use crate::command::Allocation;
use crate::keys::{bridge, nic};
use crate::network::free::FreeAddresses;
use crate::network::{Network, NicAddress, port, subnet};
use crate::rejected::{Outcome, invalid};
use crate::{ClusterState, NetworkKey, Rejected};

/// Maximum number of interfaces of one instance that get addresses. Together with a project's limit on instances, this
/// limit bounds the number of addresses that the project can take from a subnet.
const MAX_INTERFACES: usize = 32;

/// Refuses new addresses for an instance that has too many interfaces on bridges that span the cluster.
/// `filter.is_ipv4_disabled` means that the interface has `ipv4.address=none`.
pub(super) fn check_interface_count(ports: &[port::Port<'_>]) -> Outcome {
    let ports_with_ipv4 = || ports.iter().filter(|port| port.network.assigns_ipv4() && !port.filter.is_ipv4_disabled);
    if ports_with_ipv4().count() > MAX_INTERFACES && ports_with_ipv4().any(|port| port.allocated_addresses.is_none()) {
        let why = format!("at most {MAX_INTERFACES} interfaces can be on bridges that span the cluster");
        return Err(invalid("devices", why));
    }
    Ok(())
}

/// Returns the interfaces that still need an IPv4 address. `ports` and `interfaces` must be in the same order.
fn interfaces_without_ipv4<'a>(
    ports: &[port::Port<'_>],
    interfaces: &'a mut [(InterfaceKey, NicAddress)],
) -> Vec<&'a mut (InterfaceKey, NicAddress)> {
    let pairs = interfaces.iter_mut().zip(ports);
    pairs
        .filter_map(|(interface, port)| {
            (interface.1.ipv4.is_none() && !port.filter.is_ipv4_disabled).then_some(interface)
        })
        .collect()
}

/// Assigns an IPv4 address to each interface that is on a spanning bridge and needs one. Returns the last address
/// chosen on each network.
pub(super) fn assign_missing(
    state: &ClusterState,
    ports: &[port::Port<'_>],
    interfaces: &mut [(InterfaceKey, NicAddress)],
) -> Result<BTreeMap<NetworkKey, Ipv4Addr>, Rejected> {
    let reserved_addresses: BTreeSet<(NetworkKey, Ipv4Addr)> =
        interfaces.iter().filter_map(|(_, address)| Some((address.network.clone(), address.ipv4?))).collect();
    let mut searches: BTreeMap<NetworkKey, FreeAddresses<'_>> = BTreeMap::new();
    let mut last_assigned = BTreeMap::new();
    for (_, address) in interfaces_without_ipv4(ports, interfaces) {
        let network = state.networks.get(&address.network).filter(|network| network.assigns_ipv4());
        let Some((network, subnet)) = network.zip(network.and_then(Network::subnet4)) else { continue };
        let search = searches.entry(network.id()).or_insert_with(|| FreeAddresses::new(network, subnet));
        let free_ip =
            std::iter::from_fn(|| search.take(state)).find(|ip| !reserved_addresses.contains(&(network.id(), *ip)));
        let ip = free_ip.ok_or_else(|| exhausted_error(network))?;
        address.ipv4 = Some(ip);
        last_assigned.insert(network.id(), ip);
    }
    Ok(last_assigned)
}

fn exhausted_error(network: &Network) -> Rejected {
    let has_ranges = network.config_value(bridge::IPV4_DHCP_RANGES.name()).is_some();
    let key = if has_ranges { bridge::IPV4_DHCP_RANGES.name() } else { bridge::IPV4_ADDRESS.name() };
    let why = format!("{} has too few IPv4 addresses for its instances: enlarge its {key}", network.name);
    invalid("network", why)
}

/// Reassigns all addresses on a bridge that was added, changed or removed. An interface gets its fixed address; failing
/// that, its current address or its address in the DHCP `leases`, if that is valid and free; failing that, a new
/// address. After an error, the caller must discard the state.
pub(in crate::apply) fn reassign_addresses(
    state: &mut ClusterState,
    id: &NetworkKey,
    leases: &[Allocation],
) -> Outcome {
    let entries = state.nic_addresses.iter().filter(|(_, address)| address.network == *id);
    let current_addresses: Vec<(InterfaceKey, Option<Ipv4Addr>)> =
        entries.map(|(interface_key, address)| (interface_key.clone(), address.ipv4)).collect();
    for (interface_key, _) in &current_addresses {
        release_address(state, interface_key);
    }
    let Some(network) = state.networks.get(id).filter(|network| network.spans_cluster()) else { return Ok(()) };
    let leased_addresses = leases.iter().map(|lease| ((lease.instance, lease.device.clone()), lease.ipv4));
    let old_addresses: BTreeMap<InterfaceKey, Option<Ipv4Addr>> = leased_addresses.chain(current_addresses).collect();
    let ports = state.instances.values().flat_map(|instance| port::ports_with_stored_addresses(state, instance));
    let mut ports: Vec<_> = ports.filter(|port| port.network.is_same_network(network)).collect();
    // If the DHCP servers of two members have leased the same address, a running guest has priority, and then the older
    // instance.
    ports.sort_by_key(|port| (!port.instance.is_running_or_starting(), port.instance.created_at));
    let mut used_addresses: BTreeSet<IpAddr> = BTreeSet::new();
    let mut interfaces = Vec::new();
    for port in &ports {
        let address = NicAddress { network: id.clone(), ipv4: port.fixed_addresses.0, ipv6: port.fixed_addresses.1 };
        if let Some(ip) = address.addresses().find(|ip| !used_addresses.insert(*ip)) {
            let why =
                format!("two interfaces have the fixed address {ip}: change that of instance {}", port.instance.name);
            return Err(invalid(bridge::BRIDGE_SCOPE.name(), why));
        }
        interfaces.push(((port.instance.id, port.device.clone()), address));
    }
    let is_usable = |ip: &Ipv4Addr| network.subnet4().is_some_and(|net| subnet::is_usable4(network, net, *ip));
    for (interface_key, address) in interfaces_without_ipv4(&ports, &mut interfaces) {
        address.ipv4 = old_addresses
            .get(&*interface_key)
            .copied()
            .flatten()
            .filter(|ip| is_usable(ip) && used_addresses.insert((*ip).into()));
    }
    let last_assigned = assign_missing(state, &ports, &mut interfaces)?;
    store_addresses(state, interfaces, last_assigned);
    Ok(())
}

/// Checks that `network` can stop assigning IPv4 addresses. An IPv4 address filter or an access control list needs the
/// address of its interface, so each interface on the network that has either must set `ipv4.address`.
pub(in crate::apply) fn check_filters(state: &ClusterState, network: &Network) -> Outcome {
    for instance in state.instances.values() {
        for (name, device) in state.parsed_devices(&instance.project, &instance.spec) {
            let interface = device.nic().filter(|nic| {
                state
                    .network_of_nic(&instance.project, nic)
                    .is_some_and(|nic_network| nic_network.is_same_network(network))
            });
            if interface.is_some_and(|nic| {
                !nic.has_ipv4_setting() && (nic.filter.filters_ipv4 || nic.managed_settings.has_acls())
            }) {
                let instance = &instance.name;
                let key = nic::IPV4_ADDRESS.name();
                let why =
                    format!("device {name} of instance {instance} is filtered by its address: set its {key} first");
                return Err(invalid("config", why));
            }
        }
    }
    Ok(())
}
