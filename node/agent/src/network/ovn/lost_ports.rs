//! Detects instance ports that another program removes from Open vSwitch or takes down. The affected instances are
//! reconciled at once, without waiting for the periodic check. To wake an instance is to make the agent run a pass for
//! it. The `iface_id` of a bound port is the name of its logical port in OVN.

use std::collections::{BTreeMap, BTreeSet};

use basalt_model::InstanceId;
use basalt_ovn::tables::Tables;
use basalt_ovn::vswitch::{BoundPort, ports};
use basalt_runtime::Shutdown;
use tokio::sync::mpsc;

use super::{Overlay, instance_of_port};

/// The part of the Open vSwitch database that is compared to detect lost ports.
#[derive(Debug, Default, PartialEq, Eq)]
struct PortSnapshot {
    /// Maps the name of each instance interface to its bridge and its logical port.
    ports: BTreeMap<String, (Option<String>, String)>,
    /// Maps the name of each interface that is administratively down to its logical port.
    down_interfaces: BTreeMap<String, String>,
    bridges: BTreeSet<String>,
}

impl PortSnapshot {
    fn of(ports: Vec<BoundPort>, bridges: BTreeSet<String>) -> Self {
        let instance_ports: Vec<BoundPort> =
            ports.into_iter().filter(|port| instance_of_port(&port.iface_id).is_some()).collect();
        let down_interfaces = instance_ports
            .iter()
            .filter(|port| port.is_down)
            .map(|port| (port.interface.clone(), port.iface_id.clone()));
        let down_interfaces = down_interfaces.collect();
        PortSnapshot {
            ports: instance_ports.into_iter().map(|port| (port.interface, (port.bridge, port.iface_id))).collect(),
            down_interfaces,
            bridges,
        }
    }

    fn read(tables: &Tables) -> Self {
        let bridges = tables.table("Bridge").values().filter_map(|row| row.get("name")?.as_str().map(str::to_owned));
        PortSnapshot::of(ports(tables), bridges.collect())
    }

    /// Returns the instances whose ports have disappeared, changed or gone down between `self` and `current`.
    fn instances_that_lost_ports(&self, current: &PortSnapshot) -> BTreeSet<InstanceId> {
        let lost_ports = self.ports.iter().filter(|(interface, port)| current.ports.get(*interface) != Some(*port));
        let downed_ports =
            current.down_interfaces.iter().filter(|(interface, _)| !self.down_interfaces.contains_key(*interface));
        lost_ports
            .map(|(_, (_, port))| port)
            .chain(downed_ports.map(|(_, port)| port))
            .filter_map(|port| instance_of_port(port))
            .collect()
    }
}

impl Overlay {
    /// Wakes the instances whose ports are lost, until shutdown. A port that is lost with its bridge cannot be bound
    /// until the bridge exists again, so its instance is woken once more at that time. The agent's own changes also
    /// wake instances, which then find nothing to do.
    pub(crate) async fn watch_lost_ports(&self, wake_sender: mpsc::Sender<InstanceId>, shutdown: Shutdown) {
        let mut watch = self.switch.watch();
        let mut previous_snapshot = PortSnapshot::default();
        let mut instances_awaiting_bridge = BTreeSet::new();
        loop {
            if let Some(tables) = watch.snapshot() {
                let current_snapshot = PortSnapshot::read(&tables);
                let mut instances_to_wake = previous_snapshot.instances_that_lost_ports(&current_snapshot);
                instances_awaiting_bridge.extend(&instances_to_wake);
                if !current_snapshot.bridges.is_subset(&previous_snapshot.bridges) {
                    instances_to_wake.append(&mut instances_awaiting_bridge);
                }
                previous_snapshot = current_snapshot;
                for id in instances_to_wake {
                    tracing::debug!(instance = %id, "an instance port disappeared from the switch");
                    if wake_sender.send(id).await.is_err() {
                        return;
                    }
                }
            }
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = watch.changed() => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn port(interface: &str, id: InstanceId, bridge: Option<&str>) -> BoundPort {
        BoundPort {
            bridge: bridge.map(str::to_owned),
            interface: interface.into(),
            iface_id: basalt_model::network::port_name(7, id, "eth0"),
            ofport: None,
            error: None,
            is_down: false,
            has_flows_installed: false,
        }
    }

    #[test]
    fn removed_changed_and_downed_ports_count_as_lost() {
        let id = |n: u8| InstanceId(uuid::Uuid::from_u128(n.into()));
        let snapshot = |ports: Vec<BoundPort>| PortSnapshot::of(ports, BTreeSet::new());
        let both_ports = || vec![port("a", id(1), Some("br-int")), port("b", id(2), Some("br-int"))];
        let before = snapshot(both_ports());
        assert_eq!(before.instances_that_lost_ports(&snapshot(both_ports())), BTreeSet::new());
        assert_eq!(
            before.instances_that_lost_ports(&snapshot(vec![port("a", id(1), Some("br-int"))])),
            BTreeSet::from([id(2)])
        );
        assert_eq!(
            before.instances_that_lost_ports(&snapshot(vec![port("a", id(1), None)])),
            BTreeSet::from([id(1), id(2)])
        );
        let mut more = both_ports();
        more.push(port("c", id(3), Some("br-int")));
        assert_eq!(before.instances_that_lost_ports(&snapshot(more)), BTreeSet::new(), "what is new is nobody's loss");
        let b_down = || {
            let mut all = both_ports();
            all[1].is_down = true;
            snapshot(all)
        };
        assert_eq!(before.instances_that_lost_ports(&b_down()), BTreeSet::from([id(2)]));
        assert_eq!(b_down().instances_that_lost_ports(&b_down()), BTreeSet::new(), "it was looked at when it went off");
        assert_eq!(b_down().instances_that_lost_ports(&before), BTreeSet::new());
        // Ports of other programs are ignored.
        let foreign = BoundPort { iface_id: "vm1".into(), ..port("f", id(4), None) };
        assert_eq!(snapshot(vec![foreign]), snapshot(Vec::new()));
    }
}
