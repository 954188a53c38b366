//! Network confinement: the destinations that the guests of a restricted project may reach. Members enforce it on
//! bridges, and the leader on logical networks.
//!
//! A confined guest may reach the internet, but not the protected subnets, which are the non-public ranges, the hosts
//! and the networks of the default project. Its project can allow further destinations.
//!
//! Confinement begins at feature level 11. Below that level, `restricted.networks.reachable` cannot be set, and a
//! leader that runs the previous release would remove the confinement rules from logical networks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

use super::imposed::filtering_mode;
use super::networks::parse_uplink_subnet;
use super::{allow_list, is_restricted};
use crate::keys::parse::parse_listen;
use crate::keys::{bridge, cluster, member, project};
use crate::level::LEVEL_11;
use crate::member::Member;
use crate::network::balance::Transport;
use crate::network::{Network, NetworkKind};
use crate::project::Project;
use crate::rejected::{Outcome, invalid};
use crate::{ClusterState, ProjectName};

const REACHABLE_KEY: &str = project::RESTRICTED_NETWORKS_REACHABLE.name();

/// The subnets that are not part of the internet: private, link-local, reserved and multicast ones.
const NON_PUBLIC_SUBNETS: [&str; 13] = [
    "0.0.0.0/8",
    "10.0.0.0/8",
    "100.64.0.0/10",
    "127.0.0.0/8",
    "169.254.0.0/16",
    "172.16.0.0/12",
    "192.0.0.0/24",
    "192.168.0.0/16",
    "198.18.0.0/15",
    "224.0.0.0/3",
    "::/64",
    "64:ff9b:1::/48",
    "fc00::/6",
];

/// The destinations that one restricted project's guests may reach besides the internet, and their address filtering.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Confinement {
    /// The projects whose guests may be reached: the project itself, and those in its `restricted.networks.reachable`.
    pub projects: BTreeSet<ProjectName>,
    /// The subnets in the project's `restricted.networks.reachable`.
    pub subnets: Vec<IpNet>,
    /// Whether guests are prevented from using addresses that are not their own. False if an administrator has switched
    /// the address filters off.
    pub filters_addresses: bool,
}

/// A range of TCP or UDP ports at one address that all guests may reach, even if the address is in a protected subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Service {
    pub address: IpAddr,
    pub transport: Transport,
    pub first_port: u16,
    pub last_port: u16,
}

/// Returns the confinement of a project; `None` if its guests are not confined.
pub fn of(state: &ClusterState, name: &ProjectName) -> Option<Confinement> {
    let project = state.projects.get(name)?;
    if state.feature_level < LEVEL_11 || !is_restricted(project) {
        return None;
    }
    let mut confinement = Confinement {
        projects: BTreeSet::from([name.clone()]),
        subnets: Vec::new(),
        // The mode is the value of `restricted.devices.nic.filtering` that is in effect.
        filters_addresses: filtering_mode(state, project) != "optional",
    };
    for entry in allow_list(project, REACHABLE_KEY).into_iter().flatten() {
        match entry.parse::<IpNet>() {
            Ok(subnet) => confinement.subnets.push(subnet.trunc()),
            Err(_) => confinement.projects.extend(ProjectName::new(entry).ok()),
        }
    }
    Some(confinement)
}

/// Whether an administrator has given this address on a bridge to a project.
pub fn is_address_assigned(state: &ClusterState, project: &ProjectName, bridge: &Network, address: IpAddr) -> bool {
    let entries =
        state.projects.get(project).and_then(|record| allow_list(record, project::RESTRICTED_NETWORKS_SUBNETS.name()));
    let mut subnets = entries.into_iter().flatten().filter_map(parse_uplink_subnet);
    subnets.any(|(name, subnet)| name == bridge.name.as_str() && subnet.contains(&address))
}

/// Returns the subnets that confined guests cannot reach, unless their project allows them. Only networks of the
/// default project contribute. Otherwise a tenant could give its network a public subnet, and so block that part of the
/// internet for all other tenants.
pub fn protected_subnets(state: &ClusterState) -> Vec<IpNet> {
    let mut subnets: Vec<IpNet> = NON_PUBLIC_SUBNETS.iter().filter_map(|subnet| subnet.parse().ok()).collect();
    subnets.extend(host_addresses(state).into_iter().map(IpNet::from));
    for network in state.networks.values().filter(|network| network.project.is_default()) {
        subnets.extend(subnets_protected_by(network));
    }
    IpNet::aggregate(&subnets)
}

/// Returns the protected subnets that a network contributes: those in its `security.protected_subnets` and, unless it
/// is a physical network, its own subnets.
pub fn subnets_protected_by(network: &Network) -> Vec<IpNet> {
    // The key has the same name on networks of all types.
    let mut subnets = bridge::SECURITY_PROTECTED_SUBNETS.of(&network.config).unwrap_or_default();
    if network.kind != NetworkKind::Physical {
        subnets.extend(network.subnets());
    }
    subnets
}

