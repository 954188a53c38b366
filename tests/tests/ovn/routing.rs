//! Routes between the uplink and addresses inside: routes to interfaces, proxied addresses, and a bridge as uplink.

use std::net::{IpAddr, SocketAddr};

use Expected::{Passes, Silent};
use basalt_tests::{host, wait};
use serde_json::json;

use super::endpoint::{Case, Endpoint, Expected, Kind, expect_all};
use super::world::{TIMEOUT, World};

/// Addresses that are routed to `b`: from inside, and from outside.
const BEHIND: [&str; 2] = ["10.77.0.1", "fd42:77::1"];
const EXTERNAL: [&str; 2] = ["198.51.100.33", "2001:db8:51::33"];

fn at(ip: IpAddr) -> SocketAddr {
    (ip, 7001).into()
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// Waits for a response of `by`, and returns the address that it saw.
fn wait_response(from: &Endpoint, to: IpAddr, by: &str) -> IpAddr {
    from.wait_response(at(to), by)
}

/// Addresses of NAT rows that do not change them.
fn proxied(world: &World) -> Vec<String> {
    let rows = ["--bare", "--columns=external_ip", "find", "nat", "type=dnat_and_snat"];
    let text = world.bed.central().unwrap().nbctl(&rows).unwrap();
    let mut all: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
    all.sort();
    all
}

pub(super) fn internal_addresses_are_reachable_from_outside(world: &World) {
    world.inner();
    let open = json!({
        "network": "outside", "ipv4.address": "10.200.4.1/24", "ipv6.address": "fd42:200:4::1/64",
    });
    world.network("open", "ovn", &open);
    world.launch("a", 1, "inner");
    let routes = json!({
        "ipv4.routes": "10.77.0.0/24", "ipv6.routes": "fd42:77::/64",
        "ipv4.routes.external": "198.51.100.32/31", "ipv6.routes.external": "2001:db8:51::33/128",
    });
    world.launch_with("b", 2, "inner", &routes);
    world.launch("o", 3, "open");
    // The outside world expects all of these subnets directly on the uplink.
    for net in ["10.200.4.0/24", "fd42:200:4::/64", "10.200.1.0/24", "fd42:200:1::/64"] {
        world.outside(&["ip", "route", "replace", net, "dev", "br2"]).unwrap();
    }
    let [a, b, o] = ["a", "b", "o"].map(|name| world.endpoint(name));
    let outside = world.external();
    let [a4, b4, o4] = ["a", "b", "o"].map(|name| world.address(name, false));
    let [_, b6, o6] = ["a", "b", "o"].map(|name| world.address(name, true));
    let _served = [&a, &b, &o, &outside].map(|endpoint| endpoint.serve(&[7001]));
    let gateways = world.gateways();

    // Routes to addresses behind an interface.
    for address in BEHIND.iter().chain(&EXTERNAL) {
        b.run(&["ip", "addr", "add", address, "dev", "lo"]).unwrap();
    }
    for address in BEHIND {
        wait_response(&a, ip(address), "b");
    }
    // Only `b` may send from the addresses that are routed to it.
    let from = |endpoint: &Endpoint, source: &str| {
        endpoint.run(&["busybox", "ping", "-c", "1", "-W", "1", "-I", source, &a4.to_string()]).is_ok()
    };
    wait::until_true("b can send from a routed address", TIMEOUT, || Ok(from(&b, BEHIND[0]))).unwrap();
    b.run(&["ip", "addr", "add", "10.78.0.1", "dev", "lo"]).unwrap();
    assert!(!from(&b, "10.78.0.1"), "a forged address passes");

    // From outside, externally routed addresses and those without NAT are reachable.
    for (address, gateway) in EXTERNAL.into_iter().zip(gateways) {
        assert_eq!(wait_response(&outside, ip(address), "b"), gateway);
    }
    for (address, gateway) in [o4, o6].into_iter().zip(gateways) {
        assert_eq!(wait_response(&outside, address, "o"), gateway);
        assert_eq!(wait_response(&o, gateway, "outside"), address, "without NAT");
    }
    let mut wanted =
        [EXTERNAL[0].to_owned(), "198.51.100.32".into(), EXTERNAL[1].into(), o4.to_string(), o6.to_string()];
    wanted.sort();
    assert_eq!(proxied(world), wanted);
    let case = |what, from, to: IpAddr, expected| Case { what, from, kind: Kind::Ping, to: at(to), expected };
    expect_all(&[
        case("hidden", &outside, b4, Silent),
        case("hidden, IPv6", &outside, b6, Silent),
        case("within", &a, b4, Passes),
        case("open", &outside, o6, Passes),
    ]);

    // If the next hop has routes, the router responds only for its own address.
    world.run("PATCH", "/1.0/networks/outside", &json!({"config": {"ovn.ingress_mode": "routed"}}));
    wait::until_true("the router no longer responds for others", TIMEOUT, || Ok(proxied(world).is_empty())).unwrap();
    let router = |name: &str, key: &str| {
        let network = world.first().api().get(&format!("/1.0/networks/{name}")).unwrap();
        network["config"][format!("volatile.network.{key}.address")].as_str().unwrap().to_owned()
    };
    for (net, via) in [
        ("10.200.4.0/24", router("open", "ipv4")),
        ("fd42:200:4::/64", router("open", "ipv6")),
        ("198.51.100.32/31", router("inner", "ipv4")),
    ] {
        world.outside(&["ip", "route", "replace", net, "via", &via]).unwrap();
    }
    for (address, by) in [(o4, "o"), (o6, "o"), (ip(EXTERNAL[0]), "b")] {
        wait_response(&outside, address, by);
    }
    assert_eq!(wait_response(&o, gateways[0], "outside"), o4);
}

/// Every member has the bridge. Packets of a network leave through that of the member that is its gateway.
pub(super) fn a_managed_bridge_can_be_the_uplink(world: &World) {
    let bridge = json!({
        "ipv4.address": "10.201.0.1/24", "ipv4.nat": "true", "ipv4.dhcp.ranges": "10.201.0.100-10.201.0.200",
        "ipv4.ovn.ranges": "10.201.0.10-10.201.0.20", "ipv6.address": "fd42:201::1/64", "ipv6.nat": "true",
    });
    world.network("home0", "bridge", &bridge);
    let config = json!({
        "network": "home0", "ipv4.address": "10.200.5.1/24", "ipv4.nat": "true", "ipv6.address": "none",
    });
    world.network("cosy", "ovn", &config);
    for (name, number) in [("a", 1), ("b", 2), ("c", 3)] {
        world.launch(name, number, "cosy");
    }
    let external = world.external();
    let _served = external.serve(&[7001]);
    let gateway = IpAddr::V4(world.bed.fabric.gateway());
    for name in ["a", "b", "c"] {
        world.address(name, false);
        world.reaches(name, ip("10.201.0.1"));
        let node = wait_response(&world.endpoint(name), gateway, "outside");
        assert!(world.bed.nodes.iter().any(|n| IpAddr::V4(n.address) == node), "{node} is not a member");
    }
    // The bridge's DNS server resolves names of instances.
    world.wait_output("a", "nslookup b.basalt 2>&1 || true", &["10.200.5."]);

    // The router keeps the MAC address of its next hop when another member becomes its gateway.
    for node in &world.bed.nodes {
        world.first().basalt(&["cluster", "role", "add", &node.name, "ovn-chassis"]).unwrap();
        wait::until_true(&format!("{} is the gateway", node.name), TIMEOUT, || {
            Ok(wait_response(&world.endpoint("b"), gateway, "outside") == IpAddr::V4(node.address))
        })
        .unwrap();
        world.first().basalt(&["cluster", "role", "remove", &node.name, "ovn-chassis"]).unwrap();
    }

    // After an upgrade, the router may have the address that the bridge of one member had before.
    let central = world.bed.central().unwrap();
    let binding = central.sbctl(&["--bare", "--columns=_uuid", "find", "mac_binding", "ip=10.201.0.1"]).unwrap();
    central.sbctl(&["set", "mac_binding", binding.trim(), r#"mac="00:16:3e:00:00:99""#]).unwrap();
    central.nbctl(&["--wait=hv", "sync"]).unwrap();
    for node in &world.bed.nodes {
        host::run(&["ip", "-n", &node.netns, "neighbour", "flush", "dev", "home0"]).unwrap();
    }
    world.run("PATCH", "/1.0/networks/home0", &json!({"config": {"user.pass": "again"}}));
    world.reaches("b", ip("10.201.0.1"));
}
