//! Rules for guest interfaces, with real packets between namespaces.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use basalt_model::device::{Rates, Vlans};
use basalt_net::{BridgeSpec, Error, Host, HwAddr, PortRules, SourceFilter, Unbridged};

use crate::bed::{Guest, TestBed, in_namespace, out, try_out};
use crate::{name, spec};

const ONE: HwAddr = HwAddr([0, 0x16, 0x3e, 0, 0, 1]);
const TWO: HwAddr = HwAddr([0, 0x16, 0x3e, 0, 0, 2]);
const MBIT: u64 = 1_000_000;

/// A bridge with two guests, `10.83.7.11` and `10.83.7.12`.
async fn pair(bed: &TestBed) -> (Host, Guest, Guest) {
    let host = bed.host();
    let spec = BridgeSpec { ipv6: Some("fd83:7::1/64".parse().unwrap()), ipv4_dhcp: false, ipv6_dhcp: false, ..spec() };
    host.ensure_bridge(&spec).await.unwrap();
    let mut guests = Vec::new();
    for (n, mac) in [(1, ONE), (2, TWO)] {
        let guest = Guest::new(&format!("v{n}"), mac);
        host.ensure_port(&name("bas0"), &name(&format!("v{n}")), None).await.unwrap();
        guest.run("ip link set lo up");
        guest.run("ip link set eth0 up");
        guest.run(&format!("ip addr add 10.83.7.1{n}/24 dev eth0"));
        guest.run(&format!("ip addr add fd83:7::1{n}/64 dev eth0 nodad"));
        guests.push(guest);
    }
    let two = guests.pop().unwrap();
    (host, guests.pop().unwrap(), two)
}

fn port(of: &str) -> PortRules {
    PortRules { name: name(of), rates: Rates::default(), source_filter: None, isolated: false, unbridged_kind: None }
}

/// Throughput from one guest to the other in bits per second, over three seconds or 64 MiB; the burst is at most a third of it.
fn speed(from: &Guest, to: &Guest) -> u64 {
    let address = SocketAddr::from(([10, 83, 7, 12], 5001));
    let listener = to.inside(move || TcpListener::bind(address).unwrap());
    let counted = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut count = 0;
        let mut buffer = vec![0; 1 << 16];
        while let Ok(n @ 1..) = stream.read(&mut buffer) {
            count += n as u64;
        }
        count
    });
    let mut stream = from.inside(move || TcpStream::connect(address).unwrap());
    stream.set_write_timeout(Some(Duration::from_millis(100))).unwrap();
    let begun = Instant::now();
    let block = vec![0; 1 << 14];
    let mut sent = 0;
    while begun.elapsed() < Duration::from_secs(3) && sent < 64 << 20 {
        // A write that times out means that the limit applies.
        sent += stream.write(&block).unwrap_or(0);
    }
    let took = begun.elapsed();
    // Data still in the queue does not count: a reset drops it.
    nix::sys::socket::setsockopt(
        &stream,
        nix::sys::socket::sockopt::Linger,
        &nix::libc::linger { l_onoff: 1, l_linger: 0 },
    )
    .unwrap();
    drop(stream);
    counted.join().unwrap() * 8 * 1000 / took.as_millis() as u64
}

#[test]
fn rate_limits_apply_in_both_directions_and_change_at_once() {
    in_namespace(async || {
        let bed = TestBed::new();
        let (host, one, two) = pair(&bed).await;
        let free = speed(&one, &two);
        assert!(free > 50 * MBIT, "{free}");
        let slow = Some(10 * MBIT);
        for (what, ports) in [
            ("sends", vec![PortRules { rates: Rates { egress: slow, ..Rates::default() }, ..port("v1") }]),
            ("receives", vec![PortRules { rates: Rates { ingress: slow, ..Rates::default() }, ..port("v2") }]),
        ] {
            host.ensure_port_rules(&ports).await.unwrap();
            let limited = speed(&one, &two);
            assert!((MBIT..20 * MBIT).contains(&limited), "{what}: {limited}");
            let other = speed_back(&one, &two);
            assert!(other > 50 * MBIT, "the other direction is not limited: {other}");
        }
        // Repeating it changes nothing, not even from another agent.
        let ports = [PortRules { rates: Rates { ingress: slow, ..Rates::default() }, ..port("v2") }];
        let before = out("nft -a list ruleset");
        host.ensure_port_rules(&ports).await.unwrap();
        bed.host().ensure_port_rules(&ports).await.unwrap();
        assert_eq!(out("nft -a list ruleset"), before);
        out("nft flush table bridge basalt_ports");
        bed.host().ensure_port_rules(&ports).await.unwrap();
        assert!(speed(&one, &two) < 20 * MBIT, "the limit is restored");
        assert_eq!(host.list_bridges().await.unwrap(), [name("bas0")], "the state of ports is not listed as a bridge");

        host.ensure_port_rules(&[]).await.unwrap();
        assert!(!out("nft list tables").contains("basalt_ports"));
        let free = speed(&one, &two);
        assert!(free > 50 * MBIT, "{free}");
    });
}

