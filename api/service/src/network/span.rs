//! Bridges that span the cluster (`bridge.scope=cluster`): makes that scope the default for new bridges, and preserves
//! DHCP addresses when an existing bridge is converted.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use basalt_model::command::Allocation;
use basalt_model::keys::bridge::{BRIDGE_EXTERNAL_INTERFACES, BRIDGE_SCOPE, IPV4_OVN_RANGES};
use basalt_model::network::{Network, NetworkKind, span, tunnel};
use basalt_types::Map;

use super::lease;
use crate::call::Call;
use crate::error::Error;

/// Makes a bridge span the cluster if its configuration names no scope, unless it has its own connection to other
/// hosts: external interfaces, tunnels, or address ranges for OVN routers. An existing bridge (`existing_network`) that
/// does not span the cluster is not converted.
///
/// # Errors
/// The bridge would both span the cluster and have such a connection, which would be a second path between members.
pub(super) fn with_default_scope(
    kind: NetworkKind,
    mut config: Map,
    existing_network: Option<&Network>,
) -> Result<Map, Error> {
    if kind != NetworkKind::Bridge {
        return Ok(config);
    }
    let is_set = |key: &str| config.get(key).is_some_and(|value| !value.is_empty());
    let has_external_link =
        is_set(BRIDGE_EXTERNAL_INTERFACES.name()) || is_set(IPV4_OVN_RANGES.name()) || tunnel::has_tunnel_keys(&config);
    if !is_set(BRIDGE_SCOPE.name()) && existing_network.map_or(!has_external_link, Network::spans_cluster) {
        config.insert(BRIDGE_SCOPE.name().into(), span::CLUSTER_SCOPE.into());
    }
    if has_external_link && span::has_cluster_scope(&config) {
        let why = format!(
            "{} does not work with {BRIDGE_EXTERNAL_INTERFACES}, {IPV4_OVN_RANGES} or tunnels: also set \
             {BRIDGE_SCOPE}=member, or use another bridge",
            span::CLUSTER_SCOPE
        );
        return Err(Error::invalid(BRIDGE_SCOPE.name(), why));
    }
    Ok(config)
}

/// Returns the IPv4 addresses that interfaces on a bridge have from the DHCP servers of their members.
pub(super) async fn leased_addresses(call: &Call, network: &Network) -> Vec<Allocation> {
    let leases = lease::cluster_dhcp_leases(call, network).await;
    let address_by_mac: BTreeMap<&str, Ipv4Addr> =
        leases.iter().filter_map(|lease| Some((lease.hwaddr.as_str(), lease.address.parse().ok()?))).collect();
    let mut allocations = Vec::new();
    for instance in call.view.instances.values() {
        for (device, parsed_device) in call.view.parsed_devices(&instance.project, &instance.spec) {
            let Some(nic) = parsed_device.nic() else { continue };
            let is_on_network = call
                .view
                .network_of_nic(&instance.project, nic)
                .is_some_and(|nic_network| nic_network.is_same_network(network));
            if !is_on_network {
                continue;
            }
            let mac = instance.spec.mac(&device, nic.mac);
            if let Some(ip) = mac.and_then(|mac| address_by_mac.get(mac.to_string().as_str()).copied()) {
                allocations.push(Allocation {
                    instance: instance.id,
                    device,
                    network: network.id(),
                    ipv4: Some(ip),
                    ipv6: None,
                });
            }
        }
    }
    allocations
}

/// Returns a warning if running instances could not keep the addresses that they had leased before the conversion.
pub(super) fn renumbering_warning(call: &Call, leased_addresses: &[Allocation]) -> Option<String> {
    let view = call.latest_view();
    let is_lost = |lease: &&Allocation| {
        view.nic_addresses
            .get(&(lease.instance, lease.device.clone()))
            .is_some_and(|assigned| assigned.ipv4 != lease.ipv4)
    };
    let affected_instances =
        leased_addresses.iter().filter(is_lost).filter_map(|lease| view.instances.get(&lease.instance));
    let affected_instances = affected_instances
        .filter(|instance| instance.is_running_or_starting() && call.caller.is_allowed_in(&instance.project));
    let names: Vec<String> =
        affected_instances.map(|instance| format!("{} (project {})", instance.name, instance.project)).collect();
    let names = names.join(", ");
    (!names.is_empty())
        .then(|| format!("these instances have new addresses, as theirs were not unique; restart them: {names}"))
}
