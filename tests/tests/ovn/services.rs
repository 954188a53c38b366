//! Services that make instances reachable from outside: forwards, load balancers with health checks, and peerings.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use Expected::{Passes, Silent};
use Kind::{Ping, Tcp, Udp};
use basalt_tests::wait;
use serde_json::{Value, json};

use super::endpoint::{Case, Endpoint, Expected, Kind, Server, expect_all};
use super::world::{TIMEOUT, World};

/// Listen addresses.
const FORWARD: [&str; 2] = ["198.51.100.5", "2001:db8:51::5"];
const BALANCER: &str = "198.51.100.8";

fn at(ip: &str, port: u16) -> SocketAddr {
    (ip.parse::<IpAddr>().unwrap(), port).into()
}

/// Containers `a` and `b` on `inner`, on different nodes.
struct Endpoints {
    a: Endpoint,
    b: Endpoint,
    outside: Endpoint,
    v4: [IpAddr; 2],
    v6: [IpAddr; 2],
}

pub(super) fn forwards_load_balancers_and_peerings(world: &World) {
    world.inner();
    for (name, number) in [("a", 1), ("b", 2)] {
        world.launch(name, number, "inner");
    }
    let endpoints = Endpoints {
        a: world.endpoint("a"),
        b: world.endpoint("b"),
        outside: world.external(),
        v4: ["a", "b"].map(|name| world.address(name, false)),
        v6: ["a", "b"].map(|name| world.address(name, true)),
    };
    let [on_a, on_b] = [&endpoints.a, &endpoints.b].map(|endpoint| endpoint.serve(&[7001, 7002, 7003, 8010, 8011]));
    forwards(world, &endpoints);
    load_balancer(world, &endpoints, on_a);
    drop(on_b);
    peers(world, &endpoints);
}

/// Waits until `by` responds, and returns the address that it saw.
fn wait_response(from: &Endpoint, kind: Kind, to: SocketAddr, by: &str) -> IpAddr {
    wait::until(&format!("{} gets a response from {by} at {to} ({kind:?})", from.name), TIMEOUT, || {
        let outcome = match kind {
            Tcp => from.tcp(to),
            Udp => from.udp(to),
            Ping => panic!("a ping does not tell who responds"),
        };
        anyhow::ensure!(outcome.responder() == Some(by), "{outcome:?}");
        Ok(Some(outcome.seen_address()))
    })
    .unwrap()
}

fn forwards(world: &World, endpoints: &Endpoints) {
    let Endpoints { a, b, outside, v4, v6 } = endpoints;
    for (listen, [a, b]) in FORWARD.into_iter().zip([v4, v6]) {
        let port = |protocol: &str, listen: &str, target: &str| json!({"protocol": protocol, "listen_port": listen, "target_port": target, "target_address": b});
        let ports = [port("tcp", "8001", "7001"), port("udp", "8002", "7002"), port("tcp", "8010-8011", "")];
        let body = json!({"listen_address": listen, "config": {"target_address": a}, "ports": ports});
        world.run("POST", "/1.0/networks/inner/forwards", &body);
    }
    let gateways = world.gateways();
    for (listen, gateway) in FORWARD.into_iter().zip(gateways) {
        for (kind, port, by) in
            [(Tcp, 7003, "a"), (Udp, 7003, "a"), (Tcp, 8001, "b"), (Udp, 8002, "b"), (Tcp, 8011, "b"), (Tcp, 7001, "a")]
        {
            let address = wait_response(outside, kind, at(listen, port), by);
            assert_eq!(address, gateway, "the sender's address is kept: {listen} {kind:?} {port}");
        }
        wait_response(b, Tcp, at(listen, 7003), "a");
        wait_response(a, Tcp, at(listen, 8001), "b");
    }
    let removed = FORWARD[0];
    world.run("PATCH", &format!("/1.0/networks/inner/forwards/{removed}"), &json!({"ports": []}));
    wait::until_true("only the default target is left", TIMEOUT, || {
        Ok(outside.tcp(at(removed, 8010)).responder() == Some("a"))
    })
    .unwrap();
    world.run("DELETE", &format!("/1.0/networks/inner/forwards/{removed}"), &Value::Null);
    let case = |what, to: SocketAddr, expected| Case { what, from: outside, kind: Ping, to, expected };
    expect_all(&[case("gone", at(removed, 0), Silent), case("the other forward", at(FORWARD[1], 0), Passes)]);
}

