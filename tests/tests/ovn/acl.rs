//! Network ACLs: which packets pass, are rejected or are dropped, and what is logged.

use std::net::{IpAddr, SocketAddr};

use Expected::{Passes, Refused, Silent};
use Kind::{Ping, Tcp, Udp};
use basalt_tests::wait;
use serde_json::{Value, json};

use super::endpoint::{Case, Endpoint, Expected, Kind};
use super::world::{TIMEOUT, World};

/// An address of the uplink that is forwarded to `a`.
const FORWARD: &str = "198.51.100.5";

fn rules(list: &Value) -> Vec<Value> {
    let rule = |row: &Value| {
        let mut rule = json!({"action": row[0], "protocol": row[1], "state": "enabled"});
        rule.as_object_mut().unwrap().extend(row[2].as_object().unwrap().clone());
        rule
    };
    list.as_array().unwrap().iter().map(rule).collect()
}

/// Rules for traffic to `a`, by port. Everything else is rejected.
fn ingress() -> Vec<Value> {
    rules(&json!([
        ["allow", "tcp", {"destination_port": "7001,7030-7032"}],
        ["allow", "tcp", {"destination_port": "7002", "source": "10.200.1.12/32,192.0.2.0/24"}],
        ["allow", "tcp", {"destination_port": "7003", "source": "10.200.1.1-10.200.1.12"}],
        ["allow", "tcp", {"destination_port": "7004", "source": "@internal"}],
        ["allow", "tcp", {"destination_port": "7005", "source": "@external"}],
        ["allow", "tcp", {"destination_port": "7006", "source": "friends"}],
        ["allow", "tcp", {"destination_port": "7007", "source": "@inner/lab"}],
        ["allow", "tcp", {"destination_port": "7008", "state": "disabled"}],
        ["drop", "tcp", {"destination_port": "7030", "source": "10.200.1.13"}],
        ["reject", "tcp", {"destination_port": "7031", "source": "@internal"}],
        ["allow", "tcp", {"destination_port": "7011", "state": "logged"}],
        ["drop", "udp", {"destination_port": "7012", "state": "logged"}],
        ["allow-stateless", "udp", {"destination_port": "7013"}],
        ["allow-stateless", "tcp", {"destination_port": "7014"}],
        ["allow-stateless", "udp", {"destination_port": "7015"}],
        ["allow", "udp", {"destination_port": "7016"}],
        ["allow", "icmp4", {"icmp_type": "8", "icmp_code": "0", "source": "10.200.1.12"}],
        ["allow", "icmp6", {"icmp_type": "128"}],
    ]))
}

/// Rules for traffic from `a`.
fn egress() -> Vec<Value> {
    rules(&json!([
        ["allow", "tcp", {"destination_port": "7101", "destination": "10.200.1.12/32"}],
        ["allow", "udp", {"destination_port": "7102", "destination": "@external"}],
        ["allow", "tcp", {"destination_port": "7103", "destination": "@internal"}],
        ["drop", "tcp", {"destination_port": "7104"}],
        ["allow", "tcp", {"destination_port": "7104-7105"}],
        ["reject", "tcp", {"destination_port": "7105", "destination": "@internal"}],
        ["allow", "tcp", {"destination_port": "7106", "state": "disabled"}],
        ["allow", "tcp", {"destination_port": "7107", "destination": "friends", "state": "logged"}],
        ["allow", "tcp", {"destination_port": "7108", "destination": "@inner/lab"}],
        ["reject", "udp", {"destination_port": "7110", "state": "logged"}],
        ["allow-stateless", "udp", {"source_port": "7013"}],
        ["allow-stateless", "tcp", {"source_port": "7014", "destination": "@internal"}],
    ]))
}

/// Containers `a`, `b` and `c` on `inner`, `d` on `red`, and the outside world; each responds on its ports.
struct Endpoints {
    a: Endpoint,
    b: Endpoint,
    c: Endpoint,
    d: Endpoint,
    outside: Endpoint,
    v6: [IpAddr; 3],
}

fn v4(last: u8) -> IpAddr {
    IpAddr::from([10, 200, 1, last])
}

