//! Routes for the live state of a network on a member, for its DHCP leases, and for waiting until a member has applied
//! a change.
//!
//! The target of a request is the member in its `target=` parameter.

use std::collections::BTreeMap;
use std::path::Path;

use basalt_model::network::NetworkKind;
use basalt_model::{NetworkKey, Version, keys};
use basalt_port::HostPart;
use basalt_runtime::fs;
use basalt_service::await_applied::apply_timeout;
use basalt_service::network::host::{self, SYS_CLASS_NET, host_interfaces};
use basalt_service::network::lease::leases;
use basalt_service::render;
use basalt_types::network::{Bridge, Lease, State};
use basalt_types::state::Counters;

use super::packet_path;
use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get(
            "/1.0/networks/{name}/state",
            Access::Trusted,
            Need::View,
            get,
            "Live state of a network on a member.",
        )
        .with_target_member_parameter()
        .returns::<State>(),
        Route::get("/1.0/networks/{name}/leases", Access::Trusted, Need::View, leases, "DHCP leases of a network.")
            .returns::<Vec<Lease>>(),
    ]
}

/// Returns the route with which members ask each other what they have applied.
pub(super) fn applied_version_routes() -> Vec<Route> {
    let summary = "For members only: waits until this member has applied a state version to a part of its host.";
    let route = Route::get("/1.0/applied/{part}/{version}", Access::Trusted, Need::View, get_apply_errors, summary);
    vec![route.returns::<BTreeMap<String, String>>()]
}

/// Returns the networks or guests to which this member failed to apply the state version, each with the reason. `part`
/// names a subsystem of the host, such as its networks, its DNS zones or its running guests.
async fn get_apply_errors(call: HttpCall, part: String, version: String) -> Reply {
    let version = version.parse().map_err(|why| Error::invalid("path", why))?;
    let part = if call.caller.is_from_member { HostPart::from_name(&part) } else { None };
    let part = part.ok_or_else(|| Error::NotFound("The requested path".into()))?;
    let apply_result =
        tokio::time::timeout(apply_timeout(part), call.await_applied_locally(part, Version(version))).await;
    let mut errors = apply_result.unwrap_or_else(|_| Err("no answer".into())).map_err(Error::Unavailable)?;
    // Restricted clients change only networks of their own projects, and must learn nothing about others. Errors of
    // guests are not filtered here: the requesting member does that, and tells its client only how many it has hidden.
    errors.retain(|network, _| {
        let id = NetworkKey::try_from(network.clone());
        let may_see = |id: NetworkKey| {
            call.caller.has_full_access() || !id.project.is_default() && call.caller.is_allowed_in(&id.project)
        };
        part == HostPart::Guests || id.is_ok_and(may_see)
    });
    reply::sync(errors)
}

fn read_attribute(name: &str, file: &str) -> Option<String> {
    let text = fs::read_to_string(Path::new(SYS_CLASS_NET).join(name).join(file)).ok()?;
    Some(text.trim().to_owned())
}

fn read_counter(name: &str, file: &str) -> i64 {
    read_attribute(name, &format!("statistics/{file}")).and_then(|t| t.parse().ok()).unwrap_or(0)
}

async fn get(call: HttpCall, name: String) -> Reply {
    call.forward_to_target()?;
    // The name is checked against the existing interfaces first, because it becomes part of a path in sysfs.
    if call.unmanaged_interfaces().contains(&name) {
        return reply::sync(interface_state(&name));
    }
    let network = call.find_network(&name)?;
    let interface = match network.kind {
        NetworkKind::Ovn => return packet_path::logical_network_state(&call, &network).await,
        NetworkKind::Bridge => network.name.as_str(),
        NetworkKind::Physical => network.config_value(keys::uplink::PARENT.name()).unwrap_or_default(),
    };
    if host_interfaces().iter().any(|name| name == interface) {
        let mut state = interface_state(interface);
        // The ports of a bridge include the guests of all projects, and interfaces of the host.
        if let Some(bridge) = &mut state.bridge
            && !call.caller.has_full_access()
        {
            // `upper_devices` is the API's name for the ports.
            bridge.upper_devices.clear();
        }
        reply::sync(state)
    } else {
        Err(Error::NotFound("Network interface".into()))
    }
}

fn interface_state(name: &str) -> State {
    let addresses = host::interface_addresses(|interface| interface == name).into_iter();
    let is_up = read_attribute(name, "operstate").is_some_and(|s| s == "up" || s == "unknown");
    State {
        addresses: addresses.map(|net| render::address(net.addr(), net.prefix_len())).collect(),
        counters: Counters {
            bytes_received: read_counter(name, "rx_bytes"),
            bytes_sent: read_counter(name, "tx_bytes"),
            packets_received: read_counter(name, "rx_packets"),
            packets_sent: read_counter(name, "tx_packets"),
            errors_received: read_counter(name, "rx_errors"),
            errors_sent: read_counter(name, "tx_errors"),
            packets_dropped_outbound: read_counter(name, "tx_dropped"),
            packets_dropped_inbound: read_counter(name, "rx_dropped"),
        },
        hwaddr: read_attribute(name, "address").unwrap_or_default(),
        mtu: read_attribute(name, "mtu").and_then(|t| t.parse().ok()).unwrap_or(0),
        state: if is_up { "up" } else { "down" }.into(),
        kind: if name == "lo" { "loopback" } else { "broadcast" }.into(),
        bridge: bridge_state(name),
        ..State::default()
    }
}

fn bridge_state(name: &str) -> Option<Bridge> {
    let read_number =
        |file: &str| read_attribute(name, &format!("bridge/{file}")).and_then(|t| t.parse().ok()).unwrap_or(0);
    let mut ports: Vec<String> = fs::read_dir(Path::new(SYS_CLASS_NET).join(name).join("brif"))
        .ok()?
        .filter_map(|e| e.ok()?.file_name().into_string().ok())
        .collect();
    ports.sort();
    Some(Bridge {
        id: read_attribute(name, "bridge/bridge_id")?,
        stp: read_number("stp_state") != 0,
        forward_delay: read_number("forward_delay"),
        vlan_default: read_number("default_pvid"),
        vlan_filtering: read_number("vlan_filtering") != 0,
        upper_devices: ports,
    })
}
