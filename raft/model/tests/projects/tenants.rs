//! Networks of tenants: addresses on uplinks, subnets in common, and what is imposed on logical ports.

use basalt_model::level::LEVEL_10;
use basalt_model::network::balance::Forward;
use basalt_model::quota;

use super::*;

const OWN: (&str, &str) = ("features.networks", "true");

fn world() -> World {
    let mut world = World::new();
    world.0.feature_level = LEVEL_10;
    let member = world.0.members.get_mut(&NodeId(1)).unwrap();
    member.announced.feature_level = LEVEL_10;
    let uplink = world.0.networks.get_mut(&key("up0")).unwrap();
    uplink.config.extend(map(&[("ipv4.routes", "198.51.100.0/24"), ("ipv6.gateway", "2001:db8::1/64")]));
    world
}

fn behind<'a>(address: &'a str, nat: &'a str) -> [(&'a str, &'a str); 3] {
    [("network", "up0"), ("ipv4.address", address), ("ipv4.nat", nat)]
}

fn translated(id: &str, address: &str) -> Command {
    add(id, NetworkKind::Ovn, &behind(address, "true"))
}

fn change(id: &str, address: &str, nat: &str) -> Command {
    let config = map(&behind(address, nat));
    Command::Network(NetworkCommand::Update {
        name: key(id),
        expected_generation: None,
        description: String::new(),
        config,
    })
}

fn forward(listen: &str) -> Command {
    let listen = listen.parse().unwrap();
    let description = String::new();
    let generation = Generation(1);
    let forward = Forward { listen_address: listen, description, config: map(&[]), ports: Vec::new(), generation };
    Command::Network(NetworkCommand::PutForward {
        network: key("own/lan"),
        forward: forward.into(),
        expect: Expect::Absent,
    })
}

fn used(world: &World, of: &str, word: &str) -> u64 {
    let shares = quota::limits_and_use(&world.0, world.0.projects.get(&project(of)).unwrap());
    shares.into_iter().find(|(resource, _)| resource.api_name() == word).unwrap().1.used
}

#[test]
fn addresses_on_an_uplink_are_counted() {
    let mut world = world();
    let v4 = "limits.networks.uplink_ips.ipv4.up0";
    let v6 = "limits.networks.uplink_ips.ipv6.up0";
    world.ok(update_project("own", &[OWN, (v4, "6"), (v6, "2")]));
    world.ok(translated("other/lan", "10.2.0.1/24"));
    world.ok(translated("own/lan", "10.1.0.1/24"));
    world.ok(forward("198.51.100.1"));
    world.instance("own", "c1", &[("network", "lan"), ("ipv4.routes.external", "198.51.100.8/30")]);
    world.settle();
    assert_eq!([v4, v6].map(|key| used(&world, "own", &key["limits.".len()..])), [6, 1]);
    let direct = create(InstanceId(Uuid::from_u128(1)), "own", "c2", &[("nictype", "macvlan"), ("parent", "eth1")]);
    for command in [forward("198.51.100.2"), translated("own/second", "10.3.0.1/24"), direct] {
        let why = world.refused(command);
        assert!(why.starts_with(v4) && why.contains("limited to 6, and would use 7"), "{why}");
    }
    assert!(world.refused(update_project("own", &[OWN, (v6, "0")])).starts_with(v6));
    world.logical("own/inside", 4);

    world.ok(add("br0", NetworkKind::Bridge, &[("ipv4.address", "203.0.113.1/24")]));
    world.ok(update_project("plain", &[("limits.networks.uplink_ips.ipv4.br0", "1")]));
    world.instance("plain", "c1", &[("network", "br0")]);
    let second = create(InstanceId(Uuid::from_u128(2)), "plain", "c2", &[("nictype", "bridged"), ("parent", "br0")]);
    assert!(world.refused(second).contains("limited to 1, and would use 2"));
}

#[test]
fn projects_may_have_the_same_subnet_behind_nat() {
    let mut world = world();
    let same = "10.1.0.1/24";
    world.ok(translated("own/lan", same));
    let mut older = World(ClusterState { feature_level: 2, ..world.0.clone() });
    assert!(older.refused(translated("other/lan", same)).contains("overlaps"));
    for command in [
        translated("own/second", same),
        add("other/lan", NetworkKind::Ovn, &behind(same, "false")),
        add("br0", NetworkKind::Bridge, &[("ipv4.address", same), ("ipv4.nat", "true")]),
    ] {
        assert!(world.refused(command).contains("overlaps"));
    }
    world.ok(translated("other/lan", same));
    assert!(world.refused(change("own/lan", same, "false")).contains("overlaps"));
    for of in ["own", "other"] {
        world.instance(of, "c1", &[("network", "lan"), ("ipv4.address", "10.1.0.5")]);
    }
    world.logical("isolated", 1);
}

#[test]
fn no_router_reaches_a_subnet_twice() {
    let mut world = world();
    let same = "10.1.0.1/24";
    for (id, address) in [("own/lan", same), ("other/lan", same), ("hub", "10.9.0.1/24")] {
        world.ok(translated(id, address));
    }
    let peer = |network: &str, target: &str| {
        let mut command = put_peer(network, target);
        let Command::Network(NetworkCommand::PutPeer { peer, .. }) = &mut command else { unreachable!() };
        peer.name = PeerName::new(format!("to-{}", target.replace('/', "-"))).unwrap();
        command
    };
    let refused = |world: &mut World, command| assert!(world.refused(command).contains("a peering cannot connect"));
    world.ok(peer("own/lan", "other/lan"));
    refused(&mut world, peer("other/lan", "own/lan"));
    world.ok(peer("own/lan", "hub"));
    world.ok(peer("hub", "own/lan"));
    for (first, second) in [("hub", "other/lan"), ("other/lan", "hub")] {
        let mut world = World(world.0.clone());
        world.ok(peer(first, second));
        refused(&mut world, peer(second, first));
        world.ok(change("other/lan", "10.2.0.1/24", "true"));
        world.ok(peer(second, first));
        refused(&mut world, change("other/lan", same, "true"));
        refused(&mut world, change("hub", same, "true"));
    }
}

#[test]
fn ceilings_and_filters_reach_the_ports_of_devices_outside_profiles() {
    let mut world = world();
    world.logical("own/lan", 1);
    world.instance("own", "c1", &[("network", "lan"), ("security.mac_filtering", "false"), ("limits.max", "1Gbit")]);
    let imposed = [("restricted.devices.nic.limit", "1Mbit"), ("restricted.devices.nic.filtering", "required")];
    world.ok(update_project("own", &[OWN, ("restricted", "true"), imposed[0], imposed[1]]));
    let ports = port::all_logical_ports(&world.0);
    assert_eq!((ports[0].rate_limits.egress, ports[0].filter.filters_mac), (Some(1_000_000), Some(true)));
}
