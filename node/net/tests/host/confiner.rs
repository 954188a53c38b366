//! How the tables and the name servers of confined guests are loaded. The suite `isolation` sends the packets.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv6Addr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use basalt_net::confinement::{Bridge, CheckScope, Group, GroupId, Policy, Port, Sources};
use basalt_net::{Confiner, ForeignChange, Host, HwAddr};

use crate::bed::{FailingRunner, Guest, TestBed, guard_owners, in_namespace, kill, out};
use crate::{name, spec};

fn id(number: u8) -> GroupId {
    GroupId { bridge: spec().name, project: format!("p{number}") }
}

/// A policy with this number of projects, each with one running guest.
fn policy(projects: u8) -> Policy {
    let bridge = Bridge { has_other_machines: false, name_servers: Vec::new(), domain: None };
    let mut policy = Policy { bridges: [(spec().name, bridge)].into(), ..Policy::default() };
    for number in 1..=projects {
        let mac = HwAddr([0, 0x16, 0x3e, 1, 2, number]);
        let ipv6 = Ipv6Addr::new(0xfd42, 0, 0, 0, 0, 0, 0, number.into());
        let addresses = [IpAddr::from([10, 83, 7, 100 + number]), ipv6.into()];
        let sources = Sources { mac: Some(mac), addresses: addresses.into(), routes: Vec::new() };
        let group = Group {
            ports: vec![Port { name: name(&format!("bst{number}")), allowed_sources: Some(sources) }],
            reachable_macs: [mac].into(),
            reachable_addresses: addresses.into(),
            dns_clients: [mac].into(),
            is_active: true,
            ..Group::default()
        };
        policy.groups.insert(id(number), Arc::new(group));
    }
    policy
}

/// Returns the rules and the elements of all tables, sorted.
fn ruleset() -> Vec<String> {
    let listing = out("nft -s list ruleset");
    let mut entries: Vec<String> = listing.split(['\n', ',', '{', '}']).map(|entry| entry.trim().to_owned()).collect();
    entries.retain(|entry| !entry.is_empty());
    entries.sort();
    entries
}

#[test]
fn a_new_guest_gets_the_same_elements_without_running_nft() {
    in_namespace(|| async {
        let bed = TestBed::new();
        let resolvers = BTreeMap::from([(id(2), 61_001)]);
        Confiner::new(Arc::new(bed.host())).enforce(&policy(1), CheckScope::Changes).await.unwrap();
        // One loads the tables, and one finds the guard.
        let two_commands = Host::new(Arc::new(FailingRunner::new(2)), bed.dir().to_owned());
        let mut confiner = Confiner::new(Arc::new(two_commands));
        confiner.enforce(&policy(1), CheckScope::Changes).await.unwrap();
        confiner.set_resolver_ports(resolvers.clone());
        confiner.enforce(&policy(2), CheckScope::Changes).await.unwrap();
        let added = ruleset();
        assert!(added.contains(&"\"bas0\" . 00:16:3e:01:02:02 : 61001".to_owned()), "{added:#?}");

        out("nft flush ruleset");
        let error = confiner.enforce(&policy(3), CheckScope::Changes).await.unwrap_err();
        assert!(error.to_string().contains("firewall rules"), "{error}");

        let mut confiner = Confiner::new(Arc::new(bed.host()));
        confiner.enforce(&policy(0), CheckScope::Changes).await.unwrap();
        assert_eq!(out("nft list tables"), "table inet basalt__tenants\n");
        confiner.set_resolver_ports(resolvers);
        confiner.enforce(&policy(2), CheckScope::Changes).await.unwrap();
        assert_eq!(ruleset(), added);

        for change in [ForeignChange::Reported, ForeignChange::Possible] {
            out("nft flush set bridge basalt__tenants filtered");
            confiner.repair(change).await.unwrap();
            assert_eq!(ruleset(), added);
        }
        let handles = || out("nft -a list ruleset");
        let intact = handles();
        confiner.repair(ForeignChange::Possible).await.unwrap();
        assert_eq!(handles(), intact);
        confiner.repair(ForeignChange::Reported).await.unwrap();
        assert_ne!(handles(), intact, "after a reported change, the listing proves nothing");
    });
}

