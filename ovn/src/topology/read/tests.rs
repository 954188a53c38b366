use std::sync::Arc;

use basalt_model::acl::{Acl, Action, Rule, RuleState};
use basalt_model::instance::{Instance, Live, LiveStage, Move, MovePlan, Placement};
use basalt_model::network::NicAddress;
use basalt_model::network::peer::Peer;
use basalt_model::project::Project;
use basalt_model::testing::{self, map};
use basalt_model::{
    AclName, Generation, InstanceId, NetworkKey, NetworkName, NodeId, PeerName, ProjectName, StateView, Version,
};
use uuid::Uuid;

use super::*;
use crate::nb::rows::Value;
use crate::northbound::Release;
use crate::topology::DesiredRowsCache;

fn network(name: &str, kind: NetworkKind, number: u32, config: &[(&str, &str)]) -> model::Network {
    let name = NetworkName::new(name).unwrap();
    model::Network { ovn_number: number, config: map(config), ..model::Network::new(name, kind) }
}

/// Network `net0` behind `up0`, with one instance that has external routes.
fn state(uplink: &[(&str, &str)], logical: &[(&str, &str)]) -> ClusterState {
    let mut state = ClusterState::default();
    let up = network(
        "up0",
        NetworkKind::Physical,
        1,
        &[&[("parent", "eth1"), ("ipv4.gateway", "192.0.2.1/24")], uplink].concat(),
    );
    let addresses = [("network", "up0"), ("ipv4.address", "10.3.0.1/24"), ("ipv6.address", "fd42:3::1/64")];
    let net = network("net0", NetworkKind::Ovn, 2, &[&addresses, logical].concat());
    for network in [up, net] {
        state.networks.insert(network.id(), network);
    }
    let nic = [
        ("type", "nic"),
        ("network", "net0"),
        ("hwaddr", "00:16:3e:00:00:01"),
        ("ipv4.routes", "10.99.0.0/24"),
        ("ipv4.routes.external", "198.51.100.4/31"),
        ("ipv6.routes.external", "2001:db8::8/128"),
    ];
    let id = InstanceId(Uuid::from_u128(5));
    let mut instance = Instance { id, ..testing::instance("c1") };
    instance.spec.devices.insert("eth0".into(), map(&nic));
    instance.placement = Placement::On { node: NodeId(1), epoch: basalt_model::Epoch(1) };
    state.instances.insert(id, instance);
    let assigned = NicAddress {
        network: NetworkKey::in_default(NetworkName::new("net0").unwrap()),
        ipv4: Some([10, 3, 0, 2].into()),
        ipv6: Some("fd42:3::2".parse().unwrap()),
    };
    state.nic_addresses.insert((id, "eth0".to_owned()), assigned);
    state
}

/// The addresses for which the router answers.
fn proxied(state: &ClusterState) -> Vec<String> {
    let facts = read_logical_topology(state);
    let [net] = &facts.networks[..] else { panic!("{facts:?}") };
    net.ports[0].proxied_addresses.iter().map(ToString::to_string).collect()
}

const EXTERNAL: [&str; 3] = ["198.51.100.4", "198.51.100.5", "2001:db8::8"];

#[test]
fn the_router_answers_for_addresses_without_nat() {
    let bare = state(&[], &[]);
    assert_eq!(proxied(&bare), ["10.3.0.2", EXTERNAL[0], EXTERNAL[1], EXTERNAL[2], "fd42:3::2"]);
    let hidden = state(&[("ovn.ingress_mode", "l2proxy")], &[("ipv4.nat", "true"), ("ipv6.nat", "true")]);
    assert_eq!(proxied(&hidden), EXTERNAL, "external routes are never hidden");
    let half = state(&[], &[("ipv4.nat", "true")]);
    assert_eq!(proxied(&half), [EXTERNAL[0], EXTERNAL[1], EXTERNAL[2], "fd42:3::2"]);
}

#[test]
fn the_router_does_not_answer_on_routed_uplinks() {
    assert_eq!(proxied(&state(&[("ovn.ingress_mode", "routed")], &[])), [""; 0]);
    let mut alone = state(&[], &[]);
    let net = network("net0", NetworkKind::Ovn, 2, &[("network", "none"), ("ipv4.address", "10.3.0.1/24")]);
    alone.networks.insert(net.id(), net);
    assert_eq!(proxied(&alone), [""; 0]);
}

/// The same state plus a copy in a project with its own networks, and a peering between the two. Each project has a
/// list `web` that refers to the other side of the peering.
fn two_projects() -> ClusterState {
    let mut state = state(&[], &[]);
    let own = ProjectName::new("own").unwrap();
    let project = Project { config: map(&[("features.networks", "true")]), ..testing::project("own") };
    state.projects.insert(own.clone(), project);
    let first = state.networks.get(&NetworkKey::in_default(NetworkName::new("net0").unwrap())).unwrap().clone();
    let mut second = model::Network { project: own.clone(), ovn_number: 3, ..first.clone() };
    second.config.insert("ipv4.address".into(), "10.4.0.1/24".into());
    second.config.insert("ipv6.address".into(), "none".into());
    let peer = |target: &model::Network| Peer {
        name: PeerName::new("p").unwrap(),
        description: String::new(),
        config: BTreeMap::new(),
        target: target.id(),
        generation: Generation(1),
    };
    for (network, other) in [(&first, &second), (&second, &first)] {
        let peers = [(PeerName::new("p").unwrap(), peer(other))].into();
        state.networks.insert(network.id(), model::Network { peers, ..network.clone() });
    }
    let id = InstanceId(Uuid::from_u128(6));
    let mut instance = state.instances.values().next().unwrap().clone();
    let nic = [("type", "nic"), ("network", "net0"), ("hwaddr", "00:16:3e:00:00:02"), ("security.acls", "web")];
    (instance.id, instance.project) = (id, own.clone());
    instance.spec.devices.insert("eth0".into(), map(&nic));
    state.instances.insert(id, instance);
    let assigned = NicAddress { network: second.id(), ipv4: Some([10, 4, 0, 2].into()), ipv6: None };
    state.nic_addresses.insert((id, "eth0".to_owned()), assigned);
    for (project, number) in [(ProjectName::default_project(), 1), (own, 2)] {
        let none = String::new();
        let rule = Rule {
            action: Action::Allow,
            state: RuleState::Enabled,
            description: none.clone(),
            source: "@net0/p,web".into(),
            destination: none.clone(),
            protocol: none.clone(),
            source_port: none.clone(),
            destination_port: none.clone(),
            icmp_type: none.clone(),
            icmp_code: none,
        };
        let acl = Acl { project, ovn_number: number, ingress: vec![rule], ..Acl::new(AclName::new("web").unwrap()) };
        state.acls.insert(acl.id(), acl);
    }
    state
}

