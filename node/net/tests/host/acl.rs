//! Access lists and forwards of a bridge with real packets: from a guest, its neighbour, and a host outside.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use basalt_model::acl::{Action, Direction, ParsedRule, Protocol, Subject};
use basalt_model::network::balance::Transport;
use basalt_net::{
    AclPolicy, AclRule, BridgeAcls, BridgeSpec, Forward, Hairpin, Host, HwAddr, NicAcl, Translation, Verdict,
};

use crate::bed::{Guest, TestBed, in_namespace, out};
use crate::{MAC, name, spec};

const OUTSIDE: &str = "192.0.2.2";
const GUEST: &str = "10.83.7.11";
const NEIGHBOUR: &str = "10.83.7.12";
const NEIGHBOUR_MAC: HwAddr = HwAddr([2, 0, 0, 0, 0, 2]);

/// A bridge with a guest and a neighbour, and an outside host with routes to them.
struct TestNetwork {
    host: Host,
    guest: Guest,
    neighbour: Guest,
    outside: Guest,
    spec: BridgeSpec,
    acls: BridgeAcls,
}

/// The result of a connection attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Attempt {
    Connected,
    Refused,
    TimedOut,
}

impl TestNetwork {
    async fn new(bed: &TestBed) -> Self {
        let host = bed.host();
        let spec =
            BridgeSpec { ipv4_nat: false, ipv6: Some("fd83:7::1/64".parse().unwrap()), ipv6_dhcp: false, ..spec() };
        host.ensure_bridge(&spec).await.unwrap();
        let mut guests = Vec::new();
        for (n, mac) in [(1, MAC), (2, NEIGHBOUR_MAC)] {
            let guest = Guest::new(&format!("v{n}"), mac);
            host.ensure_port(&name("bas0"), &name(&format!("v{n}")), None).await.unwrap();
            for command in [
                "ip link set lo up",
                "ip link set eth0 up",
                &format!("ip addr add 10.83.7.1{n}/24 dev eth0"),
                &format!("ip addr add fd83:7::1{n}/64 dev eth0 nodad"),
                "ip route add default via 10.83.7.1",
                "ip -6 route add default via fd83:7::1",
            ] {
                guest.run(command);
            }
            guests.push(guest);
        }
        let outside = Guest::new("uplink", HwAddr([2, 0, 0, 0, 0, 9]));
        out("ip addr add 192.0.2.1/24 dev uplink");
        out("ip addr add 2001:db8::1/64 dev uplink nodad");
        out("ip link set uplink up");
        for command in [
            "ip link set lo up",
            "ip link set eth0 up",
            "ip addr add 192.0.2.2/24 dev eth0",
            "ip addr add 2001:db8::2/64 dev eth0 nodad",
            "ip route add 10.83.7.0/24 via 192.0.2.1",
            "ip -6 route add fd83:7::/64 via 2001:db8::1",
        ] {
            outside.run(command);
        }
        let neighbour = guests.pop().unwrap();
        let guest = guests.pop().unwrap();
        let acls = BridgeAcls { bridge: name("bas0"), network_policy: None, interfaces: Vec::new() };
        Self { host, guest, neighbour, outside, spec, acls }
    }

    async fn set_acl(&mut self, policy: Option<AclPolicy>) {
        self.set_acls(policy, None).await;
    }

    /// Sets the policy of the network, and one that only the first guest has.
    async fn set_acls(&mut self, of_network: Option<AclPolicy>, of_guest: Option<AclPolicy>) {
        let shared = of_network.map(Arc::new);
        let interface = |number: u8, mac, policy| NicAcl {
            port: name(&format!("v{number}")),
            mac,
            addresses: [format!("10.83.7.1{number}"), format!("fd83:7::1{number}")]
                .map(|ip| ip.parse().unwrap())
                .into(),
            routes: Vec::new(),
            policy,
        };
        let guest = of_guest.map(Arc::new).or(shared.clone()).map(|policy| interface(1, MAC, policy));
        let neighbour = shared.clone().map(|policy| interface(2, NEIGHBOUR_MAC, policy));
        self.acls.interfaces = guest.into_iter().chain(neighbour).collect();
        self.acls.network_policy = shared;
        self.host.ensure_acls(&self.acls).await.unwrap();
    }
}

