//! Commands about networks, and what belongs to them.

use std::collections::BTreeMap;

use basalt_model::acl::{Acl, Action, Rule, RuleState};
use basalt_model::address_set::AddressSet;
use basalt_model::command::{AclCommand, AddressSetCommand, Allocation, Expect, NetworkCommand, ZoneCommand};
use basalt_model::network::balance::{Backend, Balancer, BalancerPort, Forward, ForwardPort, Transport};
use basalt_model::network::peer::Peer;
use basalt_model::network::zone::entry::Entry;
use basalt_model::network::zone::{self, Zone};
use basalt_model::network::{Network, NetworkKind};
use basalt_model::{
    AclName, ClusterState, Command, Generation, InProject, NetworkKey, NetworkName, PeerName, ProjectName, RecordName,
    SetName, ZoneName,
};

use crate::apply::values::{device, expect, instance_id, owned, pick};

/// Logical networks and their uplinks; addresses mostly as the leader would choose them.
pub(crate) fn network_command(state: &ClusterState, kind: u8, [a, b, c, d, e]: [u8; 5]) -> NetworkCommand {
    let uplink = |by: u8| {
        let ranges = *pick(
            &["192.0.2.10-192.0.2.16", "192.0.2.10-192.0.2.10", "192.0.2.5-192.0.2.20", "192.0.2.1-192.0.2.9"],
            by,
        );
        let mut config = device(&[("parent", "eth1"), ("ipv4.gateway", "192.0.2.1/24"), ("ipv4.ovn.ranges", ranges)]);
        if by & 64 == 0 {
            config.insert("ipv6.gateway".into(), "2001:db8::1/64".into());
        }
        config
    };
    let logical = |by: u8| {
        let mut config = device(&[("network", *pick(&["up0", "up0", "none", "br0"], by))]);
        config.insert(
            "ipv4.address".into(),
            pick(&["10.3.0.1/24", "10.3.0.1/29", "10.4.0.1/16", "none"], by / 4).to_string(),
        );
        config.insert("ipv6.address".into(), pick(&["fd42::1/64", "none", "none"], by / 16).to_string());
        // What is not there is named now and then.
        if by & 64 == 64 && (by % 16 == 0 || !state.acls.is_empty()) {
            config.insert("security.acls".into(), "db".into());
        }
        if by & 128 == 128 && (by % 16 == 1 || state.zones.len() > 1) {
            config.insert("dns.zone.forward".into(), pick(&["lab", "lab,dev.lab"], by).to_string());
            config.insert("dns.zone.reverse.ipv4".into(), "10.in-addr.arpa".into());
        }
        config
    };
    let name = |text: &str| NetworkName::new(text).unwrap();
    let net = owned(state, name(if a % 2 == 0 { "net0" } else { "net1" }), a / 2);
    let ip = |by: u8| *pick(&["10.3.0.2", "10.3.0.5", "10.3.0.7", "192.0.2.10", "192.0.2.11"], by);
    let description = String::new();
    let expect = expect(e);
    let mut chosen = basalt_model::decision::address::allocation_commands(state).into_iter();
    match kind {
        62 if b % 2 == 0 => {
            NetworkCommand::Add(Network { config: uplink(c), ..Network::new(name("up0"), NetworkKind::Physical) })
        }
        62 => NetworkCommand::Update {
            name: InProject::in_default(name("up0")),
            expected_generation: expect,
            description,
            config: uplink(c),
        },
        63 => {
            let InProject { project, name } = net;
            let mut config = logical(c);
            if !project.is_default() && c % 2 == 0 {
                config.insert("ipv4.address".into(), "10.6.0.1/24".into());
            }
            NetworkCommand::Add(Network { project, config, ..Network::new(name, NetworkKind::Ovn) })
        }
        64 => NetworkCommand::Update { name: net, expected_generation: expect, description, config: logical(c) },
        65 if b % 8 == 0 => NetworkCommand::AllocateUplink { network: net, ipv4: ip(d).parse().ok(), ipv6: None },
        66 if b % 8 == 0 => NetworkCommand::Allocate {
            addresses: vec![Allocation {
                instance: instance_id(state, c),
                device: "eth0".into(),
                network: net,
                ipv4: ip(d).parse().ok(),
                ipv6: None,
            }],
        },
        _ => chosen.nth(usize::from(e % 2)).unwrap_or(NetworkCommand::Remove(net)),
    }
}