fn endpoints(world: &World) -> Endpoints {
    world.inner();
    let config = json!({
        "network": "outside", "ipv4.address": "10.200.3.1/24", "ipv4.nat": "true",
        "ipv6.address": "fd42:200:3::1/64", "ipv6.nat": "true",
    });
    world.network("red", "ovn", &config);
    for (one, other) in [("inner", "red"), ("red", "inner")] {
        world.run("POST", &format!("/1.0/networks/{one}/peers"), &json!({"name": "lab", "target_network": other}));
    }
    world.run("POST", "/1.0/network-acls", &json!({"name": "friends"}));
    world.run("POST", "/1.0/network-acls", &json!({"name": "web", "ingress": ingress(), "egress": egress()}));
    let nic = |acls: &str, ip: &str, default: &str| {
        json!({"ipv4.address": ip, "security.acls": acls, "security.acls.default.ingress.action": default,
            "security.acls.default.egress.action": default})
    };
    world.launch_with("a", 1, "inner", &nic("web", "10.200.1.11", ""));
    world.launch_with("b", 2, "inner", &nic("friends", "10.200.1.12", "allow"));
    world.launch_with("c", 3, "inner", &json!({"ipv4.address": "10.200.1.13"}));
    world.launch_with("d", 3, "red", &json!({"ipv4.address": "10.200.3.14"}));
    world.run(
        "POST",
        "/1.0/networks/inner/forwards",
        &json!({"listen_address": FORWARD, "config": {"target_address": "10.200.1.11"}}),
    );
    let v6 = ["a", "b", "d"].map(|name| world.address(name, true));
    for name in ["a", "b", "c", "d"] {
        world.address(name, false);
    }
    let [a, b, c, d] = ["a", "b", "c", "d"].map(|name| world.endpoint(name));
    Endpoints { a, b, c, d, outside: world.external(), v6 }
}

pub(super) fn acls_decide_what_passes(world: &World) {
    let endpoints = endpoints(world);
    let ports: Vec<u16> = (7001..=7032).chain(7101..=7110).chain(7201..=7203).collect();
    let _served = [&endpoints.a, &endpoints.b, &endpoints.c, &endpoints.d, &endpoints.outside]
        .map(|endpoint| endpoint.serve(&ports));
    check_ingress(world, &endpoints);
    check_egress(world, &endpoints);
    logged(world, &["-ingress-10\"", "verdict=allow"]);
    logged(world, &["-ingress-11\"", "verdict=drop"]);
    logged(world, &["-egress-7\"", "verdict=allow"]);
    logged(world, &["-egress-9\"", "verdict=reject"]);
    check_changes(world, &endpoints);
    check_network_acls(world, &endpoints);
    check_isolation(world, &endpoints);
}

/// Isolated ports cannot reach each other, neither on the same node nor on different ones.
fn check_isolation(world: &World, endpoints: &Endpoints) {
    for (name, number) in [("i", 1), ("j", 2), ("k", 1)] {
        world.launch_with(name, number, "red", &json!({"security.port_isolation": "true"}));
    }
    let all = ["i", "j", "k"].map(|name| (world.endpoint(name), world.address(name, false), world.address(name, true)));
    let [(i, _, _), (_, j4, j6), (_, k4, _)] = &all;
    let case = |what, from, to: &IpAddr, expected| Case { what, from, kind: Ping, to: (*to, 0).into(), expected };
    world.expect_all(&[
        case("on another node", i, j4, Silent),
        case("on another node, IPv6", i, j6, Silent),
        case("on the same node", i, k4, Silent),
        case("from a port without isolation", &endpoints.d, j4, Passes),
        case("from a port without isolation, IPv6", &endpoints.d, j6, Passes),
        case("to a port without isolation", i, &IpAddr::from([10, 200, 3, 14]), Passes),
        case("to the gateway", i, &IpAddr::from([10, 200, 3, 1]), Passes),
    ]);
}

