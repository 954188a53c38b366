//! Tests access lists, forwards, load balancers and peerings with a real northbound database: northd generates flows
//! from the rows, and ovn-trace shows what happens to packets.
#![allow(clippy::disallowed_methods, reason = "starts its own servers and tools")]
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use basalt_model::PeerName;
use basalt_model::acl::{Action, Direction, Rule, RuleState, parse_rule};
use basalt_model::network::balance::{HealthCheck, Transport};
use basalt_ovn::northbound::{LiveNorthbound, Northbound};
use basalt_ovn::reconcile::Reconciler;
use basalt_ovn::topology;
use basalt_ovn::topology::facts::{
    AccessList, AccessRule, AddressSet, Listener, LogicalTopology, Network, Peering, PortAcls,
};
use bed::{Central, lacks};
use uuid::Uuid;

use crate::northbound::bed;
use crate::reconcile::world;

const OURS: Uuid = Uuid::from_u128(0xba5a17);

/// Parses a rule from the fields that users write, for example `source` and `protocol`.
fn parsed(index: usize, direction: Direction, action: Action, fields: &[(&str, &str)]) -> AccessRule {
    let get = |key: &str| fields.iter().find(|(k, _)| *k == key).map_or("", |(_, v)| *v).to_owned();
    let rule = Rule {
        action,
        state: RuleState::Enabled,
        description: String::new(),
        source: get("source"),
        destination: get("destination"),
        protocol: get("protocol"),
        source_port: get("source_port"),
        destination_port: get("destination_port"),
        icmp_type: get("icmp_type"),
        icmp_code: get("icmp_code"),
    };
    AccessRule { index, direction, action, logged: index == 0, match_terms: parse_rule(&rule, direction).unwrap() }
}

fn acls(lists: &[&str], ingress: Action, egress: Action) -> Option<PortAcls> {
    let lists = lists.iter().map(|name| world::list(name)).collect();
    Some(PortAcls { lists, default_ingress: (ingress, false), default_egress: (egress, true) })
}

/// Networks 7 (blue) and 8 (red), peered. On blue, port 2 has list `web`, 3 has `db` and drops by default, 4 has none.
fn facts() -> LogicalTopology {
    use Action::{Allow, AllowStateless, Drop, Reject};
    use Direction::{Egress, Ingress};
    let mut blue: Network = world::example().networks.remove(0);
    blue.resolvers = vec!["192.0.2.53".parse().unwrap()];
    blue.ports = [2, 3, 4].map(|n| world::instance(7, n)).into();
    blue.ports[0].acls = acls(&["web"], Reject, Reject);
    blue.ports[1].acls = acls(&["db"], Drop, Allow);
    let mut red = Network { number: 8, name: world::network_key("red"), uplink: None, ..blue.clone() };
    red.mac = "02:00:00:00:00:08".parse().unwrap();
    (red.gateway4, red.gateway6) = (Some("10.8.0.1/24".parse().unwrap()), None);
    let mut port = world::instance(8, 2);
    (port.ipv4, port.ipv6, port.acls) = (Some([10, 8, 0, 2].into()), None, None);
    red.ports = vec![port];
    let peering = |net: &Network| Peering {
        name: PeerName::new("lab").unwrap(),
        number: net.number,
        gateway4: net.gateway4.map(|net| net.addr()),
        gateway6: net.gateway6.map(|net| net.addr()),
        subnets: net.subnets().collect(),
    };
    (blue.peers, red.peers) = (vec![peering(&red)], vec![peering(&blue)]);
    let targets = vec![([10, 7, 0, 2].into(), 80), ([10, 7, 0, 4].into(), 8080)];
    blue.listeners = vec![
        Listener {
            address: "192.0.2.20".parse().unwrap(),
            default_target: None,
            ports: vec![(Transport::Tcp, 80, targets)],
            health_check: Some(HealthCheck { interval_secs: 5, timeout_secs: 10, success_count: 2, failure_count: 2 }),
            answers_neighbour_requests: true,
        },
        Listener {
            address: "192.0.2.21".parse().unwrap(),
            default_target: Some([10, 7, 0, 4].into()),
            ports: vec![(Transport::Udp, 53, vec![([10, 7, 0, 4].into(), 5353)])],
            health_check: None,
            answers_neighbour_requests: true,
        },
    ];
    let web = AccessList {
        name: world::list("web"),
        number: 1,
        rules: vec![
            parsed(
                0,
                Ingress,
                Allow,
                &[
                    ("source", "10.7.0.0/16,fd42:7::3-fd42:7::9"),
                    ("protocol", "tcp"),
                    ("destination_port", "80,8000-8010"),
                ],
            ),
            parsed(1, Ingress, Drop, &[("source", "@internal"), ("protocol", "tcp"), ("destination_port", "8005")]),
            parsed(
                2,
                Ingress,
                AllowStateless,
                &[("source", "@external"), ("protocol", "udp"), ("destination_port", "53")],
            ),
            parsed(3, Ingress, Allow, &[("source", "db"), ("protocol", "tcp"), ("destination_port", "5432")]),
            parsed(4, Ingress, Allow, &[("source", "@blue/lab"), ("protocol", "tcp"), ("destination_port", "82")]),
            parsed(5, Ingress, Allow, &[("protocol", "icmp4"), ("icmp_type", "8"), ("icmp_code", "0")]),
            parsed(6, Ingress, Reject, &[("source", "10.7.0.4"), ("protocol", "icmp4"), ("icmp_type", "8")]),
            parsed(7, Ingress, Allow, &[("source", "$office"), ("protocol", "tcp"), ("destination_port", "90")]),
            parsed(8, Ingress, Allow, &[("source", "$nobody"), ("protocol", "tcp"), ("destination_port", "91")]),
            parsed(0, Egress, Allow, &[("destination", "@internal"), ("protocol", "tcp"), ("destination_port", "443")]),
            parsed(
                1,
                Egress,
                Allow,
                &[("destination", "@external"), ("protocol", "udp"), ("source_port", "1000-2000")],
            ),
        ],
    };
    let db = AccessList { name: world::list("db"), number: 2, rules: Vec::new() };
    let lists = [web, db].into_iter().map(|list| (list.name.clone(), list)).collect();
    let set = |name: &str, number, nets: &[&str]| {
        let nets = nets.iter().map(|net| net.parse().unwrap()).collect();
        (world::set(name), AddressSet { number, nets })
    };
    let office = set("office", 1, &["10.7.0.4/32", "10.9.0.0/16", "fd42:7::4/128"]);
    LogicalTopology {
        networks: vec![blue, red],
        access_lists: lists,
        address_sets: [office, set("nobody", 2, &[])].into(),
    }
}