/// Lists, and what belongs to logical networks.
pub(crate) fn beside_command(state: &ClusterState, kind: u8, [a, b, c, d, e]: [u8; 5]) -> Command {
    // Two that can have it, more often than chance would find them, in either order.
    let there = state.networks.values().filter(|n| n.kind == NetworkKind::Ovn && a % 2 == 0).map(Network::id);
    let mut there: Vec<NetworkKey> = there.collect();
    if e % 2 == 1 {
        there.reverse();
    }
    let mut there = there.into_iter();
    let named = |names: &[&str], by: u8| owned(state, NetworkName::new(*pick(names, by)).unwrap(), e);
    let network = there.next().unwrap_or_else(|| named(&["net0", "net0", "net1", "br0"], a));
    let other = there.next().unwrap_or_else(|| named(&["net0", "net1", "br0"], c));
    let acl = |by: u8| owned(state, AclName::new(*pick(&["web", "db"], by)).unwrap(), e);
    let listen = pick(&["192.0.2.15", "192.0.2.16", "198.51.100.7", "192.0.2.10", "203.0.113.7", "10.1.0.9"], b)
        .parse()
        .unwrap();
    let target = pick(&["10.3.0.2", "10.3.0.2", "10.1.0.4", "10.3.0.4", "10.9.0.1"], c).parse().unwrap();
    let peer = || PeerName::new(*pick(&["p", "q"], b)).unwrap();
    let description = String::new();
    let config = BTreeMap::new();
    let generation = Generation(9);
    let expect = if d % 2 == 0 { Expect::Absent } else { Expect::Present(expect(e)) };
    // Something to remove, more often than chance would find it.
    let some = |of: fn(&Network) -> Option<std::net::IpAddr>| {
        let prefers_existing = a % 2 == 0;
        if prefers_existing { state.networks.values().find_map(|n| Some((n.id(), of(n)?))) } else { None }
    };
    let protocol = *pick(&[Transport::Tcp, Transport::Udp], e);
    let port = pick(&["80", "80-82", "x"], e / 2).to_string();
    Command::Network(match kind {
        68 if d % 4 == 3 => {
            let (network, listen) = some(|n| n.forwards.keys().next().copied()).unwrap_or((network, listen));
            NetworkCommand::RemoveForward { network, listen_address: listen }
        }
        68 => {
            let listen_port = port;
            let target_port = String::new();
            let ports = vec![ForwardPort {
                description: String::new(),
                protocol,
                listen_port,
                target_port,
                target_address: target,
            }];
            let forward = Box::new(Forward { listen_address: listen, description, config, ports, generation });
            NetworkCommand::PutForward { network, forward, expect }
        }
        69 if d % 4 == 3 => {
            let (network, listen) = some(|n| n.balancers.keys().next().copied()).unwrap_or((network, listen));
            NetworkCommand::RemoveBalancer { network, listen_address: listen }
        }
        69 => {
            let name = "b".to_owned();
            let target_port = String::new();
            let backends = vec![Backend { name, description: String::new(), target_port, target_address: target }];
            let target_backend = vec![pick(&["b", "b", "c"], c).to_string()];
            let ports = vec![BalancerPort { description: String::new(), protocol, listen_port: port, target_backend }];
            let balancer =
                Box::new(Balancer { listen_address: listen, description, config, backends, ports, generation });
            NetworkCommand::PutBalancer { network, balancer, expect }
        }
        70 if d % 4 >= 2 => {
            let prefers_existing = a % 4 != 0;
            let found = state.networks.values().find_map(|n| Some((n.id(), n.peers.keys().next()?.clone())));
            let (network, name) = if prefers_existing && let Some(found) = found { found } else { (network, peer()) };
            NetworkCommand::RemovePeer { network, name }
        }
        70 => NetworkCommand::PutPeer {
            network,
            peer: Box::new(Peer { name: peer(), description, config, target: other, generation }),
            expect,
        },
        71 if d % 4 == 3 => return Command::Acl(AclCommand::Rename { name: acl(a), to: acl(b).name }),
        72 if d % 4 == 3 => return Command::Acl(AclCommand::Remove(acl(a))),
        _ => {
            let rule = Rule {
                action: Action::Allow,
                state: RuleState::Enabled,
                description: String::new(),
                source: pick(&["", "10.0.0.0/8", "web", "db", "@net0/p", "@internal", "$office"], b).to_string(),
                destination: pick(&["", "10.3.0.2", "fd42::9"], c).to_string(),
                protocol: pick(&["", "", "tcp", "icmp4"], e).to_string(),
                source_port: String::new(),
                destination_port: pick(&["", "", "80"], e / 4).to_string(),
                icmp_type: String::new(),
                icmp_code: String::new(),
            };
            let InProject { project, name } = acl(a);
            let acl = Box::new(Acl { project, ingress: vec![rule], ovn_number: 77, generation, ..Acl::new(name) });
            return Command::Acl(AclCommand::Put { acl, expect });
        }
    })
}