/// Starts a server that answers each connection with the client's address.
fn serve(at: &Guest, address: &str, port: u16) {
    let address: IpAddr = address.parse().unwrap();
    let listener = at.inside(move || TcpListener::bind((address, port)).unwrap());
    std::thread::spawn(move || {
        use std::io::Write;
        while let Ok((mut stream, from)) = listener.accept() {
            let _ = stream.write_all(from.ip().to_string().as_bytes());
        }
    });
}

fn connect(from: &Guest, to: &str, port: u16) -> Result<TcpStream, ErrorKind> {
    let to = SocketAddr::new(to.parse().unwrap(), port);
    from.inside(move || TcpStream::connect_timeout(&to, Duration::from_millis(700)).map_err(|e| e.kind()))
}

fn attempt(from: &Guest, to: &str, port: u16) -> Attempt {
    match connect(from, to, port) {
        Ok(_) => Attempt::Connected,
        Err(ErrorKind::TimedOut | ErrorKind::WouldBlock) => Attempt::TimedOut,
        Err(ErrorKind::ConnectionRefused | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable) => {
            Attempt::Refused
        }
        Err(other) => panic!("{to}:{port}: {other:?}"),
    }
}

/// The client's address as the server sees it.
fn client_address_at(from: &Guest, to: &str, port: u16) -> String {
    use std::io::Read;
    let mut text = String::new();
    connect(from, to, port).unwrap().read_to_string(&mut text).unwrap();
    text
}

fn pings(from: &Guest, to: &str) -> bool {
    let family = if to.contains(':') { "ping -6" } else { "ping" };
    from.try_run(&format!("busybox {family} -c 1 -W 1 {to}")).is_ok()
}

fn tcp(port: u16) -> Protocol {
    Protocol::Tcp(Vec::new(), vec![(port, port)])
}

fn rule(direction: Direction, action: Action, sources: &[&str], protocol: Protocol) -> AclRule {
    let subject = |text: &&str| Subject::Net(text.parse().unwrap());
    let terms = ParsedRule { sources: sources.iter().map(subject).collect(), destinations: Vec::new(), protocol };
    AclRule { direction, verdict: Verdict { action, log_prefix: None }, match_criteria: terms }
}

fn acl(rules: Vec<AclRule>, ingress: Action, egress: Action) -> Option<AclPolicy> {
    let verdict = |action| Verdict { action, log_prefix: Some("bas0".into()) };
    Some(AclPolicy { rules, ingress_default: verdict(ingress), egress_default: verdict(egress) })
}

