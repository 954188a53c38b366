//! Validation of networks and their addresses. These are pure functions: apply uses them to refuse invalid changes, and
//! `decision::address` to choose addresses.

// Decides which networks may have overlapping subnets.
mod overlap;
// Checks the subnets that every member routes to a bridge.
mod routes;
// Checks the settings of a bridge that depend on each other.
pub mod values;

use std::net::IpAddr;

use super::subnet::{health_check_address, is_usable4, is_usable6, parse_subnet};

pub(crate) use routes::find_member_in_subnet;

use super::peer::Peer;
use super::{Network, NetworkKind, balance, listen, nat_key, own, span, zone};
use crate::keys::{self, bridge, logical};
use crate::rejected::{Outcome, invalid, not_found};
use crate::{ClusterState, ZoneName, acl};

/// Cluster configuration key for the address of OVN's northbound database.
pub const NORTHBOUND_KEY: &str = keys::cluster::NETWORK_OVN_NORTHBOUND_CONNECTION.name();

/// Reason why rules that refer to access control lists or `@` subjects are refused on a bridge.
pub(crate) const OVN_ONLY_REASON: &str =
    "only networks of type ovn know who has a list, what is inside, and what is outside";

/// Checks that the router of `network` can have the address `ip` on the uplink: no other router has the address, and no
/// forward or load balancer listens on it. An error names the network that uses the address.
pub fn check_free_on_uplink(
    state: &ClusterState,
    uplink: &Network,
    network: &Network,
    ip: IpAddr,
) -> Result<(), String> {
    let has_address = |n: &&Network| {
        n.router_address.ipv4.map(IpAddr::V4) == Some(ip) || n.router_address.ipv6.map(IpAddr::V6) == Some(ip)
    };
    let id = uplink.id();
    let shares_uplink = |n: &&Network| !n.is_same_network(network) && n.uplink().as_ref() == Some(&id);
    let other_networks: Vec<&Network> = state.networks.values().filter(shares_uplink).collect();
    if let Some(other) = other_networks.iter().copied().find(has_address) {
        return Err(format!("{ip} is taken by the router of {}", other.describe_to_users_of(network)));
    }
    match other_networks.into_iter().chain([network]).find(|n| listen::listens_on(n, ip)) {
        Some(other) => Err(format!("{ip} is listened on by {}", other.describe_to_users_of(network))),
        None => Ok(()),
    }
}

/// Checks a network by itself and against all others. An error names the key and the conflicting object.
pub(crate) fn check_network(state: &ClusterState, network: &Network) -> Outcome {
    for (key, value) in network.config.iter().filter(|(_, value)| !value.is_empty()) {
        // The values of bridges are not checked here, because existing bridges may predate a validation rule and must
        // stay valid.
        if network.kind != NetworkKind::Bridge
            && let Some(entry) = keys::find(network.kind.keys(), key)
        {
            entry.accepts(value, state.feature_level).map_err(|why| invalid(key, why))?;
        }
    }
    state.check_has_own_networks(&network.project, "networks")?;
    // Bridges and uplinks are refused outside the default project.
    own::check_kind(network)?;
    check_no_overlap(state, network)?;
    check_zones(state, network)?;
    match network.kind {
        NetworkKind::Bridge => check_bridge(state, network),
        NetworkKind::Ovn => check_logical(state, network),
        NetworkKind::Physical => check_uplink(network),
    }
}