pub(crate) fn set_command(state: &ClusterState, kind: u8, [a, b, c, d, e]: [u8; 5]) -> AddressSetCommand {
    let name = |by: u8| owned(state, SetName::new(*pick(&["office", "home"], by)).unwrap(), e / 4);
    match kind {
        78 => {
            let address = |by: u8| pick(&["192.0.2.9", "2001:db8::/32", "x"], by).to_string();
            let InProject { project, name } = name(a);
            let mut set = AddressSet { project, ovn_number: 77, ..AddressSet::new(name) };
            set.addresses = [address(b), address(c)].into_iter().take(1 + usize::from(e % 4 == 3)).collect();
            let expect = if d % 2 == 0 { Expect::Absent } else { Expect::Present(expect(e)) };
            AddressSetCommand::Put { set: Box::new(set), expect }
        }
        _ => {
            // Mostly one that is there.
            let prefers_existing = e % 4 != 0;
            let held = if prefers_existing { state.address_sets.keys().next().cloned() } else { None };
            let name = held.unwrap_or_else(|| name(a));
            let to = SetName::new(*pick(&["office", "home"], b)).unwrap();
            if d % 2 == 0 { AddressSetCommand::Rename { name, to } } else { AddressSetCommand::Remove(name) }
        }
    }
}

pub(crate) fn zone_command(state: &ClusterState, kind: u8, [a, b, c, d, e]: [u8; 5]) -> ZoneCommand {
    let name = |by: u8| ZoneName::new(*pick(&["lab", "lab", "dev.lab", "10.in-addr.arpa"], by)).unwrap();
    let expect = if d % 2 == 0 { Expect::Absent } else { Expect::Present(expect(e)) };
    let record = RecordName::new(*pick(&["@", "www"], b)).unwrap();
    match kind {
        74 => {
            let owner = if name(a).as_str() == "dev.lab" { "dev" } else { "default" };
            let mut zone = Zone::new(name(a), ProjectName::new(owner).unwrap());
            let (key, value) = *pick(&[("peers.ns.address", "192.0.2.1"), ("peers.ns.key", "x"), ("user.a", "b")], b);
            zone.config = device(&[(key, value)]);
            ZoneCommand::Put { zone: Box::new(zone), expect }
        }
        75 => ZoneCommand::Remove(name(a)),
        76 => {
            let entry = |by: u8| {
                let (kind, value) = *pick(&[("A", "192.0.2.9"), ("CNAME", "www"), ("TXT", "x"), ("A", "x")], by);
                Entry { kind: kind.into(), ttl: u32::from(by), value: value.into() }
            };
            let description = String::new();
            let config = BTreeMap::new();
            let generation = Generation(9);
            let entries = [entry(c), entry(c / 4)].into_iter().take(1 + usize::from(b % 4 == 3)).collect();
            let record = Box::new(zone::Record { name: record, description, config, entries, generation });
            // Mostly of a zone that is there.
            let prefers_existing = e % 4 != 0;
            let held = if prefers_existing { state.zones.keys().next().cloned() } else { None };
            ZoneCommand::PutRecord { zone: held.unwrap_or_else(|| name(a)), record, expect }
        }
        _ => {
            let first = |zone: &Zone| Some((zone.name.clone(), zone.records.keys().next()?.clone()));
            let prefers_existing = e % 4 != 0;
            let held = if prefers_existing { state.zones.values().find_map(first) } else { None };
            let (zone, name) = held.unwrap_or_else(|| (name(a), record));
            ZoneCommand::RemoveRecord { zone, name }
        }
    }
}