#[test]
fn projects_can_have_networks_of_the_same_name() {
    let facts = read_logical_topology(&two_projects());
    let [first, second] = &facts.networks[..] else { panic!("{facts:?}") };
    assert_eq!((first.name.to_string(), second.name.to_string()), ("net0".into(), "own/net0".into()));
    for (net, port, other) in [(first, "10.3.0.2", second), (second, "10.4.0.2", first)] {
        let ports: Vec<String> = net.ports.iter().filter_map(|port| port.ipv4).map(|ip| ip.to_string()).collect();
        assert_eq!(ports, [port]);
        let joined: Vec<u32> = net.peers.iter().map(|joined| joined.number).collect();
        assert_eq!(joined, [other.number]);
    }
    let rows = crate::topology::desired_rows(Uuid::from_u128(1), &facts);
    let rules: Vec<String> = rows
        .iter()
        .filter(|(id, _)| id.table == crate::nb::Table::Acl)
        .map(|(_, row)| format!("{:?}", row.value("match")))
        .filter(|text| text.contains("basalt_acl"))
        .collect();
    assert!(!rules.is_empty() && rules.iter().all(|text| !text.contains("basalt_acl1_")), "{rules:?}");
    let joined =
        rules.iter().any(|text| text.contains("$basalt_acl2_net3_ip4") && text.contains("$basalt_net2_routes_ip4"));
    assert!(joined, "{rules:?}");
}

#[test]
fn nothing_to_a_moving_interface_is_rejected() {
    let mut facts = read_logical_topology(&two_projects());
    facts.access_lists.values_mut().for_each(|list| list.rules[0].action = Action::Reject);
    let rejecting = |facts: &LogicalTopology| {
        let rows = crate::topology::desired_rows(Uuid::from_u128(1), facts);
        ["ingress", "egress"].map(|word| {
            let rules = rows.iter().filter(|(id, _)| id.table == crate::nb::Table::Acl && id.key.contains(word));
            rules.filter(|(_, row)| format!("{:?}", row.value("action")).contains("reject")).count()
        })
    };
    assert_eq!(rejecting(&facts), [2, 1], "a rule, and what applies without one");
    facts.networks[1].ports[0].chassis = ["chassis1", "chassis2"].map(str::to_owned).into();
    assert_eq!(rejecting(&facts), [0, 1]);
}

/// The chassis that may bind the port of an instance migrating between members.
fn requested(northd: Option<Release>, stage: LiveStage) -> String {
    let mut state = state(&[], &[]);
    for number in [1, 2] {
        let mut member = testing::member(NodeId(number), &format!("node{number}"));
        member.announced.ovn_chassis = Some(format!("chassis{number}"));
        state.members.insert(member.id, member);
    }
    let mut instance = state.instances.values().next().unwrap().clone();
    let plan = MovePlan {
        placement_target: instance.placement_target.clone(),
        project: instance.project.clone(),
        name: instance.name.clone(),
        spec: instance.spec.clone(),
    };
    let epoch = basalt_model::Epoch(1);
    let target_epoch = basalt_model::Epoch(2);
    let live = Some(Live { stage, ..Live::new(None, false) });
    let moving = Move { from: NodeId(1), epoch, to: Some(NodeId(2)), target_epoch, plan, live };
    instance.placement = Placement::Moving(Box::new(moving));
    state.instances.insert(instance.id, instance);
    let mut desired = DesiredRowsCache::new(Uuid::from_u128(1));
    desired.set_northd_release(northd);
    let rows = desired.compute_rows(&StateView::new(Version(1), Arc::new(state)));
    let ports = rows.iter().filter(|(id, _)| id.table == crate::nb::Table::LogicalSwitchPort);
    let options = ports.filter_map(|(_, row)| match row.value("options") {
        Some(Value::Plain(options)) => options.get("requested-chassis").map(str::to_owned),
        Some(Value::Refs(_)) | None => None,
    });
    options.collect::<Vec<_>>().join(" ")
}

#[test]
fn a_port_moves_with_its_guest() {
    let old = Some(Release(22, 3));
    let new = Some(Release(22, 6));
    for (stage, one, both) in [
        (LiveStage::Copying, "chassis1", "chassis1,chassis2"),
        (LiveStage::Stopping, "chassis1", "chassis1,chassis2"),
        (LiveStage::Stopped, "chassis2", "chassis2,chassis1"),
        (LiveStage::Paused, "chassis2", "chassis2,chassis1"),
        (LiveStage::Sent, "chassis2", "chassis2,chassis1"),
    ] {
        let found = [old, new, None].map(|northd| requested(northd, stage));
        assert_eq!(found, [one, both, both], "{stage:?}");
    }
}