/// Throughput in the other direction: the guests swap addresses for the measurement.
fn speed_back(one: &Guest, two: &Guest) -> u64 {
    let swap = |guest: &Guest, from: u8, to: u8| {
        guest.run(&format!("ip addr del 10.83.7.1{from}/24 dev eth0"));
        guest.run(&format!("ip addr add 10.83.7.1{to}/24 dev eth0"));
        guest.run("ip neigh flush all");
    };
    swap(one, 1, 2);
    swap(two, 2, 1);
    let speed = speed(two, one);
    swap(one, 2, 1);
    swap(two, 1, 2);
    speed
}

#[test]
fn guests_cannot_spoof_addresses() {
    in_namespace(async || {
        let bed = TestBed::new();
        let (host, one, _two) = pair(&bed).await;
        let pings = |from: &str, to: &str| {
            let family = if to.contains(':') { "ping -6" } else { "ping" };
            one.try_run(&format!("busybox {family} -c 1 -W 1 -I {from} {to}")).is_ok()
        };
        one.run("ip addr add 10.83.7.99/24 dev eth0");
        one.run("ip addr add fd83:7::99/64 dev eth0 nodad");
        let two4 = "10.83.7.12";
        let two6 = "fd83:7::12";
        assert!(pings("10.83.7.99", two4) && pings("fd83:7::99", two6), "no filter yet");

        let source = |mac, v4: bool, v6: bool| SourceFilter {
            mac,
            ipv4: v4.then(|| vec!["10.83.7.11".parse().unwrap()]),
            ipv6: v6.then(|| vec!["fd83:7::11".parse().unwrap()]),
            routes: Vec::new(),
            serves_dhcp: true,
        };
        let filter = async |source| {
            host.ensure_port_rules(&[PortRules { source_filter: Some(source), ..port("v1") }]).await.unwrap();
        };
        filter(source(Some(ONE), false, false)).await;
        assert!(pings("10.83.7.99", two4), "only the hardware address is checked");
        filter(source(Some(TWO), false, false)).await;
        assert!(!pings("10.83.7.11", two4), "another hardware address");

        filter(source(Some(ONE), true, true)).await;
        assert!(pings("10.83.7.11", two4) && pings("fd83:7::11", two6), "its own addresses");
        assert!(pings("10.83.7.11", "10.83.7.1") && pings("fd83:7::11", "fd83:7::1"), "to the host too");
        assert!(!pings("10.83.7.99", two4) && !pings("fd83:7::99", two6), "others are dropped");
        // Nor may it announce the addresses of others as its own.
        assert!(out("busybox arping -c 1 -w 2 -I bas0 10.83.7.11").contains("00:16:3e:00:00:01"));
        let stolen = try_out("busybox arping -c 1 -w 2 -I bas0 10.83.7.99");
        assert!(stolen.is_err(), "{stolen:?}");
        out("ip -6 neigh flush dev bas0");
        assert!(try_out("busybox ping -6 -c 1 -W 1 fd83:7::99").is_err());
        assert!(try_out("busybox ping -6 -c 1 -W 5 fd83:7::11").is_ok());

        // Its own link-local address, a random one, and one of the kind that its gateway has.
        for (ip, passes) in [("fe80::216:3eff:fe00:1", true), ("fe80::77", true), ("fe80::216:3eff:fe00:9", false)] {
            one.run(&format!("ip addr replace {ip}/64 dev eth0 nodad"));
            let ping = format!("busybox ping -6 -c 1 -W {} {ip}%bas0", if passes { 5 } else { 1 });
            assert_eq!(try_out(&ping).is_ok(), passes, "{ip}");
            assert_eq!(out(&format!("ip neigh show {ip}")).contains("lladdr"), passes, "{ip}");
        }
        for (routes, passes) in [(["10.83.7.0/26", "fd83:7::/121"], false), (["10.83.7.0/25", "fd83:7::/120"], true)] {
            let routes = routes.map(|route| route.parse().unwrap()).to_vec();
            filter(SourceFilter { routes, ..source(Some(ONE), true, true) }).await;
            assert_eq!([pings("10.83.7.99", two4), pings("fd83:7::99", two6)], [passes; 2], "routed addresses");
        }

        filter(source(None, false, false)).await;
        assert!(!pings("10.83.7.11", two4), "a guest without a known hardware address cannot send");
        host.ensure_port_rules(&[]).await.unwrap();
        assert!(pings("10.83.7.99", two4));
    });
}

