//! Path through a logical network: the intended state is known here, the actual state comes from OVN.

use basalt_model::network::{Network, port};
use basalt_model::{ClusterState, NodeId};
use basalt_port::diagnostics::{Bound, Seen};
use basalt_service::network::logical;
use basalt_service::render;
use basalt_types::network::{Gateway, PacketPath, PathPort};

use crate::call::HttpCall;
use crate::reply::{self, Reply};

/// Handles `GET /1.0/networks/{name}/state` of a logical network. A member without a southbound database forwards the
/// request to one that has it.
pub(crate) async fn state(call: &HttpCall, network: &Network) -> Reply {
    if let Some(node) = member_with_ovn_access(call).await {
        match call.forward(node).await {
            Ok(answer) => return Ok(answer),
            // Fall back to the state that this member knows.
            Err(error) => tracing::debug!(%node, %error, "cannot forward the request: using local data"),
        }
    }
    let seen = call.ports.diagnostics.path(&call.view, network).await;
    let mut state = logical::state(call, network);
    if let Some(ovn) = &mut state.ovn {
        ovn.chassis = seen.active.as_deref().map(|chassis| member(call, &seen, chassis)).unwrap_or_default();
    }
    state.basalt_path = Some(build_path(call, network, &seen));
    reply::sync(state)
}

/// Returns another member that can query OVN, if this one cannot.
pub(super) async fn member_with_ovn_access(call: &HttpCall) -> Option<NodeId> {
    if call.who.from_member || call.ports.diagnostics.looks().await {
        return None;
    }
    let me = call.me();
    let mut others = call.view.members.values().filter(|m| m.id != me && m.announced.chassis.is_some());
    others.find(|m| call.view.online(m.id)).map(|m| m.id)
}

fn build_path(call: &HttpCall, network: &Network, seen: &Seen) -> PacketPath {
    let gateway = |chassis: &String| Gateway {
        location: member(call, seen, chassis),
        active: seen.active.as_ref() == Some(chassis),
    };
    let mut ports: Vec<PathPort> = Vec::new();
    for port in port::all(&call.view) {
        if !port.network.is(network) || !call.who.sees(&port.instance.project) {
            continue;
        }
        let bound = seen.ports.get(&port.name()).cloned().unwrap_or_default();
        let Bound { chassis, up } = bound;
        ports.push(PathPort {
            instance: port.instance.name.to_string(),
            project: port.instance.project.to_string(),
            device: port.device.clone(),
            addresses: port.address.iter().flat_map(|held| held.addresses()).map(|ip| ip.to_string()).collect(),
            location: render::location(&call.view, port.instance),
            bound: chassis.map(|chassis| member(call, seen, &chassis)).unwrap_or_default(),
            up,
        });
    }
    ports.sort_by(|a, b| (&a.project, &a.instance, &a.device).cmp(&(&b.project, &b.instance, &b.device)));
    PacketPath {
        uplink: network.uplink().map(|uplink| uplink.name.to_string()).unwrap_or_default(),
        gateways: seen.gateways.iter().map(gateway).collect(),
        ports,
        lacking: seen.lacking.clone().unwrap_or_default(),
    }
}

/// Returns the name of the member with this chassis, or else the name of the host.
fn member(call: &HttpCall, seen: &Seen, chassis: &str) -> String {
    match member_of(&call.view, chassis) {
        Some(name) => name,
        None => seen.hosts.get(chassis).filter(|host| !host.is_empty()).map_or(chassis, String::as_str).to_owned(),
    }
}

/// Returns the name of the member with this chassis.
fn member_of(state: &ClusterState, chassis: &str) -> Option<String> {
    let is = |m: &&basalt_model::member::Member| m.announced.chassis.as_deref() == Some(chassis);
    state.members.values().find(is).map(|m| m.name.to_string())
}
