//! Builds the parts of this host's confinement policy, which isolates the guests of restricted projects. All functions
//! are pure. A group holds the interfaces of one project on one bridge, and what they may reach. Each interface is a
//! `Port` of the bridge. A group can have its own DNS resolver, which answers the group's `dns_clients`, and knows no
//! instance names except the group's `resolvable_names`. A group is active if one of its DNS clients may be running.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use basalt_model::keys::bridge;
use basalt_model::network::balance::Transport;
use basalt_model::network::{Network, router_mac};
use basalt_model::restriction::confinement::{self, Confinement, Service};
use basalt_model::{InstanceId, NetworkKey, NetworkName, NodeId, ProjectName, StateView};
use basalt_net::confinement::{Bridge, Group, GroupId, Policy, Port, Sources};
use basalt_net::{DnsName, HwAddr, IfName};

use super::interfaces::{Guest, Interface, Ipv4Assignment, has_external_machines};
use crate::network::bridges::defined_bridges;

pub(super) type GuestsByProject = BTreeMap<ProjectName, BTreeMap<InstanceId, Guest>>;

/// The IPv4 addresses that this member has reserved in its DHCP servers, by bridge and MAC address.
pub(super) type ReservedAddresses = BTreeMap<NetworkName, BTreeMap<HwAddr, Ipv4Addr>>;

/// Returns the IP addresses of an interface, as far as this member knows them.
pub(super) fn known_addresses(interface: &Interface, reserved_addresses: &ReservedAddresses) -> Vec<IpAddr> {
    let ipv4 = match interface.ipv4 {
        Ipv4Assignment::None => None,
        Ipv4Assignment::Known(address) => Some(address),
        Ipv4Assignment::Reserved(_) => {
            interface.mac.and_then(|mac| reserved_addresses.get(&interface.bridge)?.get(&mac).copied())
        }
    };
    ipv4.map(IpAddr::V4).into_iter().chain(interface.ipv6.iter().copied()).collect()
}

/// Returns the groups of a project on this host; none if the project is not confined.
pub(super) fn build_groups(
    view: &StateView,
    project: &ProjectName,
    guests: &GuestsByProject,
    reserved_addresses: &ReservedAddresses,
) -> Vec<(GroupId, Arc<Group>)> {
    let Some(project_confinement) = confinement::of(view, project) else { return Vec::new() };
    let mut groups: BTreeMap<&NetworkName, Group> = BTreeMap::new();
    for guest in guests.get(project).into_iter().flat_map(BTreeMap::values).filter(|guest| guest.is_here_or_incoming) {
        for interface in &guest.interfaces {
            let group = groups.entry(&interface.bridge).or_default();
            group.ports.push(build_port(interface, &project_confinement, reserved_addresses));
            group.dns_clients.extend(interface.mac);
            group.is_active |= !guest.is_stopped;
        }
    }
    let mut reachable_guests: Vec<&Guest> = project_confinement
        .projects
        .iter()
        .filter_map(|project| guests.get(project))
        .flat_map(BTreeMap::values)
        .collect();
    // DNS ignores case, so several instances can have the same DNS name. The name goes to the oldest of them.
    reachable_guests.sort_by_key(|guest| guest.created_at);
    let mut finished_groups = Vec::new();
    for (bridge, mut group) in groups {
        let Ok(name) = IfName::new(bridge.as_str()) else { continue };
        group.reachable_subnets.clone_from(&project_confinement.subnets);
        add_reachable(&mut group, view, bridge, &reachable_guests, reserved_addresses);
        finished_groups.push((GroupId { bridge: name, project: project.to_string() }, Arc::new(group)));
    }
    finished_groups
}

fn build_port(
    interface: &Interface,
    project_confinement: &Confinement,
    reserved_addresses: &ReservedAddresses,
) -> Port {
    let sources = Sources {
        mac: interface.mac,
        addresses: known_addresses(interface, reserved_addresses),
        routes: interface.routes.clone(),
    };
    Port {
        name: interface.host_interface.clone(),
        allowed_sources: project_confinement.filters_addresses.then_some(sources),
    }
}