#[test]
fn every_action_in_both_directions() {
    in_namespace(async || {
        use Action::{Allow, Drop, Reject};
        use Direction::{Egress, Ingress};
        let bed = TestBed::new();
        let mut network = TestNetwork::new(&bed).await;
        for port in 80..84 {
            serve(&network.guest, GUEST, port);
            serve(&network.outside, OUTSIDE, port);
        }
        serve(&network.guest, "fd83:7::11", 80);
        let into = |network: &TestNetwork, port| attempt(&network.outside, GUEST, port);
        let from = |network: &TestNetwork, port| attempt(&network.guest, OUTSIDE, port);
        assert_eq!(
            (into(&network, 80), from(&network, 80)),
            (Attempt::Connected, Attempt::Connected),
            "everything is allowed without a list"
        );

        // Ingress: each action, and a default that rejects. Connections that the guest opens are not affected.
        let each = |direction| {
            vec![
                rule(direction, Allow, &[], tcp(80)),
                rule(direction, Drop, &[], tcp(81)),
                rule(direction, Reject, &[], tcp(82)),
                // Drop has precedence over allow, in whatever order the rules are.
                rule(direction, Allow, &[], tcp(81)),
            ]
        };
        network.set_acl(acl(each(Ingress), Reject, Allow)).await;
        let found: Vec<Attempt> = (80..84).map(|port| into(&network, port)).collect();
        assert_eq!(found, [Attempt::Connected, Attempt::TimedOut, Attempt::Refused, Attempt::Refused]);
        assert_eq!(from(&network, 83), Attempt::Connected, "replies to allowed traffic pass");
        let own =
            |port| TcpStream::connect_timeout(&SocketAddr::new(GUEST.parse().unwrap(), port), Duration::from_secs(1));
        assert!(own(80).is_ok() && own(83).is_err(), "rules apply to the host too");
        assert!(!pings(&network.outside, GUEST) && pings(&network.guest, OUTSIDE));
        assert_eq!(attempt(&network.outside, "fd83:7::11", 80), Attempt::Connected, "IPv6 too");
        assert!(!pings(&network.outside, "fd83:7::11") && pings(&network.guest, "2001:db8::2"));
        let found: Vec<Attempt> = (80..84).map(|port| attempt(&network.neighbour, GUEST, port)).collect();
        assert_eq!(
            found,
            [Attempt::Connected, Attempt::TimedOut, Attempt::Refused, Attempt::Refused],
            "between guests"
        );

        // Egress.
        network.set_acl(acl(each(Egress), Allow, Drop)).await;
        let found: Vec<Attempt> = (80..84).map(|port| from(&network, port)).collect();
        assert_eq!(found, [Attempt::Connected, Attempt::TimedOut, Attempt::Refused, Attempt::TimedOut]);
        assert_eq!(into(&network, 83), Attempt::Connected);
        assert!(pings(&network.outside, GUEST) && !pings(&network.guest, OUTSIDE));
        assert!(!pings(&network.guest, "192.0.2.1"), "rules apply to the host's addresses too");
        assert!(
            !network.guest.resolve("_gateway.lab", "10.83.7.1").is_empty(),
            "the host's own services are reachable"
        );

        // Another agent changes nothing; without a list everything is allowed again; nothing is left at the end.
        let before = out("nft -a list ruleset");
        bed.host().ensure_acls(&network.acls).await.unwrap();
        bed.host().ensure_bridge(&network.spec).await.unwrap();
        assert_eq!(out("nft -a list ruleset"), before);
        network.set_acl(None).await;
        assert_eq!(into(&network, 83), Attempt::Connected);
        network.host.remove_bridge(&name("bas0")).await.unwrap();
        bed.assert_clean("bas0");
    });
}

#[test]
fn stateless_rules_sources_and_icmp_types() {
    in_namespace(async || {
        use Action::{Allow, AllowStateless, Drop, Reject};
        use Direction::{Egress, Ingress};
        let bed = TestBed::new();
        let mut network = TestNetwork::new(&bed).await;
        serve(&network.guest, GUEST, 80);
        let into = |network: &TestNetwork, port| attempt(&network.outside, GUEST, port);

        // Without connection state, replies need a rule of their own.
        let stateless = || rule(Ingress, AllowStateless, &[], tcp(80));
        network.set_acl(acl(vec![stateless()], Drop, Drop)).await;
        assert_eq!(into(&network, 80), Attempt::TimedOut);
        let back = AclRule {
            match_criteria: ParsedRule {
                sources: Vec::new(),
                destinations: Vec::new(),
                protocol: Protocol::Tcp(vec![(80, 80)], Vec::new()),
            },
            ..rule(Egress, AllowStateless, &[], Protocol::Any)
        };
        network.set_acl(acl(vec![stateless(), back], Drop, Drop)).await;
        assert_eq!(into(&network, 80), Attempt::Connected);

        // Source addresses and ICMP types.
        network.set_acl(acl(vec![rule(Ingress, Allow, &["192.0.2.0/25"], Protocol::Any)], Reject, Allow)).await;
        assert_eq!(into(&network, 80), Attempt::Connected);
        network.set_acl(acl(vec![rule(Ingress, Allow, &["192.0.2.128/25"], Protocol::Any)], Reject, Allow)).await;
        assert_eq!(into(&network, 80), Attempt::Refused);
        network.set_acl(acl(vec![rule(Ingress, Allow, &[], Protocol::Icmp4(Some(8), Some(0)))], Reject, Allow)).await;
        assert!(pings(&network.outside, GUEST) && !pings(&network.outside, "fd83:7::11"));
        assert!(out("nft list table inet basalt__acl_bas0").contains("log prefix \"bas0: \""));
        network.set_acl(acl(vec![rule(Ingress, Allow, &[], Protocol::Icmp6(None, None))], Reject, Allow)).await;
        assert!(!pings(&network.outside, GUEST) && pings(&network.outside, "fd83:7::11"));
    });
}

