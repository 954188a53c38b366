//! Checks shared by network forwards and load balancers: their listen addresses, ports and configuration.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use basalt_model::NetworkKey;
use basalt_model::network::NetworkKind;
use basalt_model::network::cluster_ports;
use basalt_types::Map;
use futures_util::future::join_all;
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::call::Call;
use crate::error::Error;
use crate::spec;
use crate::spec::taken_port::{self, ListenRange};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Parses an IP address in any notation.
pub(crate) fn parse_address(field: &str, text: &str) -> Result<IpAddr, Error> {
    text.parse().map_err(|_| Error::invalid(field, format!("{text:?} is not an IP address")))
}

/// Checks that listening on `ports` of `listen_address` would not take a TCP or UDP port that the cluster itself uses.
/// Each `ListenRange` has a transport protocol, an address, and the first and last port.
pub(crate) async fn check_ports_unused_by_cluster(
    call: &Call,
    network: &NetworkKey,
    listen_address: IpAddr,
    ports: &BTreeSet<ListenRange>,
) -> Result<(), Error> {
    // On a logical network, the router receives all traffic for the listen address, whichever ports are listed.
    let takes_all_ports = call.view.networks.get(network).is_some_and(|network| network.kind == NetworkKind::Ovn);
    let mut used_ports = cluster_ports::all(&call.view);
    used_ports.retain(|used_port| {
        takes_all_ports
            || ports
                .iter()
                .any(|&(transport, _, first_port, last_port)| used_port.is_within(transport, first_port, last_port))
    });
    let hosts: BTreeSet<String> = used_ports.iter().map(|port| port.host.clone()).collect();
    let lookup_results = join_all(hosts.clone().into_iter().map(|host| has_address(host, listen_address))).await;
    let Some((host, _)) = hosts.iter().zip(lookup_results).find(|(_, has_address)| *has_address) else { return Ok(()) };
    let conflicts: Vec<String> = used_ports.iter().filter(|port| port.host == *host).map(ToString::to_string).collect();
    let remedy =
        if takes_all_ports { "choose another address" } else { "list only other ports, or choose another address" };
    Err(Error::Conflict(format!("listen_address: {}: {remedy}", conflicts.join("; "))))
}

/// Whether `host`, which is a name or an address, resolves to `address`.
async fn has_address(host: String, address: IpAddr) -> bool {
    match timeout(LOOKUP_TIMEOUT, lookup_host((host, 0))).await {
        Ok(Ok(mut socket_addresses)) => socket_addresses.any(|socket_address| socket_address.ip() == address),
        Ok(Err(_)) | Err(_) => false,
    }
}

/// Checks that no proxy device listens on the ports that are in `new_ports` but not in `old_ports`.
pub(crate) fn check_ports_unused_by_proxies(
    call: &Call,
    network: &NetworkKey,
    new_ports: &BTreeSet<ListenRange>,
    old_ports: &BTreeSet<ListenRange>,
) -> Result<(), Error> {
    let added_ports = new_ports.difference(old_ports).copied().collect();
    match taken_port::describe_displaced_proxy(&call.view, network, &added_ports, |project| {
        call.caller.is_allowed_in(project)
    }) {
        Some(proxy) => Err(Error::Conflict(format!("{proxy}: choose another port or address for one of them"))),
        None => Ok(()),
    }
}

/// Returns the config without unset keys.
///
/// # Errors
/// A key or value contains characters that are not allowed.
pub(crate) fn validated_config_without_unset_keys(mut config: Map) -> Result<Map, Error> {
    spec::check_plain_text("config", &config)?;
    config.retain(|_, value| !value.is_empty());
    Ok(config)
}
