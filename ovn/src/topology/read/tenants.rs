//! Computes from the replicated state the confinement of the restricted projects on each logical network: which
//! destinations their ("confined") interfaces may reach.
//!
//! Here, a [`Tenant`] is a restricted project with interfaces on a network, and a [`Port`] is the switch port of an
//! interface. Protected subnets are those that do not count as the internet. A tenant cannot reach them, except for its
//! `reachable_subnets`, the `router_listeners` (listen addresses of the forwards and load balancers of logical
//! networks), and the `services` (TCP and UDP ports that members publish, such as the web console).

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

/// Returns the confinement of each network that has confined interfaces, by network number.
pub(super) fn read(
    state: &ClusterState,
    networks: &BTreeMap<u32, Network>,
    projects_by_port: &ProjectsByPort<'_>,
) -> BTreeMap<u32, Confinement> {
    let mut confinements = BTreeMap::new();
    let mut common_parts = None;
    for (number, net) in networks {
        let Some(stored_network) = state.networks.get(&net.name) else { continue };
        let mut network_confinement = tenant_confinement(state, stored_network, net, networks, projects_by_port);
        if network_confinement.tenants.is_empty() {
            continue;
        }
        let common_parts = common_parts.get_or_insert_with(|| cluster_confinement(state));
        let mut protected_subnets =
            [common_parts.protected_subnets.clone(), confinement::subnets_protected_by(stored_network)].concat();
        protected_subnets.extend(net.peers.iter().flat_map(|peer| peer.subnets.iter().copied()));
        network_confinement.protected_subnets = IpNet::aggregate(&protected_subnets);
        network_confinement.router_listeners.clone_from(&common_parts.router_listeners);
        network_confinement.services.clone_from(&common_parts.services);
        confinements.insert(*number, network_confinement);
    }
    confinements
}

/// Returns the parts that are the same for all networks.
fn cluster_confinement(state: &ClusterState) -> Confinement {
    let protected_subnets = confinement::protected_subnets(state);
    let is_protected = |address: &IpAddr| protected_subnets.iter().any(|subnet| subnet.contains(address));
    let router_listeners = confinement::router_listeners(state).into_iter().filter(is_protected).map(IpNet::from);
    let services = confinement::published_services(state).into_iter().filter(|service| is_protected(&service.address));
    Confinement {
        router_listeners: router_listeners.collect(),
        services: services.collect(),
        protected_subnets,
        ..Confinement::default()
    }
}

/// Returns the parts of the confinement that are specific to one network. `network` is its record in the replicated
/// state, and `net` is the same network as the topology describes it.
fn tenant_confinement(
    state: &ClusterState,
    network: &model::Network,
    net: &Network,
    networks: &BTreeMap<u32, Network>,
    projects_by_port: &ProjectsByPort<'_>,
) -> Confinement {
    let local_ports = by_project(&net.ports, projects_by_port);
    let peer_ports = net.peers.iter().filter_map(|peer| networks.get(&peer.number)).flat_map(|peer| &peer.ports);
    let peer_ports = by_project(peer_ports, projects_by_port);
    let mut confinement = Confinement::default();
    let mut projects_visible_to_all: BTreeSet<&ProjectName> = local_ports.keys().copied().collect();
    for (project, ports) in &local_ports {
        let Some(project_confinement) = confinement::of(state, project) else { continue };
        // `projects` are the project itself and those that it may reach.
        projects_visible_to_all.retain(|other_project| project_confinement.projects.contains(*other_project));
        let mut reachable_subnets = project_confinement.subnets;
        for other_project in &project_confinement.projects {
            for port in local_ports.get(other_project).into_iter().flatten() {
                reachable_subnets.extend(subnets(port));
                reachable_subnets.extend(eui64(LINK_LOCAL, port.mac).map(|address| IpNet::from(IpAddr::V6(address))));
            }
            reachable_subnets
                .extend(peer_ports.get(other_project).into_iter().flatten().flat_map(|port| subnets(port)));
        }
        // The project that owns the network may reach the whole of each peer network, because the projects of both
        // networks have agreed to the peering.
        if network.project == **project {
            reachable_subnets.extend(net.peers.iter().flat_map(|peer| peer.subnets.iter().copied()));
        }
        confinement.tenants.push(Tenant {
            project: (*project).clone(),
            ports: ports.iter().map(|port| port.key.clone()).collect(),
            reachable_subnets: IpNet::aggregate(&reachable_subnets),
        });
    }
    // OVN gives all interfaces of a switch the same DNS answers, so the switch may only have records that every tenant
    // may resolve.
    let hidden_projects = local_ports.iter().filter(|(project, _)| !projects_visible_to_all.contains(**project));
    confinement.ports_without_dns = hidden_projects.flat_map(|(_, ports)| ports).map(|port| port.key.clone()).collect();
    confinement
}

fn by_project<'a>(
    ports: impl IntoIterator<Item = &'a Port>,
    projects_by_port: &ProjectsByPort<'a>,
) -> BTreeMap<&'a ProjectName, Vec<&'a Port>> {
    let mut ports_by_project: BTreeMap<&ProjectName, Vec<&Port>> = BTreeMap::new();
    for port in ports {
        if let Some(project) = projects_by_port.get(&port.key) {
            ports_by_project.entry(*project).or_default().push(port);
        }
    }
    ports_by_project
}

/// Returns the addresses of an interface, and the subnets that are routed to it.
fn subnets(port: &Port) -> Vec<IpNet> {
    let addresses = port.ipv4.map(IpAddr::V4).into_iter().chain(port.ipv6.map(IpAddr::V6));
    addresses.map(IpNet::from).chain(port.routes.iter().copied()).collect()
}
