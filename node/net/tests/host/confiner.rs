//! How the tables and the name servers of confined guests are loaded. The suite `isolation` sends the packets.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use basalt_net::confinement::{Bridge, Check, Group, GroupId, Policy, Port, Sources};
use basalt_net::{Confiner, ForeignChange, Host, HwAddr};

use crate::bed::{FailingRunner, TestBed, in_namespace, out};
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
            ports: vec![Port { name: name(&format!("bst{number}")), sources: Some(sources) }],
            peers: [mac].into(),
            addresses: addresses.into(),
            clients: [mac].into(),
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
        let one_command = Host::new(Arc::new(FailingRunner::new(1)), bed.dir().to_owned());
        let mut confiner = Confiner::new(Arc::new(one_command));
        confiner.enforce(&policy(1), Check::Changes).await.unwrap();
        confiner.set_resolver_ports(resolvers.clone());
        confiner.enforce(&policy(2), Check::Changes).await.unwrap();
        let added = ruleset();
        assert!(added.contains(&"\"bas0\" . 00:16:3e:01:02:02 : 61001".to_owned()), "{added:#?}");

        out("nft flush ruleset");
        let error = confiner.enforce(&policy(3), Check::Changes).await.unwrap_err();
        assert!(error.to_string().contains("firewall rules"), "{error}");

        let mut confiner = Confiner::new(Arc::new(bed.host()));
        confiner.enforce(&policy(0), Check::Changes).await.unwrap();
        assert_eq!(out("nft list tables"), "table inet basalt__tenants\n");
        confiner.set_resolver_ports(resolvers);
        confiner.enforce(&policy(2), Check::Changes).await.unwrap();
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
fn an_unknown_interface_keeps_its_filters_while_it_is_attached() {
    in_namespace(|| async {
        let bed = TestBed::new();
        let host = Arc::new(bed.host());
        host.ensure_bridge(&spec()).await.unwrap();
        Confiner::new(Arc::clone(&host)).enforce(&policy(3), Check::Changes).await.unwrap();
        out("ip link add bst2 master bas0 type veth peer name eth0");

        let mut next_agent = Confiner::new(host);
        next_agent.enforce(&policy(1), Check::Changes).await.unwrap();
        let kept = ruleset();
        for element in ["\"bst2\" : 0xd0000000", "\"bst2\" . 10.83.7.102", "\"bst1\" : 0xd0000001"] {
            assert!(kept.contains(&element.to_owned()), "{element} in {kept:#?}");
        }
        assert!(!kept.concat().contains("bst3"), "{kept:#?}");

        out("ip link delete bst2");
        next_agent.enforce(&policy(1), Check::Changes).await.unwrap();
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
        assert_eq!(host.resolvers().ensure(&policy(2), Check::Changes).await.unwrap().len(), 2);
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
        let mut resolvers = host.resolvers();
        let ports = resolvers.ensure(&wanted, Check::Changes).await.unwrap();
        assert!(ports.contains_key(&id(7)) && ports.len() < 7 && resolvers.has_deferred_work(), "{ports:?}");
        assert_eq!(resolvers.ensure(&wanted, Check::Changes).await.unwrap().len(), 7);
        assert!(!resolvers.has_deferred_work());
        assert_eq!(resolvers.ensure(&policy(1), Check::Changes).await.unwrap().len(), 1);
    });
}

#[test]
fn groups_keep_their_marks_while_others_come_and_go() {
    in_namespace(|| async {
        let bed = TestBed::new();
        let mut confiner = Confiner::new(Arc::new(bed.host()));
        confiner.enforce(&policy(3), Check::Changes).await.unwrap();
        let mut later = policy(5);
        later.groups.remove(&id(2));
        Arc::make_mut(later.groups.get_mut(&id(3)).unwrap()).addresses.clear();
        confiner.enforce(&later, Check::Changes).await.unwrap();
        let listed = ruleset();
        for (port, number) in [(1, 1), (3, 3), (4, 2), (5, 4)] {
            assert!(listed.contains(&format!("\"bst{port}\" : 0xd000000{number}")), "{port} in {listed:#?}");
        }
        for removed in ["bst2", "00:16:3e:01:02:02", "0xd0000003 . 10.83.7.103"] {
            assert!(!listed.concat().contains(removed), "{removed} in {listed:#?}");
        }
    });
}