#[test]
fn changes_affect_open_connections() {
    in_namespace(async || {
        let bed = TestBed::new();
        let mut network = TestNetwork::new(&bed).await;
        let socket = network.guest.inside(|| UdpSocket::bind((GUEST, 7)).unwrap());
        std::thread::spawn(move || {
            let mut buffer = [0; 9];
            while let Ok((n, from)) = socket.recv_from(&mut buffer) {
                let _ = socket.send_to(&buffer[..n], from);
            }
        });
        let client = network.outside.inside(|| UdpSocket::bind((OUTSIDE, 0)).unwrap());
        client.connect((GUEST, 7)).unwrap();
        client.set_read_timeout(Some(Duration::from_millis(700))).unwrap();
        let echoes = || {
            client.send(b"x").unwrap();
            client.recv(&mut [0; 9]).is_ok()
        };
        let udp = Protocol::Udp(Vec::new(), vec![(7, 7)]);
        let allow = || rule(Direction::Ingress, Action::Allow, &[], udp.clone());
        network.set_acl(acl(vec![allow()], Action::Drop, Action::Drop)).await;
        assert!(echoes(), "the reply passes although the default for egress is drop");
        let drop = rule(Direction::Ingress, Action::Drop, &[OUTSIDE_NET], udp.clone());
        network.set_acl(acl(vec![allow(), drop], Action::Drop, Action::Drop)).await;
        assert!(!echoes());
        network.set_acl(acl(vec![allow()], Action::Drop, Action::Drop)).await;
        assert!(echoes());
    });
}

#[test]
fn interfaces_can_have_their_own_lists() {
    in_namespace(async || {
        let bed = TestBed::new();
        let mut network = TestNetwork::new(&bed).await;
        for (port, at, address) in
            [(80, &network.guest, GUEST), (81, &network.guest, GUEST), (81, &network.neighbour, NEIGHBOUR)]
        {
            serve(at, address, port);
        }
        serve(&network.outside, OUTSIDE, 80);
        let rules = vec![rule(Direction::Ingress, Action::Allow, &[], tcp(80))];
        let own = acl(rules, Action::Reject, Action::Drop);
        network.set_acls(None, own.clone()).await;
        let into = |to: &str, port| attempt(&network.outside, to, port);
        assert_eq!(
            (into(GUEST, 80), into(GUEST, 81), into(NEIGHBOUR, 81)),
            (Attempt::Connected, Attempt::Refused, Attempt::Connected)
        );
        assert!(!pings(&network.outside, "fd83:7::11") && pings(&network.outside, "fd83:7::12"));
        let from = |guest: &Guest| attempt(guest, OUTSIDE, 80);
        assert_eq!((from(&network.guest), from(&network.neighbour)), (Attempt::TimedOut, Attempt::Connected));
        assert!(!pings(&network.guest, "192.0.2.1"));
        assert_eq!(attempt(&network.guest, NEIGHBOUR, 81), Attempt::TimedOut);
        let from_neighbour = || [80, 81].map(|port| attempt(&network.neighbour, GUEST, port));
        assert_eq!(from_neighbour(), [Attempt::Connected, Attempt::Refused]);
        network.neighbour.run(&format!("ip route add {GUEST} via 10.83.7.1"));
        assert_eq!(from_neighbour(), [Attempt::Connected, Attempt::Refused], "by way of the gateway");
        // On a network whose default is to drop everything.
        network.set_acls(acl(Vec::new(), Action::Drop, Action::Drop), own).await;
        let into = |to: &str, port| attempt(&network.outside, to, port);
        assert_eq!(
            (into(GUEST, 80), into(GUEST, 81), into(NEIGHBOUR, 81)),
            (Attempt::Connected, Attempt::Refused, Attempt::TimedOut)
        );
    });
}