fn check_ingress(world: &World, endpoints: &Endpoints) {
    let Endpoints { b, c, d, outside, v6: [a6, ..], .. } = endpoints;
    let a = |port: u16| SocketAddr::from((v4(11), port));
    let forward = |port: u16| SocketAddr::from((FORWARD.parse::<IpAddr>().unwrap(), port));
    let case = |what, from, kind, to, expected| Case { what, from, kind, to, expected };
    world.expect_all(&[
        case("allow", c, Tcp, a(7001), Passes),
        case("allow, IPv6", c, Tcp, (*a6, 7001).into(), Passes),
        case("allow for another protocol", c, Udp, a(7001), Refused),
        case("no rule", c, Tcp, a(7020), Refused),
        case("no rule, from a port with free egress", b, Tcp, a(7020), Refused),
        case("no rule, IPv6", c, Tcp, (*a6, 7020).into(), Refused),
        case("no rule, UDP in IPv6", c, Udp, (*a6, 7020).into(), Refused),
        case("network", b, Tcp, a(7002), Passes),
        case("another network", c, Tcp, a(7002), Refused),
        case("range", b, Tcp, a(7003), Passes),
        case("beyond the range", c, Tcp, a(7003), Refused),
        case("@internal", c, Tcp, a(7004), Passes),
        case("@internal, IPv6", c, Tcp, (*a6, 7004).into(), Passes),
        case("@internal, from a peer", d, Tcp, a(7004), Refused),
        case("@internal, from outside", outside, Tcp, forward(7004), Refused),
        case("@external, from outside", outside, Tcp, forward(7005), Passes),
        case("@external, from a peer", d, Tcp, a(7005), Passes),
        case("@external, from inside", c, Tcp, a(7005), Refused),
        case("ACL", b, Tcp, a(7006), Passes),
        case("ACL, IPv6", b, Tcp, (*a6, 7006).into(), Passes),
        case("not in the ACL", c, Tcp, a(7006), Refused),
        case("peer", d, Tcp, a(7007), Passes),
        case("peer, IPv6", d, Tcp, (*a6, 7007).into(), Passes),
        case("not from the peer", c, Tcp, a(7007), Refused),
        case("disabled", c, Tcp, a(7008), Refused),
        case("drop takes precedence over allow", c, Tcp, a(7030), Silent),
        case("drop for another source", b, Tcp, a(7030), Passes),
        case("reject takes precedence over allow", c, Tcp, a(7031), Refused),
        case("reject for another source", d, Tcp, a(7031), Passes),
        case("last of a range of ports", c, Tcp, a(7032), Passes),
        case("allow, logged", c, Tcp, a(7011), Passes),
        case("drop, logged", c, Udp, a(7012), Silent),
        case("stateless, both ways", c, Udp, a(7013), Passes),
        case("stateless, both ways, TCP", c, Tcp, a(7014), Passes),
        case("stateless, no rule for the response", c, Udp, a(7015), Silent),
        case("stateful, the response passes", c, Udp, a(7016), Passes),
        case("an ICMP type", b, Ping, a(0), Passes),
        case("an ICMP type, from another source", c, Ping, a(0), Silent),
        case("an ICMPv6 type", c, Ping, (*a6, 0).into(), Passes),
    ]);
}

fn check_egress(world: &World, endpoints: &Endpoints) {
    let [gateway, _] = world.gateways();
    let Endpoints { a, v6: [_, b6, d6], .. } = endpoints;
    let b = |port: u16| SocketAddr::from((v4(12), port));
    let c = |port: u16| SocketAddr::from((v4(13), port));
    let d = |port: u16| SocketAddr::from(([10, 200, 3, 14], port));
    let case = |what, kind, to, expected| Case { what, from: a, kind, to, expected };
    world.expect_all(&[
        case("network", Tcp, b(7101), Passes),
        case("another network", Tcp, c(7101), Refused),
        case("@external", Udp, (gateway, 7102).into(), Passes),
        case("@external, to inside", Udp, b(7102), Refused),
        case("outside, no rule", Tcp, (gateway, 7101).into(), Refused),
        case("@internal", Tcp, c(7103), Passes),
        case("@internal, IPv6", Tcp, (*b6, 7103).into(), Passes),
        case("@internal, to a peer", Tcp, d(7103), Refused),
        case("drop takes precedence over allow", Tcp, b(7104), Silent),
        case("reject takes precedence over allow", Tcp, b(7105), Refused),
        case("reject for another destination", Tcp, d(7105), Passes),
        case("disabled", Tcp, b(7106), Refused),
        case("ACL, logged", Tcp, b(7107), Passes),
        case("not in the ACL", Tcp, c(7107), Refused),
        case("peer", Tcp, d(7108), Passes),
        case("peer, IPv6", Tcp, (*d6, 7108).into(), Passes),
        case("not to the peer", Tcp, b(7108), Refused),
        case("reject, logged", Udp, b(7110), Refused),
        case("ping, no rule", Ping, b(0), Silent),
        case("the gateway is always reachable", Ping, (v4(1), 0).into(), Passes),
    ]);
}

