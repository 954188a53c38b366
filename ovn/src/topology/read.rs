//! Reads logical networks from the replicated state into `LogicalTopology`, the input from which the northbound rows
//! are generated.

// Reads ACLs, address sets, forwards, load balancers and peerings.
mod objects;
// Reads which destinations the interfaces of restricted projects may reach.
mod tenants;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use basalt_model::ClusterState;
use basalt_model::instance::{Instance, LiveStage, Move};
use basalt_model::keys::{logical, uplink};
use basalt_model::member::{Duty, Member, Role};
use basalt_model::network::{self as model, NetworkKind, listen, port, router_mac};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use super::facts::{Confinement, Ipv6Mode, LogicalTopology, Network, Port, UplinkConnection, gateway_priorities};

/// Duration of a DHCP lease, in seconds. An interface keeps its address as long as it exists, whatever this duration.
const LEASE_SECONDS: u32 = 3600;

// The values of the argument of `has_nat` that selects the address family.
const FOR_IPV4: bool = true;
const FOR_IPV6: bool = false;

/// Reads all logical networks. An interface is left out until it has a hardware address and all addresses that its
/// network assigns.
pub fn read_logical_topology(state: &ClusterState) -> LogicalTopology {
    let chassis = gateway_chassis(state);
    // A network's `ovn_number` is a unique number that identifies it in the names of its northbound rows.
    let is_logical = |n: &&model::Network| n.kind == NetworkKind::Ovn && n.ovn_number > 0;
    let mut networks: BTreeMap<u32, Network> =
        state.networks.values().filter(is_logical).map(|n| (n.ovn_number, network(state, n, &chassis))).collect();
    let mut projects_by_port = tenants::ProjectsByPort::new();
    for port in port::all_logical_ports(state) {
        if let Some(net) = networks.get_mut(&port.network.ovn_number)
            && let Some(interface) = read_port(state, &port)
        {
            projects_by_port.insert(interface.key.clone(), &port.instance.project);
            net.ports.push(interface);
        }
    }
    let logical_networks = state.networks.values().filter(is_logical);
    let peers: Vec<_> = logical_networks.map(|n| (n.ovn_number, objects::peers(state, n, &networks))).collect();
    for (number, peers) in peers {
        if let Some(net) = networks.get_mut(&number) {
            net.peers = peers;
        }
    }
    for (number, confinement) in tenants::read(state, &networks, &projects_by_port) {
        if let Some(net) = networks.get_mut(&number) {
            net.confinement = confinement;
        }
    }
    LogicalTopology {
        networks: networks.into_values().collect(),
        access_lists: objects::access_lists(state),
        address_sets: objects::address_sets(state),
    }
}

/// Returns the chassis (OVN's name for a host) that can be gateways. Members with the OVN role are preferred, and among
/// them those that are not evacuated. A preference that no member meets is ignored.
fn gateway_chassis(state: &ClusterState) -> Vec<String> {
    let chassis_members: Vec<&Member> =
        state.members.values().filter(|member| member.announced.ovn_chassis.is_some()).collect();
    let members_with_role = matching_or_all(chassis_members, |member| member.roles.contains(&Role::OvnChassis));
    let active_members = matching_or_all(members_with_role, |member| member.duty == Duty::Active);
    active_members.into_iter().filter_map(|member| member.announced.ovn_chassis.clone()).collect()
}

/// Chassis through which a network can reach its uplink, the preferred one first; none for an isolated network.
pub fn gateways(state: &ClusterState, network: &model::Network) -> Vec<String> {
    if network.uplink().is_none() {
        return Vec::new();
    }
    let mut priorities = gateway_priorities(&model::northbound_prefix(network.ovn_number), gateway_chassis(state));
    priorities.sort_by_key(|(_, priority)| std::cmp::Reverse(*priority));
    priorities.into_iter().map(|(name, _)| name).collect()
}

/// The members for which `is_preferred` holds, or all members if there are none.
fn matching_or_all(members: Vec<&Member>, is_preferred: impl Fn(&Member) -> bool) -> Vec<&Member> {
    let preferred_members: Vec<&Member> = members.iter().copied().filter(|member| is_preferred(member)).collect();
    if preferred_members.is_empty() { members } else { preferred_members }
}

fn network(state: &ClusterState, network: &model::Network, chassis: &[String]) -> Network {
    let gateway4 = network.subnet4();
    let gateway6 = network.subnet6();
    let uplink = network.uplink().and_then(|name| state.networks.get(&name));
    Network {
        number: network.ovn_number,
        name: network.id(),
        mac: router_mac(state.cluster_id, network.ovn_number),
        gateway4,
        gateway6,
        dhcp4_lease_secs: network.has_dhcp().then_some(LEASE_SECONDS),
        // Guests cannot choose their own address in a prefix longer than /64.
        ipv6_mode: if gateway6.is_some_and(|net| net.prefix_len() > 64) {
            Ipv6Mode::Stateful
        } else {
            Ipv6Mode::Stateless
        },
        mtu: u32::try_from(logical::BRIDGE_MTU.of(&network.config)).unwrap_or(u32::MAX),
        domain: logical::DNS_DOMAIN.of(&network.config),
        search_domains: Vec::new(),
        resolvers: uplink.map(resolvers).unwrap_or_default(),
        uplink: uplink.map(|uplink| uplink_connection(network, uplink, chassis)),
        ports: Vec::new(),
        listeners: uplink.map(|uplink| objects::listeners(network, uplink)).unwrap_or_default(),
        peers: Vec::new(),
        confinement: Confinement::default(),
    }
}