#[test]
fn ingress_rules_apply_to_broadcasts() {
    in_namespace(async || {
        let bed = TestBed::new();
        let mut network = TestNetwork::new(&bed).await;
        let allowed = rule(Direction::Ingress, Action::Allow, &[], Protocol::Udp(Vec::new(), vec![(7, 7)]));
        network.set_acls(None, acl(vec![allowed], Action::Reject, Action::Allow)).await;
        let sender = network.neighbour.inside(|| UdpSocket::bind((NEIGHBOUR, 0)).unwrap());
        sender.set_broadcast(true).unwrap();
        let arrives = |port: u16| {
            let receiver = network.guest.inside(move || UdpSocket::bind(("0.0.0.0", port)).unwrap());
            receiver.set_read_timeout(Some(Duration::from_millis(700))).unwrap();
            sender.send_to(b"x", ("10.83.7.255", port)).unwrap();
            receiver.recv(&mut [0; 9]).is_ok()
        };
        assert_eq!([7, 8].map(arrives), [true, false]);
    });
}

#[test]
fn the_new_owner_of_an_address_is_reached_at_once() {
    in_namespace(async || {
        let bed = TestBed::new();
        let network = TestNetwork::new(&bed).await;
        let addresses = [GUEST, "fd83:7::11"];
        let are_reached = || addresses.iter().all(|to| pings(&network.neighbour, to) && pings(&network.outside, to));
        // The first packets over IPv6 may have to wait for the link-local addresses.
        assert!((0..5).any(|_| are_reached()));
        let mac = HwAddr([2, 0, 0, 0, 0, 7]);
        network.guest.run(&format!("ip link set eth0 address {mac}"));
        network.host.announce_addresses(&name("bas0"), &addresses.map(|ip| (ip.parse().unwrap(), mac))).await.unwrap();
        let known = network.neighbour.run("ip neighbour");
        assert!(known.contains(&mac.to_string()) && !known.contains(&format!("11 dev eth0 lladdr {MAC}")), "{known}");
        assert!(!out("ip neighbour").contains(&format!("11 dev bas0 lladdr {MAC}")));
        assert!(are_reached());
    });
}

#[test]
fn a_bridge_on_a_lan_does_not_answer_for_the_host() {
    in_namespace(async || {
        let bed = TestBed::new();
        let network = TestNetwork::new(&bed).await;
        let lan = Guest::new("second", HwAddr([2, 0, 0, 0, 0, 8]));
        lan.run("ip link set eth0 up");
        lan.run("ip addr add 192.0.2.3/24 dev eth0");
        let external = vec![basalt_net::ExternalPort { name: name("second"), vlan_parent_and_id: None }];
        network
            .host
            .ensure_bridge(&BridgeSpec { external_ports: external, ..BridgeSpec::new(name("lan")) })
            .await
            .unwrap();
        let learns_address = || !pings(&lan, "192.0.2.1") && lan.run("ip -4 neighbour").contains("lladdr");
        assert!(!learns_address());
        std::fs::write("/proc/sys/net/ipv4/conf/lan/arp_ignore", "0").unwrap();
        std::fs::write("/proc/sys/net/ipv4/conf/lan/rp_filter", "0").unwrap();
        std::fs::write("/proc/sys/net/ipv4/conf/all/rp_filter", "0").unwrap();
        assert!((0..3).any(|_| learns_address()), "the kernel's default is to answer");
    });
}

const OUTSIDE_NET: &str = "192.0.2.2/32";