/// Lets a group on `bridge` reach and resolve these guests.
fn add_reachable(
    group: &mut Group,
    view: &StateView,
    bridge: &NetworkName,
    guests: &[&Guest],
    reserved_addresses: &ReservedAddresses,
) {
    let mut taken_names: BTreeSet<&DnsName> = BTreeSet::new();
    for guest in guests {
        for interface in &guest.interfaces {
            let Some(network) = view.networks.get(&NetworkKey::in_default(interface.bridge.clone())) else { continue };
            let is_neighbour = interface.bridge == *bridge;
            if is_neighbour {
                group.reachable_macs.extend(interface.mac);
            }
            group.reachable_subnets.extend(interface.routes.iter().copied());
            // On a bridge that does not span the cluster, a remote guest's address may belong to a different guest
            // here.
            if !guest.is_here_or_incoming && !network.spans_cluster() {
                continue;
            }
            let mut addresses = known_addresses(interface, reserved_addresses);
            addresses.retain(|address| network.subnets().any(|subnet| subnet.contains(address)));
            group.reachable_addresses.extend(addresses.iter().copied());
            if is_neighbour
                && bridge::DNS_MODE.of(&network.config) != "none"
                && let Some(name) = &guest.name
                && taken_names.insert(name)
            {
                group.resolvable_names.extend(addresses.into_iter().map(|address| (name.clone(), address)));
            }
        }
    }
}

/// Hides the names of an uplink's guests from the logical networks that confined guests may use. The routers of these
/// networks become DNS clients of a group on the uplink that has an empty project name and no resolvable names.
fn add_routers(policy: &mut Policy, view: &StateView) {
    let networks_by_uplink = view.networks.values().filter_map(|network| {
        let bridge = IfName::new(network.uplink()?.name.as_str()).ok()?;
        policy.bridges.contains_key(&bridge).then_some((bridge, network))
    });
    let networks_by_uplink: Vec<(IfName, &Network)> = networks_by_uplink.collect();
    if networks_by_uplink.is_empty() {
        return;
    }
    let confined_projects: Vec<&ProjectName> =
        view.projects.keys().filter(|name| confinement::of(view, name).is_some()).collect();
    for (bridge, network) in networks_by_uplink {
        let is_used = if network.project.is_default() {
            confined_projects.iter().any(|project| view.may_use_network(project, network))
        } else {
            confinement::of(view, &network.project).is_some()
        };
        if is_used {
            let group = Arc::make_mut(policy.groups.entry(GroupId { bridge, project: String::new() }).or_default());
            group.dns_clients.insert(HwAddr(router_mac(view.cluster_id, network.ovn_number).0));
            group.is_active = true;
        }
    }
}

/// Returns the policy without any guest.
pub(super) fn without_guests(view: &StateView, local_member: NodeId) -> Policy {
    let mut services = confinement::published_services(view);
    // A service is a range of TCP or UDP ports that confined guests may reach even on a protected address. All ports
    // are allowed on the listen addresses of the forwards and load balancers of logical networks, because only the
    // network's router answers on those addresses, and never a host.
    let router_addresses = confinement::router_listeners(view);
    services.retain(|service| !router_addresses.contains(&service.address));
    for address in router_addresses {
        let all_ports = |transport| Service { address, transport, first_port: 0, last_port: u16::MAX };
        services.extend([Transport::Tcp, Transport::Udp].map(all_ports));
    }
    let web_listener = view.members.get(&local_member).and_then(confinement::web_address);
    let bridges = defined_bridges(view)
        .filter_map(|network| Some((IfName::new(network.name.as_str()).ok()?, bridge_policy(network))));
    let mut policy = Policy {
        bridges: bridges.collect(),
        protected_subnets: confinement::protected_subnets(view),
        cluster_endpoints: confinement::cluster_endpoints(view),
        services,
        web_port: web_listener.filter(|address| address.ip().is_unspecified()).map(|address| address.port()),
        ..Policy::default()
    };
    add_routers(&mut policy, view);
    policy
}

fn bridge_policy(network: &Network) -> Bridge {
    let gateways =
        [network.subnet4().map(|net| IpAddr::V4(net.addr())), network.subnet6().map(|net| IpAddr::V6(net.addr()))];
    let mut name_servers = bridge::DNS_NAMESERVERS.of(&network.config).unwrap_or_default();
    name_servers.retain(|server| !gateways.contains(&Some(*server)));
    Bridge {
        has_other_machines: has_external_machines(network),
        name_servers,
        domain: DnsName::new(bridge::DNS_DOMAIN.of(&network.config)).ok(),
    }
}
