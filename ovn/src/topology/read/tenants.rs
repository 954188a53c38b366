//! Reads the confinement of the restricted projects on a logical network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};

use basalt_model::network::{self as model, eui64};
use basalt_model::restriction::confinement;
use basalt_model::{ClusterState, ProjectName};
use ipnet::{IpNet, Ipv6Net};

use crate::topology::facts::{Confinement, Network, Port, Tenant};

const LINK_LOCAL: Ipv6Net = Ipv6Net::new_assert(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 64);

/// The project of each interface, by the key of its port.
pub(super) type ProjectsByPort<'a> = BTreeMap<String, &'a ProjectName>;

/// Returns the confinement of each network that has confined interfaces, by its number.
pub(super) fn read(
    state: &ClusterState,
    networks: &BTreeMap<u32, Network>,
    owners: &ProjectsByPort<'_>,
) -> BTreeMap<u32, Confinement> {
    let mut found = BTreeMap::new();
    let mut shared = None;
    for (number, net) in networks {
        let Some(network) = state.networks.get(&net.name) else { continue };
        let mut confined = tenant_confinement(state, network, net, networks, owners);
        if confined.tenants.is_empty() {
            continue;
        }
        let shared = shared.get_or_insert_with(|| cluster_confinement(state));
        let mut protected = [shared.protected.clone(), confinement::subnets_protected_by(network)].concat();
        protected.extend(net.peers.iter().flat_map(|peer| peer.subnets.iter().copied()));
        confined.protected = IpNet::aggregate(&protected);
        confined.router_listeners.clone_from(&shared.router_listeners);
        confined.services.clone_from(&shared.services);
        found.insert(*number, confined);
    }
    found
}

/// Returns the parts that are the same for all networks.
fn cluster_confinement(state: &ClusterState) -> Confinement {
    let protected = confinement::protected_subnets(state);
    let is_protected = |address: &IpAddr| protected.iter().any(|subnet| subnet.contains(address));
    let router_listeners = confinement::router_listeners(state).into_iter().filter(is_protected).map(IpNet::from);
    let services = confinement::services(state).into_iter().filter(|service| is_protected(&service.address));
    Confinement {
        router_listeners: router_listeners.collect(),
        services: services.collect(),
        protected,
        ..Confinement::default()
    }
}

fn tenant_confinement(
    state: &ClusterState,
    network: &model::Network,
    net: &Network,
    networks: &BTreeMap<u32, Network>,
    owners: &ProjectsByPort<'_>,
) -> Confinement {
    let own = by_project(&net.ports, owners);
    let peered = net.peers.iter().filter_map(|peer| networks.get(&peer.number)).flat_map(|peer| &peer.ports);
    let peered = by_project(peered, owners);
    let mut confinement = Confinement::default();
    let mut known_to_all: BTreeSet<&ProjectName> = own.keys().copied().collect();
    for (project, ports) in &own {
        let Some(confined) = confinement::of(state, project) else { continue };
        known_to_all.retain(|other| confined.projects.contains(*other));
        let mut reachable = confined.subnets;
        for other in &confined.projects {
            for port in own.get(other).into_iter().flatten() {
                reachable.extend(subnets(port));
                reachable.extend(eui64(LINK_LOCAL, port.mac).map(|address| IpNet::from(IpAddr::V6(address))));
            }
            reachable.extend(peered.get(other).into_iter().flatten().flat_map(|port| subnets(port)));
        }
        // The owners of both networks have agreed to a peering.
        if network.project == **project {
            reachable.extend(net.peers.iter().flat_map(|peer| peer.subnets.iter().copied()));
        }
        confinement.tenants.push(Tenant {
            project: (*project).clone(),
            ports: ports.iter().map(|port| port.key.clone()).collect(),
            reachable: IpNet::aggregate(&reachable),
        });
    }
    // OVN gives all interfaces of a switch the same DNS answers, so it may only have the names that every tenant may
    // resolve.
    let hidden = own.iter().filter(|(project, _)| !known_to_all.contains(**project));
    confinement.ports_without_dns = hidden.flat_map(|(_, ports)| ports).map(|port| port.key.clone()).collect();
    confinement
}

fn by_project<'a>(
    ports: impl IntoIterator<Item = &'a Port>,
    owners: &ProjectsByPort<'a>,
) -> BTreeMap<&'a ProjectName, Vec<&'a Port>> {
    let mut by_project: BTreeMap<&ProjectName, Vec<&Port>> = BTreeMap::new();
    for port in ports {
        if let Some(project) = owners.get(&port.key) {
            by_project.entry(*project).or_default().push(port);
        }
    }
    by_project
}

/// Returns the addresses of an interface, and the subnets that are routed to it.
fn subnets(port: &Port) -> Vec<IpNet> {
    let addresses = port.ipv4.map(IpAddr::V4).into_iter().chain(port.ipv6.map(IpAddr::V6));
    addresses.map(IpNet::from).chain(port.routes.iter().copied()).collect()
}