#[test]
fn the_guard_is_adopted_replaced_and_removed() {
    in_namespace(|| async {
        let bed = TestBed::new();
        Confiner::new(Arc::new(bed.host())).enforce(&policy(1), CheckScope::Changes).await.unwrap();
        let [first] = guard_owners()[..] else { panic!("{:?}", guard_owners()) };
        let mut next_agent = Confiner::new(Arc::new(bed.host()));
        next_agent.enforce(&policy(1), CheckScope::Everything).await.unwrap();
        assert_eq!(guard_owners(), [first]);

        kill(first);
        next_agent.enforce(&policy(1), CheckScope::Everything).await.unwrap();
        out("nft flush ruleset");
        assert_eq!(out("nft list tables"), "table bridge basalt__guard\ntable inet basalt__guard\n");

        next_agent.enforce(&policy(0), CheckScope::Changes).await.unwrap();
        assert_eq!(out("nft list tables"), "table inet basalt__tenants\n");
        assert_eq!(guard_owners(), Vec::<u32>::new());
    });
}

/// The suite `isolation` waits for answers, so it would not notice a packet that passes in one direction only.
#[test]
fn no_datagram_reaches_the_host_past_the_tables() {
    const BRIDGE_MAC: &str = "02:00:00:00:00:01";
    /// A bridge passes the frames for this address to the host without calling its hooks.
    const LLDP_MAC: &str = "01:80:c2:00:00:0e";
    const GATEWAYS: [&str; 2] = ["10.83.7.1", "fd42::ff"];
    in_namespace(|| async {
        let bed = TestBed::new();
        let guest = Guest::new("bst1", HwAddr([0, 0x16, 0x3e, 1, 2, 1]));
        out(&format!("ip link add bas0 up address {BRIDGE_MAC} type bridge"));
        out("ip address add 10.83.7.1/24 dev bas0");
        out("ip address add fd42::ff/64 dev bas0 nodad");
        out("ip link set bst1 up master bas0");
        // A reverse path filter would drop the IPv4 packets that arrive on the port.
        for interface in ["all", "bst1"] {
            fs::write(format!("/proc/sys/net/ipv4/conf/{interface}/rp_filter"), "0").unwrap();
        }
        guest.run("ip link set eth0 up");
        guest.run("ip address add 10.83.7.101/24 dev eth0");
        guest.run("ip address add fd42::1/64 dev eth0 nodad");
        let listener = UdpSocket::bind("[::]:7001").unwrap();
        listener.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let sender = guest.inside(|| UdpSocket::bind("[::]:0").unwrap());
        let send = |mac: &str, text: &str| {
            for gateway in GATEWAYS {
                guest.run(&format!("ip neighbour replace {gateway} lladdr {mac} dev eth0"));
                sender.send_to(text.as_bytes(), (gateway, 7001)).unwrap();
            }
        };
        let send_both_ways = |text: &str| {
            send(BRIDGE_MAC, text);
            send(LLDP_MAC, text);
        };
        let assert_next_are = |text: &str| {
            for _ in GATEWAYS {
                let mut buffer = [0; 64];
                let length = listener.recv(&mut buffer).unwrap();
                assert_eq!(String::from_utf8_lossy(&buffer[..length]), text);
            }
        };

        let mut confiner = Confiner::new(Arc::new(bed.host()));
        confiner.enforce(&policy(1), CheckScope::Changes).await.unwrap();
        send_both_ways("confined");
        for command in ["nft flush ruleset inet", "nft flush ruleset"] {
            out(command);
            send_both_ways(command);
        }
        confiner.repair(ForeignChange::Reported).await.unwrap();
        kill(guard_owners()[0]);
        send_both_ways("without the guard");

        confiner.enforce(&policy(0), CheckScope::Changes).await.unwrap();
        send(BRIDGE_MAC, "control");
        assert_next_are("control");
        out("nft flush ruleset");
        send(LLDP_MAC, "control without tables");
        assert_next_are("control without tables");
    });
}