/// The name servers of an uplink. A managed bridge serves DNS on its own addresses.
fn resolvers(uplink: &model::Network) -> Vec<IpAddr> {
    match uplink.kind {
        NetworkKind::Bridge => {
            let address4 = uplink.subnet4().map(|net| IpAddr::V4(net.addr()));
            address4.into_iter().chain(uplink.subnet6().map(|net| IpAddr::V6(net.addr()))).collect()
        }
        NetworkKind::Physical | NetworkKind::Ovn => uplink::DNS_NAMESERVERS.of(&uplink.config).unwrap_or_default(),
    }
}

fn uplink_connection(network: &model::Network, uplink: &model::Network, chassis: &[String]) -> UplinkConnection {
    let uplink_subnet4 = uplink.subnet4();
    let uplink_subnet6 = uplink.subnet6();
    // For each address family: the router's address on the uplink, and the uplink's gateway with its prefix length.
    let attachment4 = network.router_address.ipv4.zip(uplink_subnet4);
    let attachment6 = network.router_address.ipv6.zip(uplink_subnet6);
    let addresses4 = attachment4.and_then(|(ip, net)| Ipv4Net::new(ip, net.prefix_len()).ok()).map(IpNet::V4);
    let addresses6 = attachment6.and_then(|(ip, net)| Ipv6Net::new(ip, net.prefix_len()).ok()).map(IpNet::V6);
    let snat4 = if network.has_nat(FOR_IPV4) { network.subnet4().zip(attachment4) } else { None };
    let snat6 = if network.has_nat(FOR_IPV6) { network.subnet6().zip(attachment6) } else { None };
    let snat4 = snat4.map(|(net, (ip, _))| (IpNet::V4(net.trunc()), IpAddr::V4(ip)));
    let snat6 = snat6.map(|(net, (ip, _))| (IpNet::V6(net.trunc()), IpAddr::V6(ip)));
    let hop4 = attachment4.map(|(_, net)| IpAddr::V4(net.addr()));
    let hop6 = attachment6.map(|(_, net)| IpAddr::V6(net.addr()));
    UplinkConnection {
        uplink: uplink.name.to_string(),
        addresses: addresses4.into_iter().chain(addresses6).collect(),
        next_hops: hop4.into_iter().chain(hop6).collect(),
        snat: snat4.into_iter().chain(snat6).collect(),
        chassis: gateway_priorities(&model::northbound_prefix(network.ovn_number), chassis.iter().cloned()),
    }
}

fn read_port(state: &ClusterState, port: &port::Port<'_>) -> Option<Port> {
    let assignment = port.allocated_addresses.filter(|assignment| port.network.has_id(&assignment.network));
    let ipv4 = assignment.and_then(|assignment| assignment.ipv4);
    let ipv6 = assignment.and_then(|assignment| assignment.ipv6);
    let lacks_address =
        port.network.subnet4().is_some() && ipv4.is_none() || port.network.subnet6().is_some() && ipv6.is_none();
    if lacks_address {
        return None;
    }
    Some(Port {
        name: port.name(),
        key: format!("{}/{}", port.instance.id, port.device),
        hostname: port.instance.name.to_string(),
        mac: port.mac?,
        ipv4,
        ipv6,
        routes: port.managed_settings.routes.iter().chain(&port.managed_settings.external_routes).copied().collect(),
        proxied_addresses: proxied_addresses_of(state, port, ipv4, ipv6),
        chassis: allowed_chassis(state, port.instance),
        // `filters_mac` drops packets whose source address is not the interface's own. On logical networks it is on by
        // default.
        has_port_security: port.filter.filters_mac.unwrap_or(true),
        isolated: port.filter.isolated,
        rate_limits: port.rate_limits,
        acls: objects::port_acls(port),
    })
}

/// The addresses for which the router answers ARP and neighbour solicitations on the uplink (`ovn.ingress_mode`): the
/// interface's addresses that are not hidden by NAT, and its external routes.
fn proxied_addresses_of(
    state: &ClusterState,
    port: &port::Port<'_>,
    ipv4: Option<Ipv4Addr>,
    ipv6: Option<Ipv6Addr>,
) -> BTreeSet<IpAddr> {
    let network = port.network;
    let uplink = network.uplink().and_then(|name| state.networks.get(&name));
    if !uplink.is_some_and(listen::uses_l2_proxy) {
        return BTreeSet::new();
    }
    let non_nat_address4 = if network.has_nat(FOR_IPV4) { None } else { ipv4.map(IpAddr::V4) };
    let non_nat_address6 = if network.has_nat(FOR_IPV6) { None } else { ipv6.map(IpAddr::V6) };
    let external_addresses = port.managed_settings.external_routes.iter().flat_map(listen::proxied_addresses);
    non_nat_address4.into_iter().chain(non_nat_address6).chain(external_addresses).collect()
}

/// Returns the chassis where the instance may be connected: those of its owner and of the target of its migration. The
/// target comes first as soon as the guest is paused for the cutover, so that OVN has switched over when the guest
/// resumes.
fn allowed_chassis(state: &ClusterState, instance: &Instance) -> Vec<String> {
    let owner = instance.placement.owner().map(|(node, _)| node);
    let migration = instance.placement.current_move();
    let mut nodes: Vec<_> = owner.into_iter().chain(migration.and_then(|migration| migration.to)).collect();
    if migration.and_then(Move::stage).is_some_and(LiveStage::is_guest_halted) {
        nodes.reverse();
    }
    nodes.dedup();
    nodes.iter().filter_map(|node| state.members.get(node)?.announced.ovn_chassis.clone()).collect()
}

#[cfg(test)]
mod tests;