/// Waits for a log line of some node's ovn-controller that contains all `parts`.
fn logged(world: &World, parts: &[&str]) {
    wait::until_true(&format!("a line in the log with {parts:?}"), TIMEOUT, || {
        let texts = world.bed.nodes.iter().map(|node| node.switch()?.controller_log());
        let texts = texts.collect::<anyhow::Result<Vec<_>>>()?;
        let lines = texts.iter().flat_map(|text| text.lines().filter(|line| line.contains("acl_log")));
        Ok(lines.into_iter().any(|line| parts.iter().all(|part| line.contains(part))))
    })
    .unwrap();
}

/// Changes apply to running guests, but only to new connections.
fn check_changes(world: &World, endpoints: &Endpoints) {
    let Endpoints { b, c, .. } = endpoints;
    let a = |port: u16| SocketAddr::from((v4(11), port));
    let mut now = ingress();
    now[0] = json!({"action": "drop", "state": "enabled", "protocol": "tcp", "destination_port": "7001"});
    now[7]["state"] = json!("enabled");
    now.remove(3);
    let list = json!({"ingress": now, "egress": egress()});
    world.run("PUT", "/1.0/network-acls/web", &list);
    let case = |what, from, to, expected| Case { what, from, kind: Tcp, to, expected };
    world.expect_all(&[
        case("allowed before", c, a(7001), Silent),
        case("disabled before", c, a(7008), Passes),
        case("removed", c, a(7004), Refused),
        case("after a removed rule", b, a(7006), Passes),
        case("unchanged", c, a(7011), Passes),
    ]);
    // A port that leaves an ACL also leaves the rules that refer to that ACL.
    let device = json!({"devices": {"eth0": {"type": "nic", "name": "eth0", "network": "inner",
        "ipv4.address": "10.200.1.12"}}});
    world.run("PATCH", "/1.0/instances/b", &device);
    world.expect_all(&[
        case("no longer in the ACL", b, a(7006), Refused),
        case("a rule for its address", b, a(7002), Passes),
    ]);
}

/// The ACLs of a network apply to all its interfaces.
fn check_network_acls(world: &World, endpoints: &Endpoints) {
    let Endpoints { a, c, d, .. } = endpoints;
    let to = |port: u16| SocketAddr::from(([10, 200, 3, 14], port));
    let gate = json!({"name": "gate", "ingress": rules(&json!([["allow", "tcp", {"destination_port": "7201"}]]))});
    world.run("POST", "/1.0/network-acls", &gate);
    let patch = |config: Value| world.run("PATCH", "/1.0/networks/red", &json!({"config": config}));
    patch(json!({"security.acls": "gate", "security.acls.default.ingress.action": "drop",
        "security.acls.default.ingress.logged": "true", "security.acls.default.egress.action": "allow"}));
    let case = |what, from, kind, to, expected| Case { what, from, kind, to, expected };
    world.expect_all(&[
        case("the ACL of the network", c, Tcp, to(7201), Passes),
        case("its default", c, Tcp, to(7202), Silent),
        case("its default, ping", c, Ping, to(0), Silent),
        case("its default for egress", d, Tcp, (v4(13), 7202).into(), Passes),
        case("both ends have ACLs", a, Tcp, to(7108), Silent),
    ]);
    logged(world, &["-default-ingress\"", "verdict=drop"]);
    patch(json!({"security.acls.default.ingress.action": "reject"}));
    world.expect_all(&[
        case("another default", c, Tcp, to(7202), Refused),
        case("another default, UDP", c, Udp, to(7202), Refused),
    ]);
    patch(json!({"security.acls": ""}));
    world.expect_all(&[case("no ACL", c, Tcp, to(7202), Passes), case("no ACL, ping", c, Ping, to(0), Passes)]);
}
