//! Checks the routes of a bridge: the additional subnets in `ipv4.routes` and `ipv6.routes`, which every member routes
//! to that bridge.

use std::net::IpAddr;

use ipnet::IpNet;

use super::{Network, NetworkKind};
use crate::ClusterState;
use crate::keys::bridge;
use crate::member::Member;
use crate::rejected::{Outcome, invalid};

/// Refuses overlaps between the routes of this bridge and the subnets or routes of any bridge, and between its subnets
/// and the routes of any bridge. Routes may overlap logical networks, because a logical network can be reached through
/// the bridge.
pub(super) fn check_no_overlap(state: &ClusterState, network: &Network) -> Outcome {
    let overlaps = |a: &IpNet, b: &IpNet| a.contains(b) || b.contains(a);
    let routes = network.routes();
    let other_bridges =
        state.networks.values().filter(|other| other.kind == NetworkKind::Bridge && !other.is_same_network(network));
    for other in other_bridges.chain([network]) {
        let other_routes = other.routes();
        let used_subnets: Vec<IpNet> = if other.is_same_network(network) {
            network.subnets().collect()
        } else {
            other.subnets().chain(other_routes.iter().copied()).collect()
        };
        // The description omits the other network's name if the users of `network` must not learn it.
        let describe_other = || other.describe_to_users_of(network);
        if let Some(net) = routes.iter().find(|net| used_subnets.iter().any(|subnet| overlaps(net, subnet))) {
            return Err(invalid(routes_key(net), format!("{net} overlaps a subnet of {}", describe_other())));
        }
        if let Some(net) = network.subnets().find(|net| other_routes.iter().any(|route| overlaps(net, route))) {
            let key = network.gateway_key(net.addr().is_ipv4());
            return Err(invalid(key, format!("{net} overlaps a subnet that is routed to {}", describe_other())));
        }
    }
    Ok(())
}

/// Refuses routes that contain the address of a member. The other members would send packets for that member to the
/// bridge, and the cluster could lose its quorum.
pub(super) fn check_no_member_address(state: &ClusterState, network: &Network) -> Outcome {
    for net in network.routes() {
        if let Some((member, ip)) = find_member_in_subnet(state, &net) {
            return Err(invalid(
                routes_key(&net),
                format!("{net} contains {ip}, an address of member {}", member.name),
            ));
        }
    }
    Ok(())
}

/// Returns a member that is reached at an address in the subnet, and that address.
pub(crate) fn find_member_in_subnet<'a>(state: &'a ClusterState, net: &IpNet) -> Option<(&'a Member, IpAddr)> {
    state.members.values().find_map(|member| {
        let mut member_ips = member.addresses().map(|address| address.ip());
        Some((member, member_ips.find(|ip| net.contains(ip))?))
    })
}

fn routes_key(net: &IpNet) -> &'static str {
    if net.addr().is_ipv4() { bridge::IPV4_ROUTES.name() } else { bridge::IPV6_ROUTES.name() }
}
