//! Tests the diagnosis of a network with real databases: northd generates the southbound one from our rows, and
//! ovn-trace shows what happens to packets.
#![allow(clippy::disallowed_methods, reason = "starts its own servers and tools")]
#![allow(clippy::unwrap_used)]

use crate::northbound::bed;
use crate::reconcile::world;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use basalt_model::acl::{Action, Direction, Rule, RuleState, parse_rule};
use basalt_ovn::doctor::{ExpectedNetwork, Port, check_bindings, check_rows};
use basalt_ovn::northbound::{LiveNorthbound, Northbound};
use basalt_ovn::reconcile::Reconciler;
use basalt_ovn::southbound::Southbound;
use basalt_ovn::topology::facts::{AccessList, AccessRule, LogicalTopology, PortAcls};
use basalt_ovn::trace::{self, Names, PacketError, PacketOutcome, Payload};
use basalt_ovn::{nb::Rows, topology};
use uuid::Uuid;

use bed::{Central, lacks};

const OURS: Uuid = Uuid::from_u128(0xba5a17);
const TOOLS: &[&str] = &["ovsdb-server", "ovsdb-tool", "ovn-nbctl", "ovn-sbctl", "ovn-northd", "ovn-trace"];

/// The example network with three interfaces. The list `strict` drops telnet to the second one.
fn facts() -> LogicalTopology {
    let mut facts = world::example();
    let net = &mut facts.networks[0];
    net.ports = [2, 3, 4].map(|n| world::instance(7, n)).into();
    let name = world::list("strict");
    let allow = (Action::Allow, false);
    net.ports[1].acls = Some(PortAcls { lists: [name.clone()].into(), default_ingress: allow, default_egress: allow });
    let none = String::new();
    let rule = Rule {
        action: Action::Drop,
        state: RuleState::Enabled,
        description: none.clone(),
        source: none.clone(),
        destination: none.clone(),
        protocol: "tcp".into(),
        source_port: none.clone(),
        destination_port: "23".into(),
        icmp_type: none.clone(),
        icmp_code: none,
    };
    let terms = parse_rule(&rule, Direction::Ingress).unwrap();
    let parsed =
        AccessRule { index: 0, direction: Direction::Ingress, action: Action::Drop, logged: false, match_terms: terms };
    facts.access_lists.insert(name.clone(), AccessList { name, number: 5, rules: vec![parsed] });
    facts
}

/// A northbound database with these rows, after northd has translated them.
async fn translated(central: &Central, desired: &Rows) -> LiveNorthbound {
    let northbound = LiveNorthbound::connect(vec![central.remote()], None).unwrap();
    while northbound.snapshot().is_err() {
        tokio::time::timeout(Duration::from_secs(20), northbound.changed(None)).await.expect("a database");
    }
    let pass = Reconciler::new(OURS).run_pass(&northbound, Arc::new(desired.clone()), 1).await.unwrap();
    assert_eq!(pass.refused, []);
    central.nb(&["--wait=sb", "sync"]);
    northbound
}

