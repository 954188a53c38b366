//! Warnings about forwards of bridges with `bridge.scope=member`. Such a network is a separate bridge on each member,
//! and a forward works on the member that has its listen address: it leads only to instances there.

use std::collections::BTreeSet;
use std::net::IpAddr;

use basalt_model::level::LEVEL_11;
use basalt_model::network::NetworkKind;
use basalt_model::network::balance::Forward;
use basalt_model::{NetworkKey, StateView};

use super::lease;
use crate::call::Call;

/// Returns a warning for each target of `forward` on a member that is not known to have the listen address, except for
/// targets that the `present` forward already has.
pub(crate) async fn warnings(
    call: &Call,
    network: &NetworkKey,
    forward: &Forward,
    present: Option<&Forward>,
) -> Vec<String> {
    let view = call.latest();
    let known = present.map(targets).unwrap_or_default();
    let new: Vec<IpAddr> = targets(forward).difference(&known).copied().collect();
    let Some(network) = view.networks.get(network) else { return Vec::new() };
    let is_relayed = network.spans() && view.feature_level >= LEVEL_11;
    if network.kind != NetworkKind::Bridge || is_relayed || view.members.len() < 2 || new.is_empty() {
        return Vec::new();
    }
    let leases = lease::all(call, network).await;
    let listen = forward.listen;
    let warning = |target: IpAddr| {
        let of_target = leases.iter().filter(|lease| lease.address.parse::<IpAddr>() == Ok(target));
        let owners = of_target.map(|lease| lease.location.as_str()).filter(|member| !member.is_empty());
        let owners: BTreeSet<&str> = owners.collect();
        let is_reached = owners.is_empty() || owners.iter().any(|member| has_address(&view, member, listen));
        let owners = owners.into_iter().collect::<Vec<_>>().join(" or ");
        (!is_reached).then(|| format!("traffic to {listen} reaches {target} only if member {owners} has {listen}"))
    };
    new.into_iter().filter_map(warning).collect()
}

fn targets(forward: &Forward) -> BTreeSet<IpAddr> {
    forward.ports.iter().map(|port| port.target_address).chain(forward.default_target()).collect()
}

/// Whether a member is reached at this address.
fn has_address(view: &StateView, name: &str, ip: IpAddr) -> bool {
    let mut named = view.members.values().filter(|member| member.name.as_str() == name);
    named.any(|member| member.addresses().any(|own| own.ip() == ip))
}