/// Refuses a subnet that overlaps the subnet of another network, because members and uplinks could not route to both.
/// [`overlap`] defines the exceptions. Also refuses a subnet that contains the address of a forward or load balancer.
fn check_no_overlap(state: &ClusterState, network: &Network) -> Outcome {
    for is_ipv4 in [true, false] {
        let key = network.gateway_key(is_ipv4);
        let Some(own_subnet) = parse_subnet(network, is_ipv4)? else { continue };
        let other_networks = state.networks.values().filter(|o| !o.is_same_network(network));
        // Two uplinks may lead into the same subnet.
        for other in other_networks.filter(|o| (o.kind, network.kind) != (NetworkKind::Physical, NetworkKind::Physical))
        {
            if let Ok(Some(other_subnet)) = parse_subnet(other, is_ipv4)
                && (other_subnet.contains(&own_subnet) || own_subnet.contains(&other_subnet))
                && !overlap::is_allowed(state, network, other, is_ipv4)
            {
                return Err(invalid(
                    key,
                    format!("{own_subnet} overlaps {other_subnet} of {}", other.describe_to_users_of(network)),
                ));
            }
        }
        let listen_address_in_subnet = |n: &Network| {
            n.listen_addresses().find(|ip| network.kind != NetworkKind::Physical && own_subnet.contains(ip))
        };
        if let Some((other, ip)) = state.networks.values().find_map(|n| Some((n, listen_address_in_subnet(n)?))) {
            let other = other.describe_to_users_of(network);
            return Err(invalid(key, format!("{own_subnet} contains {ip}, on which {other} listens")));
        }
    }
    Ok(())
}

fn check_bridge(state: &ClusterState, network: &Network) -> Outcome {
    check_acls_exist(state, network)?;
    routes::check_no_overlap(state, network)?;
    // A bridge that spans the cluster must not have a second path between two members.
    span::check(network)?;
    let (acl_ids, _default_actions) = network.acls();
    for id in acl_ids {
        if let Some(field) = state.acls.get(&id).and_then(acl::Acl::ovn_only_field) {
            let why = format!("{field} of network ACL {} is about more than addresses: {OVN_ONLY_REASON}", id.name);
            return Err(invalid(bridge::SECURITY_ACLS.name(), why));
        }
    }
    for (ip, forward) in &network.forwards {
        listen::check_bridge_address(network, *ip).map_err(|why| invalid("listen_address", why))?;
        balance::check_forward(network, forward, state.feature_level).map_err(|e| invalid(&e.key, e.why))?;
    }
    let ovn_ranges = network.ranges(&bridge::IPV4_OVN_RANGES);
    if ovn_ranges.is_empty() {
        return Ok(());
    }
    let key = bridge::IPV4_OVN_RANGES.name();
    let Some(subnet) = network.subnet4() else { return Err(invalid(key, "the network has no ipv4.address")) };
    check_ranges_within(key, &ovn_ranges, |ip| is_usable4(network, subnet, ip), subnet)?;
    let dhcp_ranges = network.ranges(&bridge::IPV4_DHCP_RANGES);
    if !network.has_dhcp() {
        return Ok(());
    }
    if dhcp_ranges.is_empty() {
        return Err(invalid(
            bridge::IPV4_DHCP_RANGES.name(),
            "must be set beside ipv4.ovn.ranges, or DHCP would give out the same",
        ));
    }
    match ovn_ranges.iter().find(|(first, last)| dhcp_ranges.iter().any(|(a, b)| first <= b && a <= last)) {
        Some((first, last)) => Err(invalid(key, format!("{first}-{last} overlaps ipv4.dhcp.ranges"))),
        None => Ok(()),
    }
}

fn check_uplink(network: &Network) -> Outcome {
    let parent = keys::uplink::PARENT.name();
    if network.config_value(parent).is_none() {
        return Err(invalid(parent, "is missing: the interface of the members that leads out"));
    }
    let key4 = keys::uplink::IPV4_OVN_RANGES;
    let key6 = keys::uplink::IPV6_OVN_RANGES;
    let ranges4 = network.ranges(&key4);
    let ranges6 = network.ranges(&key6);
    match network.subnet4() {
        Some(subnet) => check_ranges_within(key4.name(), &ranges4, |ip| is_usable4(network, subnet, ip), subnet)?,
        None if ranges4.is_empty() => {}
        None => return Err(invalid(key4.name(), "needs ipv4.gateway")),
    }
    match network.subnet6() {
        Some(subnet) => check_ranges_within(key6.name(), &ranges6, |ip| is_usable6(subnet, ip), subnet),
        None if ranges6.is_empty() => Ok(()),
        None => Err(invalid(key6.name(), "needs ipv6.gateway")),
    }
}