#[test]
fn forwards_reach_guests() {
    in_namespace(async || {
        let bed = TestBed::new();
        let mut network = TestNetwork::new(&bed).await;
        for (port, at) in [(80, &network.guest), (81, &network.guest), (8080, &network.guest)] {
            serve(at, GUEST, port);
        }
        serve(&network.neighbour, NEIGHBOUR, 99);
        serve(&network.guest, "fd83:7::11", 80);
        let forward = |listen: &str, ports, target: &str, port| Forward {
            listen_address: listen.parse().unwrap(),
            ports,
            target_address: target.parse().unwrap(),
            target_port: port,
        };
        let tcp = |first, last| Some((Transport::Tcp, first, last));
        out("ip addr add 198.51.100.9/32 dev lo");
        network.outside.run("ip route add 198.51.100.0/24 via 192.0.2.1");
        network.spec.forwards = vec![
            forward("198.51.100.9", None, NEIGHBOUR, None),
            forward("198.51.100.9", tcp(80, 81), GUEST, None),
            forward("198.51.100.9", tcp(443, 443), GUEST, Some(8080)),
            forward("192.0.2.1", tcp(80, 80), GUEST, None),
            forward("2001:db8::1", tcp(80, 80), "fd83:7::11", None),
            // Not an address of this host.
            forward("198.51.100.10", tcp(80, 80), GUEST, None),
        ];
        network.host.ensure_bridge(&network.spec).await.unwrap();
        let outside = |to: &str, port| attempt(&network.outside, to, port);
        for port in [80, 81, 443, 99] {
            assert_eq!(outside("198.51.100.9", port), Attempt::Connected, "{port}");
        }
        assert_eq!(
            client_address_at(&network.outside, "192.0.2.1", 80),
            OUTSIDE,
            "the guest sees the client's address"
        );
        assert_eq!(client_address_at(&network.outside, "2001:db8::1", 80), "2001:db8::2");
        assert_eq!(outside("192.0.2.1", 81), Attempt::Refused, "other ports are not forwarded");
        // Traffic from neighbours is masqueraded, so that replies return through the host.
        assert_eq!(client_address_at(&network.neighbour, "198.51.100.9", 80), "10.83.7.1");
        assert_eq!(client_address_at(&network.guest, "198.51.100.9", 99), "10.83.7.1");
        let own = TcpStream::connect_timeout(&"198.51.100.9:443".parse().unwrap(), Duration::from_secs(2));
        assert!(own.is_ok(), "from the host itself: {own:?}");

        let hairpins = [Hairpin { port: name("v1"), mac: MAC }];
        network.host.ensure_hairpins(&hairpins).await.unwrap();
        network.host.enable_hairpins(&hairpins).await.unwrap();
        for is_on in ["0", "1"] {
            std::fs::write("/proc/sys/net/bridge/bridge-nf-call-iptables", is_on).unwrap();
            assert_eq!(client_address_at(&network.guest, "198.51.100.9", 80), "10.83.7.1", "br_netfilter: {is_on}");
        }
        network.host.ensure_hairpins(&[]).await.unwrap();
        assert!(out("bridge -d link show dev v1").contains("hairpin off"));

        // The forward takes effect as soon as the host has the address.
        assert_ne!(outside("198.51.100.10", 80), Attempt::Connected);
        out("ip addr add 198.51.100.10/32 dev lo");
        assert_eq!(outside("198.51.100.10", 80), Attempt::Connected);

        // Access lists see the forwarded destination.
        network
            .set_acl(acl(
                vec![rule(Direction::Ingress, Action::Allow, &[], self::tcp(8080))],
                Action::Reject,
                Action::Allow,
            ))
            .await;
        let outside = |to: &str, port| attempt(&network.outside, to, port);
        assert_eq!((outside("198.51.100.9", 443), outside("198.51.100.9", 80)), (Attempt::Connected, Attempt::Refused));

        network.spec.forwards.clear();
        network.host.ensure_bridge(&network.spec).await.unwrap();
        network.set_acl(None).await;
        assert_ne!(attempt(&network.outside, "198.51.100.9", 80), Attempt::Connected);
    });
}

#[test]
fn translations_reach_guests() {
    in_namespace(async || {
        let bed = TestBed::new();
        let network = TestNetwork::new(&bed).await;
        serve(&network.guest, GUEST, 80);
        let forward = Forward {
            listen_address: "192.0.2.1".parse().unwrap(),
            ports: Some((Transport::Tcp, 8000, 8001)),
            target_address: GUEST.parse().unwrap(),
            target_port: Some(80),
        };
        let all = [Translation { forward, guest_subnet: "10.83.7.0/24".parse().unwrap() }];
        network.host.ensure_proxy_nat(&all).await.unwrap();
        for port in [8000, 8001] {
            assert_eq!(client_address_at(&network.outside, "192.0.2.1", port), OUTSIDE, "the guest sees the client");
        }
        assert_eq!(client_address_at(&network.neighbour, "192.0.2.1", 8000), "10.83.7.1", "through the host and back");
        network.host.ensure_proxy_nat(&[]).await.unwrap();
        assert!(!out("nft list tables").contains("proxies"));
        assert_eq!(attempt(&network.outside, "192.0.2.1", 8000), Attempt::Refused);
    });
}
