//! Warnings about network forwards on bridges with `bridge.scope=member`. A forward sends the traffic for its listen
//! address to its targets, which are addresses of instances. Such a network is a separate bridge on each member, so a
//! forward reaches only the instances on the member that has the listen address.

use std::collections::BTreeSet;
use std::net::IpAddr;

use basalt_model::level::LEVEL_11;
use basalt_model::network::NetworkKind;
use basalt_model::network::balance::Forward;
use basalt_model::{NetworkKey, StateView};

use super::lease;
use crate::call::Call;

/// Returns a warning for each target of `forward` on a member that is not known to have the listen address, except for
/// targets that `old_forward` already has.
pub(crate) async fn unreachable_target_warnings(
    call: &Call,
    network: &NetworkKey,
    forward: &Forward,
    old_forward: Option<&Forward>,
) -> Vec<String> {
    let view = call.latest_view();
    let old_targets = old_forward.map(target_addresses).unwrap_or_default();
    let new_targets: Vec<IpAddr> = target_addresses(forward).difference(&old_targets).copied().collect();
    let Some(network) = view.networks.get(network) else { return Vec::new() };
    // On a bridge that spans the cluster, members relay the traffic to the member that runs the target.
    let is_relayed = network.spans_cluster() && view.feature_level >= LEVEL_11;
    if network.kind != NetworkKind::Bridge || is_relayed || view.members.len() < 2 || new_targets.is_empty() {
        return Vec::new();
    }
    // The DHCP leases tell on which member each target address is.
    let leases = lease::visible_leases(call, network).await;
    let listen_address = forward.listen_address;
    let warning_for = |target: IpAddr| {
        let target_leases = leases.iter().filter(|lease| lease.address.parse::<IpAddr>() == Ok(target));
        let target_members = target_leases.map(|lease| lease.location.as_str()).filter(|member| !member.is_empty());
        let target_members: BTreeSet<&str> = target_members.collect();
        let is_reachable =
            target_members.is_empty() || target_members.iter().any(|member| has_address(&view, member, listen_address));
        let target_members = target_members.into_iter().collect::<Vec<_>>().join(" or ");
        (!is_reachable).then(|| {
            format!("traffic to {listen_address} reaches {target} only if member {target_members} has {listen_address}")
        })
    };
    new_targets.into_iter().filter_map(warning_for).collect()
}

fn target_addresses(forward: &Forward) -> BTreeSet<IpAddr> {
    forward.ports.iter().map(|port| port.target_address).chain(forward.default_target()).collect()
}

/// Whether `ip` is one of the addresses at which the member can be reached.
fn has_address(view: &StateView, member_name: &str, ip: IpAddr) -> bool {
    let mut matching_members = view.members.values().filter(|member| member.name.as_str() == member_name);
    matching_members.any(|member| member.addresses().any(|address| address.ip() == ip))
}