/// Returns `HOST:PORT` of the cluster's internal services, which trust connections from members: the Raft listener of
/// each member, and OVN's northbound databases.
pub fn cluster_endpoints(state: &ClusterState) -> BTreeSet<String> {
    let mut endpoints: BTreeSet<String> =
        state.members.values().map(|member| member.announced.cluster_address.clone()).collect();
    let databases = cluster::NETWORK_OVN_NORTHBOUND_CONNECTION.of(&state.config).unwrap_or_default();
    for remote in databases.split(',') {
        if let Some(("tcp" | "ssl", endpoint)) = remote.trim().split_once(':') {
            endpoints.insert(endpoint.to_owned());
        }
    }
    endpoints
}

/// Returns the addresses of members and of OVN's databases that are in the state.
fn host_addresses(state: &ClusterState) -> BTreeSet<IpAddr> {
    let databases = cluster_endpoints(state).into_iter().filter_map(|endpoint| endpoint.parse::<SocketAddr>().ok());
    let members = state.members.values().flat_map(member_addresses);
    databases.map(|endpoint| endpoint.ip()).chain(members).filter(|ip| !ip.is_unspecified()).collect()
}

fn member_addresses(member: &Member) -> Vec<IpAddr> {
    let announced_addresses = [&member.announced.api_address, &member.announced.cluster_address].map(String::as_str);
    let keys = [member::CORE_DNS_ADDRESS, member::CORE_METRICS_ADDRESS, member::CORE_WEB_ADDRESS];
    let configured_addresses = keys.iter().filter_map(|key| key.text(&member.config));
    let endpoints =
        // The default port 1 is arbitrary: only the IP address is used.
        announced_addresses.into_iter().chain(configured_addresses).filter_map(|text| parse_listen(text, 1).ok());
    endpoints.map(|endpoint| endpoint.ip()).filter(|ip| !ip.is_unspecified()).collect()
}

/// Returns the address on which a member serves the web console.
pub fn web_address(member: &Member) -> Option<SocketAddr> {
    parse_listen(member::CORE_WEB_ADDRESS.text(&member.config)?, member::WEB_PORT).ok()
}

/// Returns the listen addresses of the forwards and load balancers of logical networks, except addresses of
/// hosts. Traffic to these addresses reaches only a logical router, never a host.
pub fn router_listeners(state: &ClusterState) -> BTreeSet<IpAddr> {
    let hosts = host_addresses(state);
    let logical_networks = state.networks.values().filter(|network| network.kind == NetworkKind::Ovn);
    logical_networks.flat_map(Network::listen_addresses).filter(|address| !hosts.contains(address)).collect()
}

/// Returns the port ranges that members offer to everyone: those of the web console and of the forwards of bridges.
/// Overlapping and adjacent ranges are merged.
pub fn published_services(state: &ClusterState) -> Vec<Service> {
    let mut ranges: BTreeMap<(IpAddr, Transport), Vec<(u16, u16)>> = BTreeMap::new();
    for member in state.members.values() {
        let Some(web) = web_address(member) else { continue };
        let addresses = if web.ip().is_unspecified() { member_addresses(member) } else { vec![web.ip()] };
        for address in addresses {
            ranges.entry((address, Transport::Tcp)).or_default().push((web.port(), web.port()));
        }
    }
    let bridges = state.networks.values().filter(|network| network.kind == NetworkKind::Bridge);
    for forward in bridges.flat_map(|network| network.forwards.values()) {
        for (transport, port, ..) in forward.port_mappings() {
            ranges.entry((forward.listen_address, transport)).or_default().push((port, port));
        }
        // A forward with a default target address forwards all ports.
        if forward.default_target().is_some() {
            for transport in [Transport::Tcp, Transport::Udp] {
                ranges.entry((forward.listen_address, transport)).or_default().push((0, u16::MAX));
            }
        }
    }
    let mut services: Vec<Service> = Vec::new();
    for ((address, transport), mut ports) in ranges {
        ports.sort_unstable();
        for (first_port, last_port) in ports {
            match services.last_mut() {
                Some(previous)
                    if previous.address == address
                        && previous.transport == transport
                        && first_port <= previous.last_port.saturating_add(1) =>
                {
                    previous.last_port = previous.last_port.max(last_port);
                }
                Some(_) | None => services.push(Service { address, transport, first_port, last_port }),
            }
        }
    }
    services
}

