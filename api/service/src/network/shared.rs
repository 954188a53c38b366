//! Limits what a tenant sees of the networks that it shares with the default project, and of their forwards and load
//! balancers.

use std::collections::BTreeSet;
use std::net::IpAddr;

use basalt_model::ProjectName;
use basalt_model::access::Need;
use basalt_model::keys::bridge;
use basalt_model::network::Network;
use basalt_model::network::balance::{Balancer, Forward};
use basalt_types::Map;

use super::lease;
use crate::call::Call;

/// The keys of a network that its guests can observe anyway.
const PUBLIC_KEYS: [&str; 13] = [
    bridge::BRIDGE_MTU.name(),
    bridge::BRIDGE_SCOPE.name(),
    bridge::DNS_DOMAIN.name(),
    bridge::DNS_NAMESERVERS.name(),
    bridge::DNS_SEARCH.name(),
    bridge::IPV4_ADDRESS.name(),
    bridge::IPV4_DHCP.name(),
    bridge::IPV4_DHCP_RANGES.name(),
    bridge::IPV4_NAT.name(),
    bridge::IPV6_ADDRESS.name(),
    bridge::IPV6_DHCP.name(),
    bridge::IPV6_DHCP_STATEFUL.name(),
    bridge::IPV6_NAT.name(),
];

/// Whether the caller has no role in `project`, and can therefore use that project's objects only because they are
/// shared.
pub(super) fn lacks_role_in(call: &Call, project: &ProjectName) -> bool {
    !call.caller.has_right(Need::View, project)
}

/// Returns the part of a network's configuration that the caller may see.
pub(super) fn visible_config(call: &Call, network: &Network, mut config: Map) -> Map {
    if lacks_role_in(call, &network.project) {
        config.retain(|key, _| PUBLIC_KEYS.contains(&key.as_str()));
    }
    config
}

/// Returns the addresses of the caller's instances on a network, from its static and dynamic DHCP leases.
async fn caller_instance_addresses(call: &Call, network: &Network) -> BTreeSet<IpAddr> {
    let leases = lease::visible_leases(call, network).await;
    let instance_leases = leases.iter().filter(|lease| ["static", "dynamic"].contains(&lease.kind.as_str()));
    instance_leases.filter_map(|lease| lease.address.parse().ok()).collect()
}

/// Returns the forwards of a network that the caller may see. On a shared network, each forward is reduced to the ports
/// that lead to the caller's instances.
pub(super) async fn visible_forwards(call: &Call, network: &Network) -> Vec<Forward> {
    let forwards = network.forwards.values().cloned();
    if !lacks_role_in(call, &network.project) {
        return forwards.collect();
    }
    let caller_addresses = caller_instance_addresses(call, network).await;
    let restrict_to_caller = |mut forward: Forward| {
        forward.ports.retain(|port| caller_addresses.contains(&port.target_address));
        if forward.default_target().is_some_and(|target| caller_addresses.contains(&target)) {
            return Some(forward);
        }
        forward.description.clear();
        forward.config.clear();
        (!forward.ports.is_empty()).then_some(forward)
    };
    forwards.filter_map(restrict_to_caller).collect()
}

/// Returns the load balancers of a network that the caller may see. On a shared network, these are the ones whose
/// backends are all the caller's own instances.
pub(super) async fn visible_balancers(call: &Call, network: &Network) -> Vec<Balancer> {
    let balancers = network.balancers.values().cloned();
    if !lacks_role_in(call, &network.project) {
        return balancers.collect();
    }
    let caller_addresses = caller_instance_addresses(call, network).await;
    let serves_only_caller = |balancer: &Balancer| {
        !balancer.backends.is_empty()
            && balancer.backends.iter().all(|backend| caller_addresses.contains(&backend.target_address))
    };
    balancers.filter(serves_only_caller).collect()
}