/// Checks that both ends of each range are usable host addresses in the subnet.
fn check_ranges_within<T: Copy + std::fmt::Display>(
    key: &str,
    ranges: &[(T, T)],
    is_usable: impl Fn(T) -> bool,
    subnet: impl std::fmt::Display,
) -> Outcome {
    match ranges.iter().find(|(first, last)| !is_usable(*first) || !is_usable(*last)) {
        Some((first, last)) => Err(invalid(key, format!("{first}-{last} is not a range of machines in {subnet}"))),
        None => Ok(()),
    }
}

fn check_logical(state: &ClusterState, network: &Network) -> Outcome {
    if state.config.get(NORTHBOUND_KEY).is_none_or(String::is_empty) {
        return Err(invalid("type", format!("networks of type ovn need {NORTHBOUND_KEY} in the server configuration")));
    }
    if network.subnet4().is_none() && network.subnet6().is_none() {
        return Err(invalid(
            logical::IPV4_ADDRESS.name(),
            "a network needs a subnet: ipv4.address and ipv6.address are both none",
        ));
    }
    if let Some(subnet) = network.subnet4() {
        if subnet.prefix_len() > 29
            || [subnet.network(), subnet.broadcast(), health_check_address(subnet)].contains(&subnet.addr())
        {
            let why = format!("{subnet} is not the address of a router in a subnet with room (/29 or larger)");
            return Err(invalid(
                logical::IPV4_ADDRESS.name(),
                format!("{why}; its last address but one is for health checks"),
            ));
        }
        let ranges = network.ranges(&logical::IPV4_DHCP_RANGES);
        check_ranges_within(logical::IPV4_DHCP_RANGES.name(), &ranges, |ip| subnet.contains(&ip), subnet)?;
    }
    if let Some(subnet) = network.subnet6()
        && (subnet.prefix_len() > 64 || subnet.addr() == subnet.network())
    {
        return Err(invalid(
            logical::IPV6_ADDRESS.name(),
            format!("{subnet} is not the address of a router in a subnet of at least /64"),
        ));
    }
    check_acls_exist(state, network)?;
    check_listeners(state, network)?;
    for peer in network.peers.values() {
        check_peering(state, network, peer)?;
    }
    overlap::check_peers(state, network)?;
    let Some(id) = network.uplink() else {
        return match [true, false].into_iter().find(|is_ipv4| network.has_nat(*is_ipv4)) {
            Some(is_ipv4) => {
                Err(invalid(nat_key(is_ipv4), "an isolated network (network=none) has nothing to be translated to"))
            }
            None => Ok(()),
        };
    };
    let Some(uplink) = state.networks.get(&id) else { return Err(not_found("uplink network", id.name)) };
    check_uplink_capacity(state, network, uplink)
}

/// Checks that the zones named by the network exist, and that no two forward zones belong to the same project. Networks
/// of the default project may name zones of any project, because instances of other projects use these networks too.
/// Networks of other projects may only name the zones that their own project uses.
fn check_zones(state: &ClusterState, network: &Network) -> Outcome {
    let zone_project = state.zone_project(&network.project);
    let is_allowed = |zone: &&zone::Zone| network.project.is_default() || zone.project == zone_project;
    let find_zone = |key: &'static str, name: &str| {
        let zone = ZoneName::new(name.trim()).ok().and_then(|name| state.zones.get(&name)).filter(is_allowed);
        zone.ok_or_else(|| invalid(key, format!("there is no network zone {:?}", name.trim())))
    };
    let mut forward_zones: Vec<&zone::Zone> = Vec::new();
    for name in network.config_value(zone::FORWARD_KEY).into_iter().flat_map(|names| names.split(',')) {
        let zone = find_zone(zone::FORWARD_KEY, name)?;
        if let Some(other) = forward_zones.iter().find(|other| other.project == zone.project) {
            let why = format!("{} and {} are both zones of project {}", other.name, zone.name, zone.project);
            return Err(invalid(zone::FORWARD_KEY, why));
        }
        forward_zones.push(zone);
    }
    for (key, reverse_domain) in [(zone::REVERSE4_KEY, "in-addr.arpa"), (zone::REVERSE6_KEY, "ip6.arpa")] {
        let Some(name) = network.config_value(key) else { continue };
        let zone = find_zone(key, name)?;
        if !zone.name.as_str().ends_with(reverse_domain) {
            return Err(invalid(key, format!("{} is not a zone under {reverse_domain}", zone.name)));
        }
    }
    Ok(())
}