/// A packet from an interface (network, number) to a hardware address: the datapath and flow for ovn-trace.
fn packet(net: u8, n: u8, to: &str, v4: bool, rest: &str) -> (String, String) {
    let addresses = match (v4, net) {
        (true, _) => format!("ip4.src == 10.{net}.0.{n}"),
        (false, _) => format!("ip6.src == fd42:{net}::{n}"),
    };
    let port = format!("basalt-net{net}-instance-{n}-eth0");
    let mac = format!("00:16:3e:00:{net:02x}:{n:02x}");
    let flow =
        format!("inport == \"{port}\" && eth.src == {mac} && eth.dst == {to} && {addresses} && ip.ttl == 64 && {rest}");
    (format!("basalt-net{net}-ls-int"), flow)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn packets_follow_access_lists_and_forwards() {
    if lacks(&["ovsdb-server", "ovsdb-tool", "ovn-nbctl", "ovn-northd", "ovn-trace"]) {
        return;
    }
    let mut central = Central::start();
    central.northd();
    let northbound = LiveNorthbound::connect(vec![central.remote()], None).unwrap();
    while northbound.snapshot().is_err() {
        tokio::time::timeout(Duration::from_secs(20), northbound.changed(None)).await.expect("a database");
    }
    let mut reconciler = Reconciler::new(OURS);
    let desired = Arc::new(topology::desired_rows(OURS, &facts()));
    let pass = reconciler.run_pass(&northbound, desired.clone(), 1).await.unwrap();
    assert_eq!(pass.refused, []);
    central.nb(&["--wait=sb", "sync"]);
    let a = "00:16:3e:00:07:02";
    let b = "00:16:3e:00:07:03";
    let c = "00:16:3e:00:07:04";
    let d = "02:00:00:00:00:08";
    let router = "02:00:00:00:00:07";
    let to = |n: u8| format!("output(\"basalt-net7-instance-{n}-eth0\")");
    let red = "output(\"basalt-net8-instance-2-eth0\")".to_owned();
    let cases = [
        ("allow a subnet", packet(7, 4, a, true, "ip4.dst == 10.7.0.2 && tcp.dst == 80"), to(2), true),
        ("allow a range, IPv6", packet(7, 4, a, false, "ip6.dst == fd42:7::2 && tcp.dst == 8000"), to(2), true),
        (
            "drop has precedence over allow",
            packet(7, 4, a, true, "ip4.dst == 10.7.0.2 && tcp.dst == 8005"),
            to(2),
            false,
        ),
        (
            "default without a matching rule",
            packet(7, 4, a, true, "ip4.dst == 10.7.0.2 && tcp.dst == 22"),
            to(2),
            false,
        ),
        (
            "the receiver's lists apply to a sender that may send anything",
            packet(7, 3, a, true, "ip4.dst == 10.7.0.2 && tcp.dst == 22"),
            to(2),
            false,
        ),
        (
            "@external does not match internal sources",
            packet(7, 4, a, true, "ip4.dst == 10.7.0.2 && udp.dst == 53"),
            to(2),
            false,
        ),
        (
            "stateless, from behind the router",
            packet(8, 2, d, true, "ip4.dst == 10.7.0.2 && udp.dst == 53"),
            to(2),
            true,
        ),
        ("source with the list", packet(7, 3, a, true, "ip4.dst == 10.7.0.2 && tcp.dst == 5432"), to(2), true),
        ("source without the list", packet(7, 4, a, true, "ip4.dst == 10.7.0.2 && tcp.dst == 5432"), to(2), false),
        ("source is the peer", packet(8, 2, d, true, "ip4.dst == 10.7.0.2 && tcp.dst == 82"), to(2), true),
        ("source is not the peer", packet(7, 4, a, true, "ip4.dst == 10.7.0.2 && tcp.dst == 82"), to(2), false),
        ("ICMP type", packet(7, 3, a, true, "ip4.dst == 10.7.0.2 && icmp4.type == 8 && icmp4.code == 0"), to(2), true),
        (
            "reject has precedence over allow",
            packet(7, 4, a, true, "ip4.dst == 10.7.0.2 && icmp4.type == 8 && icmp4.code == 0"),
            to(2),
            false,
        ),
        ("default drop", packet(7, 4, b, true, "ip4.dst == 10.7.0.3 && tcp.dst == 80"), to(3), false),
        ("default allow", packet(7, 3, c, true, "ip4.dst == 10.7.0.4 && tcp.dst == 80"), to(4), true),
        ("no lists", packet(8, 2, d, true, "ip4.dst == 10.7.0.4 && tcp.dst == 9"), to(4), true),
        ("egress, allowed", packet(7, 2, c, true, "ip4.dst == 10.7.0.4 && tcp.dst == 443"), to(4), true),
        ("egress, default", packet(7, 2, c, true, "ip4.dst == 10.7.0.4 && tcp.dst == 80"), to(4), false),
        (
            "egress, to an external address",
            packet(7, 2, router, true, "ip4.dst == 10.8.0.2 && udp.src == 1500 && udp.dst == 9"),
            red.clone(),
            true,
        ),
        (
            "egress, @external does not match internal addresses",
            packet(7, 2, c, true, "ip4.dst == 10.7.0.4 && udp.src == 1500 && udp.dst == 9"),
            to(4),
            false,
        ),
        (
            "egress, @external does not match internal addresses, IPv6",
            packet(7, 2, c, false, "ip6.dst == fd42:7::4 && udp.src == 1500 && udp.dst == 9"),
            to(4),
            false,
        ),
        (
            "egress, to an internal address, IPv6",
            packet(7, 2, c, false, "ip6.dst == fd42:7::4 && tcp.dst == 443"),
            to(4),
            true,
        ),
        (
            "egress, from another source port",
            packet(7, 2, router, true, "ip4.dst == 10.8.0.2 && udp.src == 999 && udp.dst == 9"),
            red,
            false,
        ),
        (
            "forwarded port, from inside",
            packet(7, 3, router, true, "ip4.dst == 192.0.2.21 && udp.dst == 53"),
            to(4),
            true,
        ),
        (
            "default target of a forward",
            packet(7, 3, router, true, "ip4.dst == 192.0.2.21 && tcp.dst == 2222"),
            to(4),
            true,
        ),
        ("in the address set", packet(7, 4, a, true, "ip4.dst == 10.7.0.2 && tcp.dst == 90"), to(2), true),
        ("in the address set, IPv6", packet(7, 4, a, false, "ip6.dst == fd42:7::2 && tcp.dst == 90"), to(2), true),
        ("not in the address set", packet(7, 3, a, true, "ip4.dst == 10.7.0.2 && tcp.dst == 90"), to(2), false),
        ("an empty address set", packet(7, 4, a, true, "ip4.dst == 10.7.0.2 && tcp.dst == 91"), to(2), false),
        ("spoofed source", packet(7, 4, a, true, "ip4.dst == 10.7.0.2 && tcp.dst == 80").spoofed(), to(2), false),
    ];
    let mut wrong = Vec::new();
    for (what, (datapath, flow), output, passes) in cases {
        let trace = central.trace(&datapath, &flow);
        if trace.contains(&output) != passes {
            wrong.push(format!("{what}: {flow}\n{trace}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
    let checks = central.sb(&["--bare", "--columns=ip", "list", "Service_Monitor"]);
    let checked: BTreeSet<&str> = checks.split_whitespace().collect();
    assert_eq!(checked, ["10.7.0.2", "10.7.0.4"].into());
    let warnings: Vec<String> =
        central.warnings().into_iter().filter(|line| !line.contains("Unknown chassis")).collect();
    assert_eq!(warnings, Vec::<String>::new());
    // All rows can be removed again.
    let none = Arc::new(topology::desired_rows(OURS, &LogicalTopology::default()));
    reconciler.run_pass(&northbound, none, 1).await.unwrap();
    for table in ["ACL", "Load_Balancer", "Port_Group", "Logical_Router_Port"] {
        assert_eq!(central.nb(&["--bare", "--columns=_uuid", "list", table]).trim(), "", "{table}");
    }
}

trait Spoofed {
    fn spoofed(self) -> Self;
}

impl Spoofed for (String, String) {
    /// Replaces the source address by that of another interface.
    fn spoofed(self) -> Self {
        (self.0, self.1.replace("ip4.src == 10.7.0.4", "ip4.src == 10.7.0.9"))
    }
}
