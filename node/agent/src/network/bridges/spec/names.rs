//! DNS names of instances on bridges.

use std::collections::BTreeSet;
use std::net::IpAddr;

use basalt_model::instance::Instance;
use basalt_model::keys::bridge;
use basalt_model::network::Network;
use basalt_model::network::port::Port;
use basalt_net::DnsName;

/// DNS names that are already taken on one bridge.
#[derive(Default)]
pub(super) struct TakenNames(BTreeSet<DnsName>);

impl TakenNames {
    /// Reserves the instance's DNS name for one of its interfaces, and returns the name. Returns `None` if the name is
    /// invalid, or another interface has already reserved it.
    pub(super) fn claim(&mut self, instance: &Instance) -> Option<DnsName> {
        let name = of_instance(instance)?;
        self.0.insert(name.clone()).then_some(name)
    }
}

/// Returns the name of an instance below the bridge's domain: `web`, or `web.PROJECT` outside the default project.
pub(in crate::network::bridges) fn of_instance(instance: &Instance) -> Option<DnsName> {
    let name = if instance.project.is_default() {
        instance.name.to_string()
    } else {
        format!("{}.{}", instance.name, instance.project)
    };
    DnsName::new(name.to_lowercase()).ok()
}

/// Returns the domain of the instance's project, below that of the bridge.
pub(super) fn subdomain(instance: &Instance) -> Option<DnsName> {
    if instance.project.is_default() {
        return None;
    }
    DnsName::new(instance.project.as_str().to_lowercase()).ok()
}

/// Returns the DNS names and addresses of the interfaces on a bridge that spans the cluster. Each of the `ports` is one
/// instance's interface on that bridge.
pub(in crate::network::bridges) fn records_for_spanning_bridge(
    network: &Network,
    mut ports: Vec<&Port<'_>>,
) -> Vec<(DnsName, IpAddr)> {
    if bridge::DNS_MODE.of(&network.config) == "none" {
        return Vec::new();
    }
    // If several interfaces would get the same name, it goes to the oldest instance, and there to the primary
    // interface.
    ports.sort_by_key(|port| (port.instance.created_at, port.instance.id, !port.is_primary));
    let mut names = TakenNames::default();
    let mut records = Vec::new();
    for port in ports {
        let Some(name) = names.claim(port.instance) else { continue };
        let (ipv4, ipv6) = port.addresses();
        records.extend(ipv4.map(IpAddr::V4).into_iter().chain(ipv6.map(IpAddr::V6)).map(|ip| (name.clone(), ip)));
    }
    records
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use basalt_model::instance::Placement;
    use basalt_model::network::NetworkKind;
    use basalt_model::testing::{self, map};
    use basalt_model::{
        ClusterState, Epoch, InstanceId, NetworkName, NodeId, ProjectName, StateView, Timestamp, Version,
    };

    use super::super::static_leases;
    use super::*;

    const HERE: NodeId = NodeId(1);

    fn lab() -> Network {
        Network::new(NetworkName::new("lab").unwrap(), NetworkKind::Bridge)
    }

    /// An instance with one interface on `lab`, whose hardware address ends in `number`.
    fn instance(name: &str, number: u64, node: NodeId) -> Instance {
        let mut instance = testing::instance(name);
        instance.created_at = Timestamp(number);
        instance.placement = Placement::On { node, epoch: Epoch(1) };
        instance.spec.devices = [("eth0".to_owned(), map(&[("type", "nic"), ("network", "lab")]))].into();
        instance.spec.config = map(&[("volatile.eth0.hwaddr", &format!("00:16:3e:00:00:0{number}"))]);
        instance
    }

    /// Returns the last byte of the hardware address and the host name of each static DHCP lease on this member.
    fn names(instances: Vec<Instance>) -> Vec<(u8, Option<String>)> {
        let mut state = ClusterState::default();
        state.networks.insert(lab().id(), lab());
        state.instances = instances.into_iter().map(|instance| (instance.id, instance)).collect();
        let leases = static_leases(&lab(), &StateView::new(Version(1), Arc::new(state)), HERE);
        leases.into_iter().map(|lease| (lease.mac.0[5], lease.hostname.map(|name| name.to_string()))).collect()
    }

    #[test]
    fn every_interface_here_has_a_name_of_its_own() {
        let blue = ProjectName::new("blue").unwrap();
        let instances = vec![
            instance("Web", 2, HERE),
            instance("web", 1, HERE),
            Instance { project: blue, id: InstanceId(uuid::Uuid::from_u128(9)), ..instance("web", 3, HERE) },
            instance("elsewhere", 4, NodeId(2)),
        ];
        let name = |text: &str| Some(text.to_owned());
        assert_eq!(names(instances), [(1, name("web")), (2, None), (3, name("web.blue"))]);
    }

    #[test]
    fn a_managed_bridge_can_be_named_as_one_of_the_host() {
        let bridged = |name: &str, number: u64, vlan: &[(&str, &str)]| {
            let mut instance = instance(name, number, HERE);
            let nic = [&[("type", "nic"), ("nictype", "bridged"), ("parent", "lab")][..], vlan].concat();
            instance.spec.devices = [("eth0".to_owned(), map(&nic))].into();
            instance
        };
        let instances = vec![bridged("web", 1, &[]), bridged("apart", 2, &[("vlan", "5")])];
        assert_eq!(names(instances), [(1, Some("web".to_owned()))]);
    }

    #[test]
    fn an_interface_stays_until_its_instance_is_gone() {
        let mut leaving = instance("web", 1, HERE);
        leaving.desired_run.intent = basalt_model::instance::Intent::Deleted;
        assert_eq!(names(vec![leaving]).len(), 1);
        assert!(names(Vec::new()).is_empty());
    }
}
