//! Reports the state of a logical (OVN) network, with the path that its packets take: ports, gateways and uplink. The
//! intended state comes from the replicated state, and the actual state from OVN.

use basalt_model::network::{Network, port};
use basalt_model::{ClusterState, NodeId};
use basalt_port::diagnostics::{PortBinding, TrafficPath};
use basalt_service::network::logical;
use basalt_service::render;
use basalt_types::network::{Gateway, PacketPath, PathPort};

use crate::call::HttpCall;
use crate::reply::{self, Reply};

/// Handles `GET /1.0/networks/{name}/state` of a logical network. A member that has no access to OVN's southbound
/// database forwards the request to a member that has access.
pub(crate) async fn logical_network_state(call: &HttpCall, network: &Network) -> Reply {
    if let Some(node) = other_member_to_query_ovn(call).await {
        match call.forward(node).await {
            Ok(response) => return Ok(response),
            // Fall back to the state that this member knows.
            Err(error) => tracing::debug!(%node, %error, "cannot forward the request: using local data"),
        }
    }
    let ovn_state = call.ports.network_diagnostics.traffic_path(&call.view, network).await;
    let mut state = logical::state(call, network);
    if let Some(ovn) = &mut state.ovn {
        ovn.chassis = ovn_state
            .active_gateway
            .as_deref()
            .map(|chassis| chassis_location(call, &ovn_state, chassis))
            .unwrap_or_default();
    }
    // This field is Basalt's extension of the Incus API.
    state.basalt_path = Some(build_path(call, network, &ovn_state));
    reply::sync(state)
}

/// Returns another member that can query OVN, if this member cannot. A request from a member is not forwarded again.
pub(super) async fn other_member_to_query_ovn(call: &HttpCall) -> Option<NodeId> {
    if call.caller.is_from_member || call.ports.network_diagnostics.has_southbound_database().await {
        return None;
    }
    let local_member = call.local_member_id();
    let mut other_chassis =
        call.view.members.values().filter(|m| m.id != local_member && m.announced.ovn_chassis.is_some());
    other_chassis.find(|m| call.view.is_online(m.id)).map(|m| m.id)
}

fn build_path(call: &HttpCall, network: &Network, ovn_state: &TrafficPath) -> PacketPath {
    let to_gateway = |chassis: &String| Gateway {
        location: chassis_location(call, ovn_state, chassis),
        active: ovn_state.active_gateway.as_ref() == Some(chassis),
    };
    let mut ports: Vec<PathPort> = Vec::new();
    for port in port::all_logical_ports(&call.view) {
        if !port.network.is_same_network(network) || !call.caller.is_allowed_in(&port.instance.project) {
            continue;
        }
        let PortBinding { chassis, up } = ovn_state.ports.get(&port.name()).cloned().unwrap_or_default();
        ports.push(PathPort {
            instance: port.instance.name.to_string(),
            project: port.instance.project.to_string(),
            device: port.device.clone(),
            addresses: port
                .allocated_addresses
                .iter()
                .flat_map(|allocation| allocation.addresses())
                .map(|ip| ip.to_string())
                .collect(),
            location: render::location(&call.view, port.instance),
            // The member whose switch has the port.
            bound: chassis.map(|chassis| chassis_location(call, ovn_state, &chassis)).unwrap_or_default(),
            up,
        });
    }
    ports.sort_by(|a, b| (&a.project, &a.instance, &a.device).cmp(&(&b.project, &b.instance, &b.device)));
    PacketPath {
        uplink: network.uplink().map(|uplink| uplink.name.to_string()).unwrap_or_default(),
        gateways: ovn_state.gateway_chassis.iter().map(to_gateway).collect(),
        ports,
        // Why the state in OVN is unknown; empty if it is known.
        lacking: ovn_state.southbound_error.clone().unwrap_or_default(),
    }
}

/// Returns the name of the member with this chassis, or else the name of the host.
fn chassis_location(call: &HttpCall, ovn_state: &TrafficPath, chassis: &str) -> String {
    match member_with_chassis(&call.view, chassis) {
        Some(name) => name,
        None => ovn_state
            .host_names_by_chassis
            .get(chassis)
            .filter(|host| !host.is_empty())
            .map_or(chassis, String::as_str)
            .to_owned(),
    }
}

/// Returns the name of the member with this chassis.
fn member_with_chassis(state: &ClusterState, chassis: &str) -> Option<String> {
    let has_chassis = |m: &&basalt_model::member::Member| m.announced.ovn_chassis.as_deref() == Some(chassis);
    state.members.values().find(has_chassis).map(|m| m.name.to_string())
}