/// The endpoints that respond on the load balancer's address to some connections, and any other outcomes.
fn responders(from: &Endpoint) -> BTreeSet<String> {
    (0..12)
        .map(|_| from.tcp(at(BALANCER, 80)))
        .map(|outcome| outcome.responder().map_or_else(|| format!("{outcome:?}"), str::to_owned))
        .collect()
}

fn load_balancer(world: &World, endpoints: &Endpoints, on_a: Server) {
    let Endpoints { a, outside, v4, .. } = endpoints;
    let backend = |name: &str, ip: IpAddr| json!({"name": name, "target_address": ip, "target_port": "7001"});
    let check = json!({"healthcheck": "true", "healthcheck.interval": "1", "healthcheck.timeout": "1",
        "healthcheck.success_count": "1", "healthcheck.failure_count": "2"});
    let body = json!({
        "listen_address": BALANCER, "config": check, "backends": [backend("one", v4[0]), backend("two", v4[1])],
        "ports": [{"protocol": "tcp", "listen_port": "80", "target_backend": ["one", "two"]}],
    });
    world.run("POST", "/1.0/networks/inner/load-balancers", &body);
    let set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<_>>();
    let state = format!("/1.0/networks/inner/load-balancers/{BALANCER}/state");
    let settled = |what: &str, names: &[&str]| {
        wait::until(what, TIMEOUT, || {
            let actual = responders(outside);
            if actual != set(names) {
                // Only the series tells a backend that is cut off from health checks that keep changing their result.
                let health = world.first().api().get(&state)?;
                let direct = a.tcp((v4[1], 7001).into());
                println!("{what}: {actual:?}; from a to b: {direct:?}; {}", health["backend_health"]);
                anyhow::bail!("{actual:?}");
            }
            Ok(Some(()))
        })
        .unwrap();
    };
    let wait_health = |of_a: &str| {
        let health = |ip: &IpAddr, status: &str| {
            json!({"address": ip, "ports": [
            {"protocol": "tcp", "port": 7001, "status": status}]})
        };
        let expected = json!({"one": health(&v4[0], of_a), "two": health(&v4[1], "online")});
        wait::until(&format!("all members report a as {of_a}"), TIMEOUT, || {
            for node in &world.bed.nodes {
                let state = node.api().get(&state)?;
                anyhow::ensure!(state["backend_health"] == expected, "{}: {state}", node.name);
            }
            Ok(Some(()))
        })
        .unwrap();
    };
    settled("both backends respond", &["a", "b"]);
    wait_health("online");
    drop(on_a);
    settled("the dead backend is left out", &["b"]);
    wait_health("offline");
    let _back = a.serve(&[7001]);
    settled("the restarted backend responds again", &["a", "b"]);
}

fn peers(world: &World, endpoints: &Endpoints) {
    let config = json!({
        "network": "outside", "ipv4.address": "10.200.3.1/24", "ipv4.nat": "true",
        "ipv6.address": "fd42:200:3::1/64", "ipv6.nat": "true",
    });
    world.network("red", "ovn", &config);
    world.launch("d", 3, "red");
    let Endpoints { a, v4: [a4, _], v6: [a6, _], .. } = endpoints;
    let d = world.endpoint("d");
    let d4 = world.address("d", false);
    let d6 = world.address("d", true);
    let _on_a = a.serve(&[7009]);
    let _on_d = d.serve(&[7009]);
    let case = |what, from, to: IpAddr, expected| Case { what, from, kind: Ping, to: (to, 0).into(), expected };
    let peer = |of: &str, to: &str| {
        world.run("POST", &format!("/1.0/networks/{of}/peers"), &json!({"name": "lab", "target_network": to}));
    };
    peer("inner", "red");
    expect_all(&[case("one side", a, d4, Silent), case("one side, back", &d, *a4, Silent)]);
    peer("red", "inner");
    expect_all(&[
        case("both sides", a, d4, Passes),
        case("both sides, back", &d, *a4, Passes),
        case("IPv6", a, d6, Passes),
        case("IPv6, back", &d, *a6, Passes),
    ]);
    assert_eq!(a.wait_response((d4, 7009).into(), "d"), *a4, "peers see each other's own addresses");
    assert_eq!(d.wait_response((*a6, 7009).into(), "a"), d6);
    world.run("DELETE", "/1.0/networks/red/peers/lab", &Value::Null);
    expect_all(&[case("deleted", a, d4, Silent), case("deleted, IPv6", &d, *a6, Silent)]);
}