/// Checks that the access control lists named by the network exist.
fn check_acls_exist(state: &ClusterState, network: &Network) -> Outcome {
    let (names, _default_actions) = acl::parse_assignment(&network.config).map_err(|e| invalid(&e.key, e.why))?;
    match names.into_iter().find(|name| !state.acls.contains_key(&network.in_same_project(name.clone()))) {
        Some(missing_acl) => Err(not_found("network ACL", missing_acl)),
        None => Ok(()),
    }
}

/// Checks forwards and load balancers: the network must be allowed to listen on their addresses, and their targets must
/// be possible addresses of instances.
fn check_listeners(state: &ClusterState, network: &Network) -> Outcome {
    for (ip, forward) in &network.forwards {
        listen::check_listen_address(state, network, *ip).map_err(|why| invalid("listen_address", why))?;
        balance::check_forward(network, forward, state.feature_level).map_err(|e| invalid(&e.key, e.why))?;
        if network.balancers.contains_key(ip) {
            return Err(invalid("listen_address", format!("{ip} is the address of a forward and of a load balancer")));
        }
    }
    for (ip, balancer) in &network.balancers {
        listen::check_listen_address(state, network, *ip).map_err(|why| invalid("listen_address", why))?;
        balance::check_balancer(network, balancer, state.feature_level).map_err(|e| invalid(&e.key, e.why))?;
    }
    Ok(())
}

fn check_peering(state: &ClusterState, network: &Network, peer: &Peer) -> Outcome {
    let field = "target_network";
    let Some(target) = state.networks.get(&peer.target) else { return Err(not_found("network", &peer.target)) };
    if target.kind != NetworkKind::Ovn || target.is_same_network(network) {
        return Err(invalid(field, format!("{} is not another network of type ovn", target.name)));
    }
    match network.peers.values().find(|p| p.target == peer.target && p.name != peer.name) {
        Some(other) => Err(invalid(field, format!("{} is the target of peer {} already", peer.target, other.name))),
        None => Ok(()),
    }
}

/// Checks whether the uplink has an address left for the network's router.
fn check_uplink_capacity(state: &ClusterState, network: &Network, uplink: &Network) -> Outcome {
    let name = &uplink.name;
    if uplink.kind == NetworkKind::Ovn {
        return Err(invalid("network", format!("{name} is of type ovn: an uplink is of type physical or bridge")));
    }
    if uplink.spans_cluster() {
        return Err(invalid("network", format!("{name} spans the cluster: use another bridge as the uplink")));
    }
    if uplink.subnet4().is_none() && uplink.subnet6().is_none() {
        return Err(invalid("network", format!("{name} has no address: set ipv4.gateway or ipv6.gateway on it")));
    }
    if uplink.subnet4().is_some() {
        let ranges = uplink.ranges(&bridge::IPV4_OVN_RANGES);
        if ranges.is_empty() {
            return Err(invalid("network", format!("{name} has no ipv4.ovn.ranges to take the router's address from")));
        }
        let address_count: u64 = ranges.iter().map(|(a, b)| u64::from(u32::from(*b) - u32::from(*a)) + 1).sum();
        let id = uplink.id();
        let other_networks =
            state.networks.values().filter(|n| !n.is_same_network(network) && n.uplink().as_ref() == Some(&id));
        if other_networks.count() as u64 >= address_count {
            return Err(invalid("network", format!("all addresses in ipv4.ovn.ranges of {name} are taken")));
        }
    }
    Ok(())
}