fn port(n: u8) -> String {
    format!("basalt-net7-instance-{n}-eth0")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn packets_are_traced_to_their_end() {
    if lacks(TOOLS) {
        return;
    }
    let mut central = Central::start();
    central.northd();
    let facts = facts();
    let desired = topology::desired_rows(OURS, &facts);
    translated(&central, &desired).await;
    let mut names = Names::new(&facts, &desired);
    names.ports.extend([2, 3, 4].map(|n| (port(n), format!("eth0 of c{n}"))));
    let end = |from: u8, to: &str, payload: Payload| {
        let to: IpAddr = to.parse().unwrap();
        let packet = trace::build_packet(&facts, &port(from), to, payload).unwrap();
        trace::parse_output(&central.program("ovn-trace", &trace::arguments(&packet)), &names)
    };
    let delivered = |n: u8| PacketOutcome::Delivered { port: port(n) };
    assert_eq!(end(2, "10.7.0.4", Payload::Echo).outcome, delivered(4));
    assert_eq!(end(2, "fd42:7::4", Payload::Tcp(80)).outcome, delivered(4));
    assert_eq!(end(2, "10.7.0.3", Payload::Tcp(80)).outcome, delivered(3));
    for to in ["10.7.0.3", "fd42:7::3"] {
        let PacketOutcome::Dropped { by } = end(2, to, Payload::Tcp(23)).outcome else {
            panic!("telnet is not dropped")
        };
        assert_eq!(by, "switch of blue: ACL strict, ingress rule 0");
    }
    assert_eq!(end(2, "10.7.0.1", Payload::Echo).outcome, PacketOutcome::AnsweredByRouter);
    assert_eq!(end(2, "fd42:7::1", Payload::Echo).outcome, PacketOutcome::AnsweredByRouter);
    // The hardware address of the next router is not known yet.
    let out = end(2, "198.51.100.1", Payload::Udp(53));
    assert_eq!(out.outcome, PacketOutcome::AwaitsNeighbour { neighbour: "192.0.2.1".into() });
    let steps: Vec<String> = out.steps.iter().map(|step| format!("{}: {}", step.datapath, step.description)).collect();
    assert_eq!(
        steps[..2],
        ["switch of blue: comes in from eth0 of c2", "router of blue: is routed to the uplink, next hop 192.0.2.1"]
    );
    let unanswered = trace::build_packet(&facts, &port(2), "10.7.0.99".parse().unwrap(), Payload::Echo);
    assert!(matches!(unanswered, Err(PacketError::NoNeighbour(_))), "{unanswered:?}");
    let own = trace::build_packet(&facts, &port(2), "10.7.0.2".parse().unwrap(), Payload::Echo);
    assert!(matches!(own, Err(PacketError::Invalid(_))), "{own:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn problems_of_a_network_are_found() {
    if lacks(TOOLS) {
        return;
    }
    let mut central = Central::start();
    central.northd();
    let desired = topology::desired_rows(OURS, &facts());
    let northbound = translated(&central, &desired).await;
    assert_eq!(check_rows("net7", &desired, &northbound.snapshot().unwrap().actual_rows(OURS)), []);
    central.sb(&["chassis-add", "chassis1", "geneve", "10.0.0.1"]);
    central.sb(&["set", "chassis", "chassis1", "other_config:ovn-bridge-mappings=UPLINK:br-up"]);
    let southbound = Southbound::connect(vec![central.southbound()], None).unwrap();
    let found = southbound.bindings("basalt-net7").await.unwrap();
    let chassis = &found.chassis["chassis1"];
    assert_eq!((&*chassis.bridge_mappings["UPLINK"], &*chassis.encaps["geneve"]), ("br-up", "10.0.0.1"));
    assert_eq!((found.ports[&port(2)].chassis.as_deref(), found.active_gateway("basalt-net7")), (None, None));
    assert!(southbound.bindings("basalt-net9").await.unwrap().ports.is_empty());

    let wanted = ExpectedNetwork {
        row_name_prefix: "basalt-net7".into(),
        uplink: Some("UPLINK".into()),
        gateways: vec!["chassis1".into()],
        ports: vec![Port {
            name: port(2),
            label: "eth0 of c2".into(),
            chassis: vec!["chassis1".into()],
            is_running: true,
        }],
        members: [("chassis1".to_owned(), "node1".to_owned())].into(),
        ..ExpectedNetwork::default()
    };
    let problems: Vec<String> =
        check_bindings(&wanted, &found, None).into_iter().map(|finding| finding.problem).collect();
    assert!(problems.iter().any(|what| what.contains("eth0 of c2 is not plugged in")), "{problems:?}");
    assert!(problems.iter().any(|what| what.contains("there is no gateway")), "{problems:?}");
    // Binds the ports, as ovn-controller would.
    for name in [port(2), "cr-basalt-net7-lr-lrp-ext".into()] {
        central.sb(&["lsp-bind", &name, "chassis1"]);
    }
    central.nb(&["--wait=sb", "sync"]);
    central.sb(&["set", "port_binding", &port(2), "up=true"]);
    let found = southbound.bindings("basalt-net7").await.unwrap();
    assert_eq!(found.active_gateway("basalt-net7"), Some("chassis1"));
    assert_eq!(check_bindings(&wanted, &found, None), []);

    // A user adds a foreign port to our switch, and deletes one of ours.
    central.nb(&["lsp-add", "basalt-net7-ls-int", "foreign", "--", "lsp-del", &port(4)]);
    let wrong = tokio::time::timeout(Duration::from_secs(10), async {
        loop {
            let snapshot = northbound.snapshot().unwrap();
            let wrong = check_rows("net7", &desired, &snapshot.actual_rows(OURS));
            if !wrong.is_empty() {
                return wrong;
            }
            northbound.changed(Some(snapshot.version)).await;
        }
    });
    let problems: Vec<String> = wrong.await.unwrap().into_iter().map(|finding| finding.problem).collect();
    assert!(problems.iter().any(|what| what == "rows of Logical_Switch_Port are missing: port/4/eth0"), "{problems:?}");
    assert!(problems.iter().any(|what| what.starts_with("1 rows of Logical_Switch_Port in ports")), "{problems:?}");
}