/// Checks that each entry of `restricted.networks.reachable` is a subnet or a project.
pub(super) fn check(state: &ClusterState, project: &Project) -> Outcome {
    for entry in allow_list(project, REACHABLE_KEY).into_iter().flatten() {
        let is_project = ProjectName::new(entry).is_ok_and(|name| state.projects.contains_key(&name));
        if !is_project && entry.parse::<IpNet>().is_err() {
            return Err(invalid(
                REACHABLE_KEY,
                format!("{entry:?} is neither a project nor a subnet such as 10.0.0.5/32"),
            ));
        }
    }
    Ok(())
}

/// Replaces the name of a renamed project in `restricted.networks.reachable`, or removes that of a deleted one.
pub(crate) fn replace_project(state: &mut ClusterState, old_name: &ProjectName, new_name: Option<&ProjectName>) {
    let mut changed_projects = Vec::new();
    for project in state.projects.values() {
        let Some(value) = project.config.get(REACHABLE_KEY) else { continue };
        let (matching_entries, mut entries): (Vec<&str>, Vec<&str>) =
            value.split(',').map(str::trim).partition(|entry| *entry == old_name.as_str());
        if matching_entries.is_empty() {
            continue;
        }
        entries.extend(new_name.map(ProjectName::as_str));
        let mut project = Project { generation: project.generation.next(), ..project.clone() };
        if entries.is_empty() {
            project.config.remove(REACHABLE_KEY);
        } else {
            project.config.insert(REACHABLE_KEY.to_owned(), entries.join(","));
        }
        changed_projects.push(project);
    }
    for project in changed_projects {
        state.projects.insert(project.name.clone(), project);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NetworkName;
    use crate::level::LEVEL_10;
    use crate::testing::{self, map};

    fn name(text: &str) -> ProjectName {
        ProjectName::new(text).unwrap()
    }

    fn state_with(config: &[(&str, &str)]) -> ClusterState {
        let mut state = ClusterState { feature_level: LEVEL_11, ..ClusterState::default() };
        state.projects.insert(name("mirror"), testing::project("mirror"));
        state.projects.insert(name("t"), Project { config: map(config), ..testing::project("t") });
        state
    }

    #[test]
    fn a_restricted_project_is_confined_from_feature_level_11() {
        let mut state = state_with(&[("restricted", "true")]);
        let expected = Confinement { projects: [name("t")].into(), subnets: Vec::new(), filters_addresses: true };
        assert_eq!(of(&state, &name("t")), Some(expected));
        assert_eq!(of(&state, &name("mirror")), None);
        state.feature_level = LEVEL_10;
        assert_eq!(of(&state, &name("t")), None);
    }

    #[test]
    fn a_reachable_project_must_exist_and_its_entry_follows_rename_and_deletion() {
        let checked = |state: &ClusterState| check(state, state.projects.get(&name("t")).unwrap());
        assert!(checked(&state_with(&[("restricted", "true"), (REACHABLE_KEY, "10.0.0.5")])).is_err());
        let mut state = state_with(&[("restricted", "true"), (REACHABLE_KEY, "mirror, 10.0.0.5/24")]);
        checked(&state).unwrap();
        replace_project(&mut state, &name("mirror"), Some(&name("cache")));
        let renamed = of(&state, &name("t")).unwrap();
        assert_eq!(renamed.projects, BTreeSet::from([name("cache"), name("t")]));
        assert_eq!(renamed.subnets, ["10.0.0.0/24".parse::<IpNet>().unwrap()]);
        replace_project(&mut state, &name("cache"), None);
        assert_eq!(of(&state, &name("t")).unwrap().projects, BTreeSet::from([name("t")]));
    }

    #[test]
    fn only_networks_of_the_default_project_protect_subnets_from_all_tenants() {
        let mut state = state_with(&[]);
        let mut shared = Network::new(NetworkName::new("lab").unwrap(), NetworkKind::Bridge);
        shared.config = map(&[("ipv4.address", "192.0.2.1/24"), ("security.protected_subnets", "2001:db8::/32")]);
        let mut own = Network::new(NetworkName::new("own").unwrap(), NetworkKind::Ovn);
        own.project = name("t");
        own.config = map(&[("ipv4.address", "198.51.100.1/24"), ("security.protected_subnets", "203.0.113.0/24")]);
        for network in [shared, own] {
            state.networks.insert(network.id(), network);
        }
        let protected = protected_subnets(&state);
        let is_protected = |text: &str| protected.iter().any(|net| net.contains(&text.parse::<IpAddr>().unwrap()));
        for address in ["192.0.2.9", "2001:db8::9", "169.254.0.1", "fe80::1", "fd42::1", "ff02::1", "255.255.255.255"] {
            assert!(is_protected(address), "{address}");
        }
        for address in ["198.51.100.9", "203.0.113.9", "64:ff9b::cb00:7109"] {
            assert!(!is_protected(address), "{address}");
        }
    }
}
