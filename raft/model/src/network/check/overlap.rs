//! Logical networks of different projects may have the same subnet, if no router has to tell them apart.

use super::{Network, NetworkKind};
use crate::ClusterState;
use crate::level::LEVEL_10;
use crate::rejected::{Outcome, invalid};

/// Whether the subnets of two networks may overlap in one address family. They never may within one project, because
/// its access control lists identify instances by address, across its networks.
pub(super) fn is_allowed(state: &ClusterState, one: &Network, other: &Network, v4: bool) -> bool {
    let is_hidden = |n: &Network| n.kind == NetworkKind::Ovn && (n.has_nat(v4) || n.uplink().is_none());
    state.feature_level >= LEVEL_10 && one.project != other.project && is_hidden(one) && is_hidden(other)
}

/// Refuses overlaps among the subnets that one router reaches: its own, and those of its peers. The state may still have
/// `network` as it was before a change.
pub(super) fn check_peers(state: &ClusterState, network: &Network) -> Outcome {
    for router in mutual_peers(state, network, network).chain([network]) {
        let reached: Vec<&Network> = mutual_peers(state, network, router).chain([router]).collect();
        for (at, one) in reached.iter().enumerate() {
            for other in &reached[at + 1..] {
                let Some(subnet) = one.subnets().find(|a| other.subnets().any(|b| a.contains(&b) || b.contains(a)))
                else {
                    continue;
                };
                let one = one.describe_for(network);
                let other = other.describe_for(network);
                let why = format!("a peering cannot connect {one} and {other}, which overlap: use another subnet");
                return Err(invalid(network.gateway_key(subnet.addr().is_ipv4()), why));
            }
        }
    }
    Ok(())
}

/// Returns the networks that are peered with `of` from both sides, with `changed` in place of its stored version.
fn mutual_peers<'a>(
    state: &'a ClusterState,
    changed: &'a Network,
    of: &'a Network,
) -> impl Iterator<Item = &'a Network> {
    let targets = of.peers.values().map(|peer| &peer.target);
    let others = targets.filter_map(move |id| if changed.has_id(id) { Some(changed) } else { state.networks.get(id) });
    others.filter(move |other| other.peers.values().any(|back| of.has_id(&back.target)))
}