#[test]
fn an_unknown_interface_keeps_its_filters_while_it_is_attached() {
    in_namespace(|| async {
        let bed = TestBed::new();
        let host = Arc::new(bed.host());
        host.ensure_bridge(&spec()).await.unwrap();
        Confiner::new(Arc::clone(&host)).enforce(&policy(3), CheckScope::Changes).await.unwrap();
        out("ip link add bst2 master bas0 type veth peer name eth0");

        let mut next_agent = Confiner::new(host);
        next_agent.enforce(&policy(1), CheckScope::Changes).await.unwrap();
        let kept = ruleset();
        for element in ["\"bst2\" : 0xd0000000", "\"bst2\" . 10.83.7.102", "\"bst1\" : 0xd0000001"] {
            assert!(kept.contains(&element.to_owned()), "{element} in {kept:#?}");
        }
        assert!(!kept.concat().contains("bst3"), "{kept:#?}");

        out("ip link delete bst2");
        next_agent.enforce(&policy(1), CheckScope::Changes).await.unwrap();
        assert!(!ruleset().concat().contains("bst2"));
        assert_eq!(fs::read_dir(bed.dir().join(".tenants/interfaces")).unwrap().count(), 1);
    });
}

#[test]
fn changes_of_routes_do_not_wake_the_name_servers() {
    in_namespace(|| async {
        let subscribed_sockets = || {
            let table = fs::read_to_string("/proc/thread-self/net/netlink").unwrap();
            table.lines().skip(1).filter(|row| row.split_whitespace().nth(3) != Some("00000000")).count()
        };
        let bed = TestBed::new();
        let host = bed.host();
        host.ensure_bridge(&spec()).await.unwrap();
        let before = subscribed_sockets();
        assert!(before > 0, "the dnsmasq of the bridge subscribes");
        assert_eq!(host.new_resolvers().ensure(&policy(2), CheckScope::Changes).await.unwrap().len(), 2);
        assert_eq!(subscribed_sockets(), before);
    });
}

#[test]
fn running_guests_get_their_name_servers_before_most_stopped_ones() {
    in_namespace(|| async {
        let bed = TestBed::new();
        let host = bed.host();
        host.ensure_bridge(&spec()).await.unwrap();
        let mut wanted = policy(7);
        for group in wanted.groups.values_mut().take(6) {
            Arc::make_mut(group).is_active = false;
        }
        let mut resolvers = host.new_resolvers();
        let ports = resolvers.ensure(&wanted, CheckScope::Changes).await.unwrap();
        assert!(ports.contains_key(&id(7)) && ports.len() < 7 && resolvers.has_deferred_work(), "{ports:?}");
        assert_eq!(resolvers.ensure(&wanted, CheckScope::Changes).await.unwrap().len(), 7);
        assert!(!resolvers.has_deferred_work());
        assert_eq!(resolvers.ensure(&policy(1), CheckScope::Changes).await.unwrap().len(), 1);
    });
}

#[test]
fn groups_keep_their_marks_while_others_come_and_go() {
    in_namespace(|| async {
        let bed = TestBed::new();
        let mut confiner = Confiner::new(Arc::new(bed.host()));
        confiner.enforce(&policy(3), CheckScope::Changes).await.unwrap();
        let mut later = policy(5);
        later.groups.remove(&id(2));
        Arc::make_mut(later.groups.get_mut(&id(3)).unwrap()).reachable_addresses.clear();
        confiner.enforce(&later, CheckScope::Changes).await.unwrap();
        let listed = ruleset();
        for (port, number) in [(1, 1), (3, 3), (4, 2), (5, 4)] {
            assert!(listed.contains(&format!("\"bst{port}\" : 0xd000000{number}")), "{port} in {listed:#?}");
        }
        for removed in ["bst2", "00:16:3e:01:02:02", "0xd0000003 . 10.83.7.103"] {
            assert!(!listed.concat().contains(removed), "{removed} in {listed:#?}");
        }
    });
}