#[test]
fn a_filtered_guest_cannot_attract_the_traffic_of_others() {
    /// Advertises the address of the other guest, behind a header with harmless values at the usual offsets.
    const ADVERTISE: &str = "import socket as s
mac = bytes.fromhex('00163e000001')
out = s.socket(s.AF_INET6, s.SOCK_RAW, s.IPPROTO_ICMPV6)
out.setsockopt(s.IPPROTO_IPV6, s.IPV6_UNICAST_HOPS, 255)
out.setsockopt(s.IPPROTO_IPV6, s.IPV6_DSTOPTS, bytes([0, 3, 30, 28, 0, 0, 0, 0, 254, 128] + [0] * 16) + mac)
out.sendto(bytes([136, 0, 0, 0, 32, 0, 0, 0]) + s.inet_pton(s.AF_INET6, 'fd83:7::12') + bytes([2, 1]) + mac, ('fd83:7::1', 0))";
    in_namespace(async || {
        let bed = TestBed::new();
        let script = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&script, ADVERTISE).unwrap();
        let (host, one, two) = pair(&bed).await;
        let client = two.inside(|| UdpSocket::bind("0.0.0.0:68").unwrap());
        client.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        let server = one.inside(|| UdpSocket::bind("0.0.0.0:67").unwrap());
        let ipv4 = Some(vec!["10.83.7.11".parse().unwrap()]);
        let ipv6 = Some(vec!["fd83:7::11".parse().unwrap()]);
        let filter = SourceFilter { mac: Some(ONE), ipv4, ipv6, routes: Vec::new(), serves_dhcp: false };
        out("busybox ping -c 1 -W 10 fd83:7::12");
        for source in [Some(filter), None] {
            let passes = source.is_none();
            host.ensure_port_rules(&[PortRules { source_filter: source, ..port("v1") }]).await.unwrap();
            server.send_to(&[u8::from(passes)], "10.83.7.12:68").unwrap();
            one.run(&format!("python3 {}", script.path().display()));
            // These follow the packets above.
            one.run("busybox ping -c 1 -W 10 10.83.7.12");
            one.run("busybox ping -c 1 -W 10 fd83:7::1");
            assert_eq!(out("ip neigh show fd83:7::12").contains(&ONE.to_string()), passes);
        }
        let mut first = [0];
        client.recv(&mut first).unwrap();
        assert_eq!(first, [1], "only the DHCP reply without a filter arrives");
    });
}

#[test]
fn isolated_guests_reach_the_host_only() {
    in_namespace(async || {
        let bed = TestBed::new();
        let (host, one, _two) = pair(&bed).await;
        let pings = |to: &str| one.try_run(&format!("busybox ping -c 1 -W 1 {to}")).is_ok();
        let alone = |of: &str| PortRules { isolated: true, ..port(of) };
        host.ensure_port_rules(&[alone("v1")]).await.unwrap();
        assert!(pings("10.83.7.12"), "the other one is not isolated");
        host.ensure_port_rules(&[alone("v1"), alone("v2")]).await.unwrap();
        assert!(!pings("10.83.7.12") && pings("10.83.7.1"));
    });
}

