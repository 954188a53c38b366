//! What a bridge gets from outside: interfaces of the host, tunnels, routes, lines for dnsmasq.

use std::net::{TcpListener, TcpStream};

use basalt_model::NetworkName;
use basalt_model::network::tunnel::{Protocol, Tunnel};
use basalt_net::{BridgeSpec, Error, ExternalPort, Host, HwAddr, NatOrder};

use super::{name, spec};
use crate::bed::{Guest, TestBed, in_namespace, out, try_out};

fn port(of: &str) -> ExternalPort {
    ExternalPort { name: name(of), vlan_parent_and_id: None }
}

async fn ports(host: &Host) -> Vec<String> {
    let mut ports: Vec<String> =
        host.list_ports(&name("bas0")).await.unwrap().into_iter().map(|port| port.name).collect();
    ports.sort();
    ports
}

/// Why something is not applied, although guests can use the bridge.
fn partial(done: Result<(), Error>) -> String {
    match done {
        Err(error @ Error::PartlyApplied { .. }) => error.to_string(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn interfaces_without_addresses_become_ports() {
    in_namespace(async || {
        let bed = TestBed::new();
        let host = bed.host();
        out("ip link add eth7 type veth peer name peer7");
        out("ip link add eth8 type veth peer name peer8");
        out("ip addr add 192.0.2.8/24 dev eth8");
        let with = |external: Vec<ExternalPort>| BridgeSpec { external_ports: external, ..spec() };
        let why = partial(host.ensure_bridge(&with(vec![port("eth8"), port("eth7")])).await);
        assert!(why.contains("interface eth8 has an address"), "{why}");
        assert_eq!(ports(&host).await, ["eth7"]);
        let why = partial(host.ensure_bridge(&with(vec![port("eth9")])).await);
        assert!(why.contains("interface eth9 does not exist"), "{why}");
        assert_eq!(ports(&host).await, Vec::<String>::new(), "eth7 is released");
        host.ensure_bridge(&with(vec![port("eth7")])).await.unwrap();
        let before = bed.fingerprint("bas0");
        host.ensure_bridge(&with(vec![port("eth7")])).await.unwrap();
        assert_eq!(bed.fingerprint("bas0"), before);
        host.remove_bridge(&name("bas0")).await.unwrap();
        bed.assert_clean("bas0");
        out("ip link show eth7");
    });
}

#[test]
fn interfaces_for_vlans_come_and_go_with_the_bridge() {
    in_namespace(async || {
        out("ip link add eth7 type veth peer name peer7");
        if let Err(why) = try_out("ip link add link eth7 name probe type vlan id 9") {
            basalt_facility::skip(module_path!(), &format!("no VLANs: {why}"));
            return;
        }
        let bed = TestBed::new();
        let host = bed.host();
        let vlan = ExternalPort { name: name("lab5"), vlan_parent_and_id: Some((name("eth7"), 5)) };
        host.ensure_bridge(&BridgeSpec { external_ports: vec![vlan], ..spec() }).await.unwrap();
        assert_eq!(ports(&host).await, ["lab5"]);
        assert!(out("ip -d link show lab5").contains("vlan protocol 802.1Q id 5"));
        host.remove_bridge(&name("bas0")).await.unwrap();
        assert!(try_out("ip link show lab5").is_err());
        // An interface that exists already would be deleted with the bridge.
        let theirs = ExternalPort { name: name("probe"), vlan_parent_and_id: Some((name("eth7"), 9)) };
        let why = partial(host.ensure_bridge(&BridgeSpec { external_ports: vec![theirs], ..spec() }).await);
        assert!(why.contains("interface probe exists already"), "{why}");
        host.remove_bridge(&name("bas0")).await.unwrap();
        out("ip link show probe");
    });
}

#[test]
fn an_interface_for_a_vlan_is_made_once() {
    in_namespace(async || {
        out("ip link add eth7 up type veth peer name peer7");
        if let Err(why) = try_out("ip link add link eth7 name probe type vlan id 9") {
            basalt_facility::skip(module_path!(), &format!("no VLANs: {why}"));
            return;
        }
        let bed = TestBed::new();
        let host = bed.host();
        let parent = name("eth7");
        let link = name("eth7.5");
        host.ensure_vlan(&link, &parent, 5).await.unwrap();
        assert!(out("ip -d link show eth7.5").contains("vlan protocol 802.1Q id 5"));
        let before = index("eth7.5");
        out("ip link set eth7.5 down");
        let answers = "/proc/sys/net/ipv6/conf/eth7.5/proxy_ndp";
        let has_ipv6 = std::fs::write(answers, "0").is_ok();
        host.ensure_vlan(&link, &parent, 5).await.unwrap();
        assert!(index("eth7.5") == before && out("ip link show eth7.5").contains(",UP"));
        assert!(!has_ipv6 || std::fs::read_to_string(answers).unwrap().trim() == "1");
        let missing = host.ensure_vlan(&name("eth8.5"), &name("eth8"), 5).await;
        assert!(matches!(&missing, Err(Error::NotFound { name }) if name.as_str() == "eth8"), "{missing:?}");
    });
}

/// Another host, `192.0.2.2`, reached by the interface `far`; this one is `192.0.2.1` there.
fn neighbour() -> Guest {
    let other = Guest::new("far", HwAddr([2, 0, 0, 0, 0, 9]));
    out("ip addr add 192.0.2.1/24 dev far");
    out("ip link set far up");
    other.run("ip addr add 192.0.2.2/24 dev eth0");
    other.run("ip link set eth0 up");
    other
}

/// Pings the bridge from the other end of a tunnel, which `ip link` makes from these arguments.
fn ping_through(other: &Guest, end: &str) {
    other.run(&format!("ip link add t0 type {end}"));
    other.run("ip addr add 10.83.7.50/24 dev t0");
    other.run("ip link set t0 up");
    other.run("busybox ping -c 1 -W 10 10.83.7.1");
    other.run("ip link del t0");
}

/// An interface that is made again has another index.
fn index(of: &str) -> String {
    out(&format!("ip -o link show {of}")).split(':').next().unwrap().to_owned()
}

fn with_tunnel(protocol: Protocol, local: &str, remote: &str) -> BridgeSpec {
    let tunnel =
        Tunnel { protocol, local_address: local.parse().ok(), remote_address: remote.parse().unwrap(), ttl: 64 };
    BridgeSpec { mtu: Some(1400), tunnels: [(name("bas0-a"), tunnel)].into(), ..spec() }
}

fn vxlan(id: u32, interface: Option<&str>) -> Protocol {
    Protocol::Vxlan { id, port: 8472, interface: interface.map(|name| NetworkName::new(name).unwrap()) }
}

#[test]
fn tunnels_lead_to_bridges_of_other_hosts() {
    in_namespace(async || {
        if let Err(why) = try_out("ip link add probe type vxlan id 99 dstport 8472") {
            basalt_facility::skip(module_path!(), &format!("no VXLAN: {why}"));
            return;
        }
        let bed = TestBed::new();
        let other = neighbour();
        let host = bed.host();
        let wanted = with_tunnel(vxlan(7, None), "192.0.2.1", "192.0.2.2");
        host.ensure_bridge(&wanted).await.unwrap();
        ping_through(&other, "vxlan id 7 remote 192.0.2.1 dstport 8472 dev eth0");
        let before = index("bas0-a");
        bed.host().ensure_bridge(&wanted).await.unwrap();
        assert_eq!(index("bas0-a"), before, "it is not made again");
        out("ip link del bas0-a");
        host.ensure_bridge(&wanted).await.unwrap();
        out("ip link set bas0-a nomaster");
        host.ensure_bridge(&wanted).await.unwrap();
        ping_through(&other, "vxlan id 7 remote 192.0.2.1 dstport 8472 dev eth0");

        // A setting that the kernel cannot change.
        host.ensure_bridge(&with_tunnel(vxlan(8, None), "192.0.2.1", "192.0.2.2")).await.unwrap();
        ping_through(&other, "vxlan id 8 remote 192.0.2.1 dstport 8472 dev eth0");
        let taken = partial(host.ensure_bridge(&with_tunnel(vxlan(99, None), "192.0.2.1", "192.0.2.2")).await);
        assert!(taken.contains("tunnel bas0-a cannot be made: another tunnel"), "{taken}");
        // The address of another member.
        host.ensure_bridge(&with_tunnel(vxlan(7, None), "192.0.2.3", "192.0.2.2")).await.unwrap();
        assert!(try_out("ip link show bas0-a").is_err());
        out("ip link add bas0-a type bridge");
        let taken = partial(host.ensure_bridge(&wanted).await);
        assert!(taken.contains("another interface has its name"), "{taken}");
        out("ip link del bas0-a");
        host.ensure_bridge(&wanted).await.unwrap();
        host.remove_bridge(&name("bas0")).await.unwrap();
        bed.assert_clean("bas0");
        assert!(try_out("ip link show bas0-a").is_err());
    });
}

#[test]
fn a_group_connects_any_number_of_hosts() {
    in_namespace(async || {
        if let Err(why) = try_out("ip link add probe type vxlan id 99 dstport 8472") {
            basalt_facility::skip(module_path!(), &format!("no VXLAN: {why}"));
            return;
        }
        let bed = TestBed::new();
        let other = neighbour();
        let host = bed.host();
        host.ensure_bridge(&with_tunnel(vxlan(7, Some("far")), "any", "239.0.0.1")).await.unwrap();
        ping_through(&other, "vxlan id 7 group 239.0.0.1 dstport 8472 dev eth0");
        let missing = partial(host.ensure_bridge(&with_tunnel(vxlan(7, Some("near")), "any", "239.0.0.1")).await);
        assert!(missing.contains("there is no interface near"), "{missing}");
        out("ip link del bas0-a");
        let by_route = with_tunnel(vxlan(7, None), "any", "239.0.0.1");
        let missing = partial(host.ensure_bridge(&by_route).await);
        assert!(missing.contains("there is no default route"), "{missing}");
        out("ip route add default via 192.0.2.2");
        host.ensure_bridge(&by_route).await.unwrap();
        assert!(out("ip -d link show bas0-a").contains("group 239.0.0.1 dev far"));
        host.remove_bridge(&name("bas0")).await.unwrap();
    });
}

#[test]
fn tunnels_with_gre_lead_to_one_host() {
    in_namespace(async || {
        let bed = TestBed::new();
        let other = neighbour();
        if let Err(why) = try_out("ip link add probe type gretap local 192.0.2.1 remote 192.0.2.9") {
            basalt_facility::skip(module_path!(), &format!("no GRE: {why}"));
            return;
        }
        let host = bed.host();
        let wanted = with_tunnel(Protocol::Gre, "192.0.2.1", "192.0.2.2");
        host.ensure_bridge(&wanted).await.unwrap();
        ping_through(&other, "gretap local 192.0.2.2 remote 192.0.2.1");
        let before = index("bas0-a");
        host.ensure_bridge(&wanted).await.unwrap();
        assert_eq!(index("bas0-a"), before, "it is not made again");
        host.remove_bridge(&name("bas0")).await.unwrap();
        assert!(try_out("ip link show bas0-a").is_err());
    });
}

#[test]
fn the_nat_of_a_bridge_comes_before_or_after_that_of_the_host() {
    in_namespace(async || {
        let bed = TestBed::new();
        let other = neighbour();
        let guest = Guest::new("vhost0", HwAddr([2, 0, 0, 0, 0, 8]));
        let host = bed.host();
        out("ip addr add 192.0.2.5/24 dev far");
        let load_own = || {
            out("nft add table ip theirs");
            out("nft delete table ip theirs");
            out("nft add table ip theirs");
            out("nft add chain ip theirs leaving { type nat hook postrouting priority srcnat ; }");
            out("nft add rule ip theirs leaving ip saddr 10.83.7.0/24 snat to 192.0.2.5");
        };
        let listener = other.inside(|| TcpListener::bind("192.0.2.2:8080").unwrap());
        let source = || {
            let stream = guest.inside(|| TcpStream::connect("192.0.2.2:8080").unwrap());
            let (_, from) = listener.accept().unwrap();
            drop(stream);
            from.ip().to_string()
        };
        // Whatever is loaded last.
        let ordered = |ipv4_nat_order| BridgeSpec { ipv4_nat_order, ..spec() };
        load_own();
        host.ensure_bridge(&ordered(NatOrder::After)).await.unwrap();
        host.ensure_port(&name("bas0"), &name("vhost0"), None).await.unwrap();
        guest.dhcp(&bed, "web");
        assert_eq!(source(), "192.0.2.5", "that of the host");
        host.ensure_bridge(&ordered(NatOrder::Before)).await.unwrap();
        load_own();
        assert_eq!(source(), "192.0.2.1", "that of the bridge");
        host.remove_bridge(&name("bas0")).await.unwrap();
    });
}

#[test]
fn more_subnets_are_routed_to_the_bridge() {
    in_namespace(async || {
        let bed = TestBed::new();
        let host = bed.host();
        let with = |routes: &[&str]| BridgeSpec {
            ipv6: "fd83:7::1/64".parse().ok(),
            routes: routes.iter().map(|net| net.parse().unwrap()).collect(),
            ..spec()
        };
        let shown = || out("ip route show dev bas0 proto static") + &out("ip -6 route show dev bas0 proto static");
        host.ensure_bridge(&with(&["10.84.0.0/16", "fd84::/48"])).await.unwrap();
        let both = shown();
        assert!(both.contains("10.84.0.0/16") && both.contains("fd84::/48"), "{both}");
        host.ensure_bridge(&with(&["10.84.0.0/16", "fd84::/48"])).await.unwrap();
        assert_eq!(shown(), both);
        out("ip route add 10.86.0.0/16 dev bas0 proto static");
        out("ip route add 10.85.0.0/16 dev lo");
        let why = partial(host.ensure_bridge(&with(&["10.84.0.0/16", "10.85.0.0/16"])).await);
        assert!(why.contains("cannot route 10.85.0.0/16 to it"), "{why}");
        assert!(!shown().contains("fd84::/48"));
        host.ensure_bridge(&with(&[])).await.unwrap();
        let left = shown();
        assert!(left.starts_with("10.86.0.0/16") && left.lines().count() == 1, "only that of others: {left}");
    });
}

#[test]
fn a_bad_line_does_not_stop_dnsmasq() {
    in_namespace(async || {
        let bed = TestBed::new();
        let host = bed.host();
        let with = |lines: &str| BridgeSpec { raw_dnsmasq: lines.into(), ..spec() };
        host.ensure_bridge(&with("dhcp-option=option:ntp-server,192.0.2.1\n")).await.unwrap();
        let daemon = bed.daemon("bas0");
        assert!(daemon.is_some());
        let why = partial(host.ensure_bridge(&with("nonsense=1")).await);
        assert!(why.contains("bad option at line 1"), "{why}");
        assert_eq!(bed.daemon("bas0"), daemon, "the earlier lines stay applied");
        // dnsmasq accepts this line, but does not start with it: the host has no such address.
        for _ in 0..2 {
            let why = partial(host.ensure_bridge(&with("listen-address=192.0.2.99")).await);
            assert!(why.contains("does not start with it"), "{why}");
            assert!(bed.daemon("bas0").is_some());
        }
        host.remove_bridge(&name("bas0")).await.unwrap();
        bed.assert_clean("bas0");
    });
}
