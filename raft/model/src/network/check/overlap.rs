//! Logical networks of different projects may have the same subnet, if no router has to tell them apart.

use super::{Network, NetworkKind};
use crate::ClusterState;
use crate::level::LEVEL_10;
use crate::rejected::{Outcome, invalid};

/// Whether the subnets of two networks may overlap in one address family. Both must be logical networks whose addresses
/// never appear on an uplink. Subnets of one project may never overlap, because the project's access control lists
/// identify instances by address across all its networks.
pub(super) fn is_allowed(state: &ClusterState, network: &Network, other: &Network, is_ipv4: bool) -> bool {
    let has_private_subnet = |n: &Network| n.kind == NetworkKind::Ovn && (n.has_nat(is_ipv4) || n.uplink().is_none());
    state.feature_level >= LEVEL_10
        && network.project != other.project
        && has_private_subnet(network)
        && has_private_subnet(other)
}

/// Refuses overlaps among the subnets that the router of one network reaches: the network's own, and those of its
/// peers. This is checked for `network` and for each of its peers. `state` may still contain the old version of
/// `network`.
pub(super) fn check_peers(state: &ClusterState, network: &Network) -> Outcome {
    for router in mutual_peers(state, network, network).chain([network]) {
        let reachable_networks: Vec<&Network> = mutual_peers(state, network, router).chain([router]).collect();
        for (index, first) in reachable_networks.iter().enumerate() {
            for second in &reachable_networks[index + 1..] {
                let Some(subnet) = first.subnets().find(|a| second.subnets().any(|b| a.contains(&b) || b.contains(a)))
                else {
                    continue;
                };
                let first = first.describe_to_users_of(network);
                let second = second.describe_to_users_of(network);
                let why = format!("a peering cannot connect {first} and {second}, which overlap: use another subnet");
                return Err(invalid(network.gateway_key(subnet.addr().is_ipv4()), why));
            }
        }
    }
    Ok(())
}

/// Returns the networks that are peered with `network` from both sides, with `changed_network` in place of its stored
/// version.
fn mutual_peers<'a>(
    state: &'a ClusterState,
    changed_network: &'a Network,
    network: &'a Network,
) -> impl Iterator<Item = &'a Network> {
    let targets = network.peers.values().map(|peer| &peer.target);
    let peer_networks = targets
        .filter_map(move |id| if changed_network.has_id(id) { Some(changed_network) } else { state.networks.get(id) });
    peer_networks.filter(move |other| other.peers.values().any(|reverse_peer| network.has_id(&reverse_peer.target)))
}
