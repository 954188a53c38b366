//! Checks that the networks of a restricted project use only the uplink subnets and network (DNS) zones that the
//! project's configuration allows. `allow_list` returns the entries of such a key, or `None` if the key is unset or the
//! project is not restricted.

use ipnet::IpNet;

use super::allow_list;
use crate::instance::Instance;
use crate::keys::project;
use crate::network::{Network, port};
use crate::project::Project;
use crate::rejected::{Outcome, invalid};
use crate::{ClusterState, ZoneName};

const SUBNETS_KEY: &str = project::RESTRICTED_NETWORKS_SUBNETS.name();
const ZONES_KEY: &str = project::RESTRICTED_NETWORKS_ZONES.name();

/// Parses a subnet of an uplink, such as `uplink:192.0.2.0/28`, into the name of the uplink and the subnet.
pub fn parse_uplink_subnet(text: &str) -> Option<(&str, IpNet)> {
    let (uplink, subnet) = text.split_once(':')?;
    Some((uplink, subnet.parse().ok()?))
}

/// Checks the zones and the networks of a project other than the default project.
pub(super) fn check(state: &ClusterState, project: &Project) -> Outcome {
    let refuse = |key: &str, description: String| {
        Err(invalid(key, format!("project {:?} does not allow {description}", project.name.as_str())))
    };
    let networks = || state.networks.values().filter(|network| network.project == project.name);
    let project_zones = state.zones.values().filter(|zone| zone.project == project.name).map(|zone| zone.name.clone());
    if let Some(zone) = project_zones.chain(networks().flat_map(zones)).find(|zone| !allows_zone(project, zone)) {
        return refuse(ZONES_KEY, format!("network zone {:?}", zone.as_str()));
    }
    let Some(entries) = allow_list(project, SUBNETS_KEY) else { return Ok(()) };
    let allowed_subnets: Vec<(&str, IpNet)> = entries.filter_map(parse_uplink_subnet).collect();
    let is_forbidden = |(network, subnet): &(&Network, IpNet)| {
        let is_allowed =
            |uplink: &str| allowed_subnets.iter().any(|(name, net)| *name == uplink && net.contains(subnet));
        network.uplink().is_some_and(|uplink| !is_allowed(uplink.name.as_str()))
    };
    match networks().flat_map(uplink_addresses).chain(external_routes(state, project)).find(is_forbidden) {
        Some((network, subnet)) => {
            refuse(SUBNETS_KEY, format!("network {:?} to use {subnet} of its uplink", network.name.as_str()))
        }
        None => Ok(()),
    }
}

/// Checks the routes to an instance's interfaces on bridges. Such a route changes the routing table of a member, so its
/// subnet must be listed in `restricted.networks.subnets`, even if that key is unset.
pub(super) fn check_routes(state: &ClusterState, project: &Project, instance: &Instance) -> Outcome {
    for route in state.bridge_routes(instance) {
        let bridge = route.bridge.name.as_str();
        let subnet = route.subnet;
        let mut allowed_subnets =
            allow_list(project, SUBNETS_KEY).into_iter().flatten().filter_map(parse_uplink_subnet);
        if !allowed_subnets.any(|(name, net)| name == bridge && net.contains(&subnet)) {
            let project = project.name.as_str();
            let instance = instance.name.as_str();
            let why = format!("project {project:?} needs {bridge}:{subnet} for the route of instance {instance:?}");
            return Err(invalid(SUBNETS_KEY, why));
        }
    }
    Ok(())
}

/// Returns the zones that contain a network's DNS records.
fn zones(network: &Network) -> impl Iterator<Item = ZoneName> + use<> {
    let reverse_zones = [true, false].map(|is_ipv4| network.reverse_zone(is_ipv4));
    network.forward_zones().into_iter().chain(reverse_zones.into_iter().flatten())
}

