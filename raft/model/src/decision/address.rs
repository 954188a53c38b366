//! Chooses addresses for interfaces on logical networks, and for routers on their uplinks. The leader's network
//! controller proposes these choices; apply accepts them only if the addresses are still free and valid for the
//! network. In this file, a port is an instance's interface on a logical network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::command::{Allocation, NetworkCommand};
use crate::keys::{self, bridge};
use crate::network::free::FreeAddresses;
use crate::network::port::{self, Port};
use crate::network::{NetworkKind, check, eui64, router_mac, subnet};
use crate::{ClusterState, InstanceId, NetworkKey};

/// Maximum number of addresses that one command assigns.
const MAX_BATCH_SIZE: usize = 256;
/// Maximum number of addresses to try on an uplink.
const MAX_TRIES: usize = 1 << 16;

/// Returns the commands that give every router and every interface its missing addresses. The list is empty if no
/// address is missing, or if no free address is left for those that are.
pub fn allocation_commands(state: &ClusterState) -> Vec<NetworkCommand> {
    let mut commands = router_commands(state);
    let mut free_addresses: BTreeMap<NetworkKey, FreeAddresses<'_>> = BTreeMap::new();
    let mut allocations = Vec::new();
    for port in port::all_logical_ports(state) {
        let choice = choose_port_addresses(state, &port, &mut free_addresses);
        let current_addresses =
            port.allocated_addresses.filter(|a| port.network.has_id(&a.network)).map(|a| (a.ipv4, a.ipv6));
        if current_addresses != Some(choice) && (current_addresses.is_some() || choice != (None, None)) {
            let (ipv4, ipv6) = choice;
            let instance = port.instance.id;
            let network = port.network.id();
            allocations.push(Allocation { instance, device: port.device, network, ipv4, ipv6 });
        }
    }
    commands
        .extend(allocations.chunks(MAX_BATCH_SIZE).map(|batch| NetworkCommand::Allocate { addresses: batch.to_vec() }));
    commands
}

/// Returns why the interface cannot be used yet: it is missing an address that its network provides.
pub fn describe_missing_address(state: &ClusterState, instance: InstanceId, device: &str) -> Option<String> {
    let instance = state.instances.get(&instance)?;
    let port = port::logical_ports_of(state, instance).into_iter().find(|p| p.device == device)?;
    let current_addresses = port.allocated_addresses.map_or((None, None), |a| (a.ipv4, a.ipv6));
    let describe_missing =
        |family: &str| Some(format!("device {device} has no {family} address of network {} yet", port.network.name));
    match (port.network.subnet4(), port.network.subnet6(), current_addresses) {
        (Some(_), _, (None, _)) => describe_missing("IPv4"),
        (_, Some(_), (_, None)) => describe_missing("IPv6"),
        _ => None,
    }
}

/// Returns the IPv4 and IPv6 addresses that the port should have. A port keeps its current IPv4 address if that is
/// still usable and the user has set no other. Its IPv6 address, unless the user has set one, is derived from its MAC.
fn choose_port_addresses<'a>(
    state: &'a ClusterState,
    port: &Port<'a>,
    free_addresses: &mut BTreeMap<NetworkKey, FreeAddresses<'a>>,
) -> (Option<Ipv4Addr>, Option<Ipv6Addr>) {
    let network = port.network;
    let current = port.allocated_addresses.filter(|a| network.has_id(&a.network));
    // `port.fixed_addresses` holds the IPv4 and the IPv6 address that the user has set.
    let ipv4 = match (network.subnet4(), port.fixed_addresses.0, current.and_then(|a| a.ipv4)) {
        (None, ..) => None,
        (Some(_), Some(fixed), _) => Some(fixed),
        (Some(subnet), None, Some(current)) if subnet::is_usable4(network, subnet, current) => Some(current),
        (Some(subnet), None, _) => {
            free_addresses.entry(network.id()).or_insert_with(|| FreeAddresses::new(network, subnet)).take(state)
        }
    };
    let interface_with_address = |address: Ipv6Addr| state.nics_by_address.get(&(network.id(), IpAddr::V6(address)));
    let is_this_port = |(id, device): &(InstanceId, String)| *id == port.instance.id && *device == port.device;
    let ipv6 = network.subnet6().and_then(|subnet| {
        let candidate = port.fixed_addresses.1.or_else(|| eui64(subnet, port.mac?))?;
        interface_with_address(candidate).is_none_or(is_this_port).then_some(candidate)
    });
    (ipv4, ipv6)
}

/// Returns commands for routers that have no address on their uplink, or one that is no longer valid.
fn router_commands(state: &ClusterState) -> Vec<NetworkCommand> {
    // Addresses chosen in this call, by uplink.
    let mut assigned_addresses: BTreeSet<(NetworkKey, IpAddr)> = BTreeSet::new();
    let mut commands = Vec::new();
    for network in state.networks.values().filter(|n| n.kind == NetworkKind::Ovn) {
        let Some(uplink) = network.uplink().and_then(|name| state.networks.get(&name)) else { continue };
        let mut router = network.router_address;
        let is_free = |ip: IpAddr, assigned_addresses: &BTreeSet<(NetworkKey, IpAddr)>| {
            check::check_free_on_uplink(state, uplink, network, ip).is_ok()
                && !assigned_addresses.contains(&(uplink.id(), ip))
        };
        if router.ipv4.is_none_or(|ip| subnet::check_router_address4(uplink, ip).is_err()) {
            let candidates = uplink
                .ranges(&bridge::IPV4_OVN_RANGES)
                .into_iter()
                .flat_map(|(a, b)| u32::from(a)..=u32::from(b))
                .take(MAX_TRIES);
            let is_usable = |ip: &Ipv4Addr| {
                subnet::check_router_address4(uplink, *ip).is_ok() && is_free((*ip).into(), &assigned_addresses)
            };
            router.ipv4 = candidates.map(Ipv4Addr::from).find(is_usable);
        }
        if router.ipv6.is_none_or(|ip| subnet::check_router_address6(uplink, ip).is_err()) {
            let ranges = uplink.ranges(&keys::uplink::IPV6_OVN_RANGES);
            let eui64_address =
                uplink.subnet6().and_then(|net| eui64(net, router_mac(state.cluster_id, network.ovn_number)));
            let eui64_address = if ranges.is_empty() { eui64_address } else { None };
            let candidates =
                ranges.into_iter().flat_map(|(a, b)| u128::from(a)..=u128::from(b)).take(MAX_TRIES).map(Ipv6Addr::from);
            let is_usable = |ip: &Ipv6Addr| {
                subnet::check_router_address6(uplink, *ip).is_ok() && is_free((*ip).into(), &assigned_addresses)
            };
            router.ipv6 = eui64_address.into_iter().chain(candidates).find(is_usable);
        }
        if router != network.router_address {
            assigned_addresses.extend(router.ipv4.map(|ip| (uplink.id(), ip.into())));
            assigned_addresses.extend(router.ipv6.map(|ip| (uplink.id(), ip.into())));
            let network = network.id();
            let ipv4 = router.ipv4;
            let ipv6 = router.ipv6;
            commands.push(NetworkCommand::AllocateUplink { network, ipv4, ipv6 });
        }
    }
    commands
}