#[test]
fn a_guest_without_a_bridge_neither_routes_for_the_host_nor_forges_addresses() {
    const ADVERTISE: &str = "import socket as s
out = s.socket(s.AF_INET6, s.SOCK_RAW, s.IPPROTO_ICMPV6)
out.setsockopt(s.IPPROTO_IPV6, s.IPV6_MULTICAST_HOPS, 255)
out.sendto(bytes([134, 0, 0, 0, 64, 0, 1] + [0] * 9), ('ff02::1', 0, 0, s.if_nametoindex('eth0')))";
    in_namespace(async || {
        let bed = TestBed::new();
        let script = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&script, ADVERTISE).unwrap();
        let host = bed.host();
        let guest = Guest::new("v1", ONE);
        out("ip link set v1 up");
        out("ip addr add fd83:8::1/64 dev v1 nodad");
        guest.run("ip link set eth0 up");
        for address in ["fe80::2", "fd83:8::2", "fd83:9::2"] {
            guest.run(&format!("ip addr add {address}/64 dev eth0 nodad"));
        }
        let receiver = UdpSocket::bind("[::]:5001").unwrap();
        receiver.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        let sender = |address: &'static str| guest.inside(move || UdpSocket::bind((address, 0)).unwrap());
        let own = sender("fd83:8::2");
        let forged = sender("fd83:9::2");
        let send = |from: &UdpSocket, bytes: usize| from.send_to(&vec![0; bytes], "[fd83:8::1]:5001").unwrap();
        let receive = || receiver.recv(&mut [0; 8]).unwrap();
        for (unbridged, forges, routes) in
            [(Some(Unbridged::Routed), false, false), (Some(Unbridged::PointToPoint), true, false), (None, true, true)]
        {
            host.ensure_port_rules(&[PortRules { unbridged_kind: unbridged, ..port("v1") }]).await.unwrap();
            // This resolves the neighbour, so that later packets arrive in order.
            assert_eq!(send(&own, 1), receive());
            guest.run(&format!("python3 {}", script.path().display()));
            send(&forged, 2);
            send(&own, 1);
            assert_eq!(std::iter::repeat_with(receive).take_while(|bytes| *bytes != 1).count(), usize::from(forges));
            assert_eq!(out("ip -6 route show default").contains("v1"), routes, "{unbridged:?}");
        }

        let closed = [Rates { egress: Some(0), ..Rates::default() }, Rates { ingress: Some(0), ..Rates::default() }];
        for unbridged in [Unbridged::Routed, Unbridged::PointToPoint].map(Some) {
            for rates in closed {
                host.ensure_port_rules(&[PortRules { unbridged_kind: unbridged, rates, ..port("v1") }]).await.unwrap();
                assert_eq!(receiver.send_to(&[0], own.local_addr().unwrap()).is_ok(), rates.ingress.is_none());
                send(&own, if rates.egress.is_some() { 2 } else { 1 });
            }
            assert_eq!(receive(), 1, "each limit applies to its own direction");
        }
    });
}

#[test]
fn a_port_is_in_its_own_vlans_only() {
    in_namespace(async || {
        let bed = TestBed::new();
        let host = bed.host();
        let _guest = Guest::new("v1", ONE);
        let vlans = Vlans { untagged: Some(5), tagged: [10, 12].into() };
        out("ip link add br7 type bridge");
        let plain = host.attach_with_vlans(&name("br7"), &name("v1"), &vlans).await;
        assert!(matches!(plain, Err(Error::Invalid { .. })), "the bridge would let everything pass: {plain:?}");
        assert!(host.list_ports(&name("br7")).await.unwrap().is_empty());
        if let Err(why) = try_out("ip link set br7 type bridge vlan_filtering 1") {
            basalt_facility::skip(module_path!(), &format!("no bridges that filter VLANs: {why}"));
            return;
        }
        host.attach_with_vlans(&name("br7"), &name("v1"), &vlans).await.unwrap();
        assert!(host.list_ports(&name("br7")).await.unwrap()[0].up);
        let shown = out("bridge vlan show dev v1");
        let shown: Vec<&str> = shown.split_whitespace().skip_while(|word| *word != "v1").collect();
        assert_eq!(shown, ["v1", "5", "PVID", "Egress", "Untagged", "10", "12"]);
    });
}
