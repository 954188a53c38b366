//! Reattaches guests to a bridge that was recreated after another program deleted it.

use std::collections::BTreeSet;

use basalt_model::device::{Nic, Parent, Vlans};
use basalt_model::network::NetworkKind;
use basalt_model::{NodeId, ProjectName, StateView};
use basalt_net::IfName;

use super::Networks;
use crate::Context;
use crate::device::nic;

/// A guest's interface that should be attached to a bridge, but is not.
#[derive(Debug, PartialEq, Eq)]
struct DetachedInterface {
    /// The interface on the host that is to be the bridge port: a tap, or one end of a veth pair.
    port: IfName,
    bridge: IfName,
    vlans: Vlans,
}

impl Networks {
    /// Connects running guests to their bridges again.
    pub(super) async fn reconnect_guests(&self, ctx: &Context, view: &StateView) {
        let Ok(links) = self.host.list_links().await else { return };
        // Skip interfaces that are down: the engine is still creating them, and must attach them itself.
        let unbridged_links = links.iter().filter(|link| link.up && link.master_index.is_none());
        let detached_interfaces =
            find_detached_interfaces(view, ctx.local_member, &unbridged_links.map(|link| link.name.as_str()).collect());
        // A bridge that Basalt does not manage stays missing until the host's administrator recreates it.
        let bridge_exists = |bridge: &IfName| {
            links.iter().any(|link| link.name == bridge.as_str() && link.kind.as_deref() == Some("bridge"))
        };
        for DetachedInterface { port, bridge, vlans } in
            detached_interfaces.into_iter().filter(|interface| bridge_exists(&interface.bridge))
        {
            let result = if vlans.is_default() {
                let new_mtu = None;
                self.host.ensure_port(&bridge, &port, new_mtu).await
            } else {
                self.host.attach_with_vlans(&bridge, &port, &vlans).await
            };
            match result {
                Ok(()) => tracing::warn!(%bridge, interface = %port, "reconnected a guest to its bridge"),
                Err(error) => {
                    let error = basalt_runtime::error_chain(&error);
                    tracing::warn!(%bridge, interface = %port, error, "cannot connect a guest to its bridge");
                }
            }
        }
    }
}

/// Returns the interfaces of this member's guests that are in `unbridged_names` but belong on a bridge.
fn find_detached_interfaces(
    view: &StateView,
    local_member: NodeId,
    unbridged_names: &BTreeSet<&str>,
) -> Vec<DetachedInterface> {
    if !unbridged_names.iter().any(|name| name.starts_with(nic::HOST_INTERFACE_PREFIX)) {
        return Vec::new();
    }
    let mut detached_interfaces = Vec::new();
    for instance in view.undeleted_instances_on(local_member) {
        for (device, parsed_device) in view.parsed_devices(&instance.project, &instance.spec) {
            let port = nic::host_interface_name(instance.id, &device);
            let Some(nic) = parsed_device.nic() else { continue };
            if !unbridged_names.contains(port.as_str()) {
                continue;
            }
            let bridge = expected_bridge(view, &instance.project, nic).and_then(|bridge| IfName::new(bridge).ok());
            if let Some((port, bridge)) = IfName::new(port).ok().zip(bridge) {
                detached_interfaces.push(DetachedInterface { port, bridge, vlans: nic.vlans.clone() });
            }
        }
    }
    detached_interfaces
}

/// Returns the bridge that an interface belongs on: the bridge of a managed network, or an unmanaged host bridge.
fn expected_bridge<'a>(view: &'a StateView, project: &ProjectName, nic: &'a Nic) -> Option<&'a str> {
    match &nic.parent {
        Parent::Network(name) => {
            let network = view.find_network(project, name).filter(|network| network.kind == NetworkKind::Bridge);
            network.map(|network| network.name.as_str())
        }
        Parent::Bridge(bridge) => Some(bridge),
        Parent::PointToPoint | Parent::Ipvlan(_) | Parent::Macvlan(_) | Parent::Physical(_) | Parent::Routed(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use basalt_model::instance::Placement;
    use basalt_model::network::Network;
    use basalt_model::testing::{self, map};
    use basalt_model::{ClusterState, Epoch, NetworkName, Version};

    use super::*;

    #[test]
    fn guests_without_their_bridge_are_found() {
        let mut state = ClusterState::default();
        let lab = Network::new(NetworkName::new("lab").unwrap(), NetworkKind::Bridge);
        state.networks.insert(lab.id(), lab);
        let mut guest = testing::instance("c1");
        guest.placement = Placement::On { node: NodeId(1), epoch: Epoch(1) };
        let bridged = [("type", "nic"), ("nictype", "bridged"), ("parent", "br1")];
        let tagged = [&bridged[..], &[("vlan", "5"), ("vlan.tagged", "10")]].concat();
        let devices: [(&str, &[(&str, &str)]); 4] = [
            ("eth0", &[("type", "nic"), ("network", "lab")]),
            ("eth1", &bridged),
            ("eth2", &tagged),
            ("eth3", &[("type", "nic"), ("nictype", "p2p")]),
        ];
        for (device, properties) in devices {
            guest.spec.devices.insert(device.into(), map(properties));
        }
        let ports = ["eth0", "eth1", "eth2", "eth3"].map(|device| nic::host_interface_name(guest.id, device));
        let [first, second, third, point_to_point] = ports.each_ref().map(String::as_str);
        state.instances.insert(guest.id, guest.clone());
        let view = StateView::new(Version(1), Arc::new(state));
        let find_on = |member, unbridged_names: &[&str]| {
            find_detached_interfaces(&view, NodeId(member), &unbridged_names.iter().copied().collect())
        };
        let detached = |port: &str, bridge: &str, vlans: Vlans| {
            let [port, bridge] = [port, bridge].map(|name| IfName::new(name).unwrap());
            DetachedInterface { port, bridge, vlans }
        };
        assert_eq!(find_on(1, &["lo", "bst0000000000", first]), [detached(first, "lab", Vlans::default())]);
        let vlans = Vlans { untagged: Some(5), tagged: [10].into() };
        let on_unmanaged_bridge = [detached(second, "br1", Vlans::default()), detached(third, "br1", vlans)];
        assert_eq!(find_on(1, &[second, third, point_to_point]), on_unmanaged_bridge);
        assert_eq!(find_on(1, &["lo"]), []);
        assert_eq!(find_on(2, &[first, second]), [], "they are guests of another member");
    }
}