/// Whether the project may use a zone. If the project lists zones, the zone must be one of them, or a subdomain of one.
fn allows_zone(project: &Project, zone: &ZoneName) -> bool {
    let is_within = |domain: &str| {
        let rest = zone.as_str().strip_suffix(domain.trim_end_matches('.'));
        rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    allow_list(project, ZONES_KEY).is_none_or(|mut domains| domains.any(is_within))
}

/// Returns the addresses that a network occupies on its uplink, besides the address of its router: the listen addresses
/// of its forwards and load balancers, and its subnets without NAT.
fn uplink_addresses(network: &Network) -> impl Iterator<Item = (&Network, IpNet)> {
    let subnets_without_nat = network.subnets().filter(move |subnet| !network.has_nat(subnet.addr().is_ipv4()));
    network.listen_addresses().map(IpNet::from).chain(subnets_without_nat).map(move |subnet| (network, subnet))
}

/// Returns the subnets that uplinks route to instances on the project's own networks.
fn external_routes<'a>(state: &'a ClusterState, project: &'a Project) -> impl Iterator<Item = (&'a Network, IpNet)> {
    let instances = state.instances.values().filter(move |instance| instance.project == project.name);
    let ports = instances.flat_map(move |instance| port::logical_ports_of(state, instance));
    ports.filter(move |port| port.network.project == project.name).flat_map(|port| {
        let network = port.network;
        port.managed_settings.external_routes.into_iter().map(move |subnet| (network, subnet))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::NetworkKind;
    use crate::network::balance::Forward;
    use crate::network::zone::Zone;
    use crate::testing::{self, map};
    use crate::{Generation, NetworkName};

    fn project(key: &str, value: &str) -> Project {
        Project { config: map(&[("restricted", "true"), (key, value)]), ..testing::project("p") }
    }

    #[test]
    fn zones_are_those_listed_and_below() {
        for (list, zone, is_allowed) in [
            ("", "lab.example", true),
            ("lab.example", "lab.example", true),
            ("other.example, example", "lab.example", true),
            ("ab.example", "lab.example", false),
            ("none", "lab.example", false),
        ] {
            let project = project("restricted.networks.zones", list);
            let mut state = ClusterState::default();
            let zone = Zone::new(ZoneName::new(zone).unwrap(), project.name.clone());
            state.zones.insert(zone.name.clone(), zone);
            assert_eq!(check(&state, &project).is_ok(), is_allowed, "{list}");
            // The same limit applies if a network of the project uses a zone that belongs to the default project.
            let mut state = ClusterState::default();
            let mut network = Network::new(NetworkName::new("lan").unwrap(), NetworkKind::Ovn);
            network.project = project.name.clone();
            network.config = map(&[("dns.zone.forward", "lab.example")]);
            state.networks.insert(network.id(), network);
            assert_eq!(check(&state, &project).is_ok(), is_allowed, "{list}");
        }
    }

    #[test]
    fn networks_use_the_subnets_that_are_listed() {
        let listen = "198.51.100.9".parse().unwrap();
        let forward = Forward {
            listen_address: listen,
            description: String::new(),
            config: map(&[]),
            ports: Vec::new(),
            generation: Generation(1),
        };
        for (list, nat, is_allowed) in [
            ("", "false", true),
            ("up0:198.51.100.0/28", "true", true),
            ("up0:198.51.100.0/28", "false", false),
            ("up0:198.51.100.0/28,up0:10.1.0.0/16", "false", true),
            ("up0:198.51.100.0/29", "true", false),
            ("up1:198.51.100.0/28", "true", false),
        ] {
            let project = project("restricted.networks.subnets", list);
            let mut state = ClusterState::default();
            let mut network = Network::new(NetworkName::new("lan").unwrap(), NetworkKind::Ovn);
            network.project = project.name.clone();
            network.config = map(&[("network", "up0"), ("ipv4.address", "10.1.0.1/24"), ("ipv4.nat", nat)]);
            network.forwards.insert(listen, forward.clone());
            state.networks.insert(network.id(), network);
            assert_eq!(check(&state, &project).is_ok(), is_allowed, "{list}, NAT {nat}");
        }
    }
}
