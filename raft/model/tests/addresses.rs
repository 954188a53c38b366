//! Fixed addresses of interfaces: they fit their network, no two interfaces on it have the same, and one that does not
//! fit any more blocks nothing.

#![allow(clippy::unwrap_used, reason = "helpers of tests: a failure here is a failure of the test")]

mod routes;
mod span;

use std::collections::BTreeMap;

use basalt_model::command::{
    ClusterCommand, InstanceCommand, NetworkCommand, PoolCommand, ProfileCommand, ProjectCommand, SnapshotCommand,
};
use basalt_model::decision::warning;
use basalt_model::instance::{Devices, Instance, MovePlan, Phase, Report, StopMode};
use basalt_model::level::LEVEL_9;
use basalt_model::network::{Network, NetworkKind};
use basalt_model::profile::Profile;
use basalt_model::target::PlacementTarget;
use basalt_model::testing::{self, map};
use basalt_model::{
    ClusterState, Command, Epoch, Generation, InstanceId, NetworkKey, NetworkName, NodeId, ProfileName, ProjectName,
    Rejected, SnapshotId, SnapshotName, Timestamp, invariant,
};
use uuid::Uuid;

const OWNER: NodeId = NodeId(1);

fn lab() -> NetworkName {
    NetworkName::new("lab").unwrap()
}

fn nic(fixed: &[(&str, &str)]) -> Devices {
    let mut properties = map(&[("type", "nic"), ("network", "lab")]);
    properties.extend(map(fixed));
    [("eth0".to_owned(), properties)].into()
}

fn shared() -> ProjectName {
    ProjectName::new("blue").unwrap()
}

/// A member, a bridge `lab` with 10.9.0.1/24, and a project `blue` that uses the networks and profiles of `default`.
struct World(ClusterState);

impl World {
    fn new() -> Self {
        let mut world = World(ClusterState::default());
        world.ok(Command::Cluster(ClusterCommand::Init(Box::new(testing::init()))));
        world.ok(Command::Pool(PoolCommand::Add(testing::pool("p"))));
        world.ok(testing::set_default_profile(testing::root_disk("p")));
        let mut blue = testing::project("blue");
        blue.config = map(&[("features.profiles", "false")]);
        world.ok(Command::Project(ProjectCommand::Add(blue)));
        world.ok(Command::Network(NetworkCommand::Add(Network {
            config: map(&[("ipv4.address", "10.9.0.1/24"), ("ipv6.address", "fd42:9::1/64")]),
            ..Network::new(lab(), NetworkKind::Bridge)
        })));
        world
    }

    fn ok(&mut self, command: Command) {
        self.0.apply(&command).unwrap_or_else(|e| panic!("{command:?}: {e}"));
        assert_eq!(invariant::check(&self.0), Vec::<String>::new(), "{command:?}");
    }

    fn refused(&mut self, command: Command) -> Rejected {
        let before = self.0.clone();
        let why = self.0.apply(&command).expect_err(&format!("{command:?}"));
        assert_eq!(self.0, before, "{command:?}");
        why
    }

    /// The refusal is a conflict, and does not say who has the address.
    fn taken(&mut self, command: Command) {
        let why = self.refused(command);
        assert!(matches!(why, Rejected::Taken(_)), "{why:?}");
        let why = why.to_string();
        assert!(why.contains("eth0") && !why.contains("secret") && !why.contains("blue"), "{why}");
    }

    fn unfit(&mut self, command: Command) {
        let why = self.refused(command);
        assert!(matches!(&why, Rejected::Invalid { field, .. } if field.starts_with("devices.eth0.ipv")), "{why:?}");
    }

    /// Creates a stopped instance that exists on its member.
    fn make(&mut self, instance: Instance) {
        let id = instance.id;
        self.ok(create(instance));
        self.ok(Command::Instance(InstanceCommand::Place { id, node: OWNER, epoch: Epoch(1) }));
        let report = Report {
            epoch: Epoch(1),
            generation: Generation(1),
            phase: Phase::Stopped,
            is_root_created: true,
            request_number: 0,
            reason: None,
            at: Timestamp(2),
        };
        self.ok(Command::Instance(InstanceCommand::Report { id, report }));
    }

    fn warnings(&self) -> Vec<String> {
        warning::find_problems(&self.0, &[OWNER], Timestamp(5)).into_values().collect()
    }

    fn update(&self, name: &str, devices: Devices) -> Command {
        let mut spec = self.0.instances.get(&testing::instance(name).id).unwrap().spec.clone();
        spec.devices = devices;
        Command::Instance(InstanceCommand::UpdateSpec {
            id: testing::instance(name).id,
            expected_generation: None,
            spec: Box::new(spec),
        })
    }
}

fn instance(name: &str, devices: Devices) -> Instance {
    let mut instance = testing::instance(name);
    instance.spec.devices = devices;
    instance
}

/// An instance of the other project, whose name must not get out of it.
fn secret(devices: Devices) -> Instance {
    Instance { project: shared(), ..instance("secret", devices) }
}

fn create(instance: Instance) -> Command {
    Command::Instance(InstanceCommand::Create(Box::new(instance)))
}

fn profile(devices: Devices) -> Command {
    let mut all = testing::root_disk("p");
    all.extend(devices);
    testing::set_default_profile(all)
}

const FIXED: [&[(&str, &str)]; 3] =
    [&[("ipv4.address", "10.9.0.5")], &[("ipv6.address", "fd42:9::5")], &[("hwaddr", "00:16:3e:00:00:05")]];

#[test]
fn no_two_interfaces_of_a_network_have_the_same_address() {
    for fixed in FIXED {
        let mut world = World::new();
        world.make(secret(nic(fixed)));
        world.taken(create(instance("a", nic(fixed))));
        world.make(instance("a", nic(&[])));
        let update = world.update("a", nic(fixed));
        world.taken(update);
        // It is free again once the other is gone, and then the other cannot have it back.
        let id = secret(Devices::new()).id;
        let mut other = world.0.instances.get(&id).unwrap().spec.clone();
        other.devices = nic(&[]);
        world.ok(Command::Instance(InstanceCommand::UpdateSpec {
            id,
            expected_generation: None,
            spec: Box::new(other.clone()),
        }));
        let update = world.update("a", nic(fixed));
        world.ok(update);
        other.devices = nic(fixed);
        let why = world.refused(Command::Instance(InstanceCommand::UpdateSpec {
            id,
            expected_generation: None,
            spec: Box::new(other),
        }));
        assert!(matches!(why, Rejected::Taken(_)), "{why:?}");
    }
}

#[test]
fn one_instance_cannot_have_an_address_twice() {
    for fixed in FIXED {
        let mut devices = nic(fixed);
        devices.insert("eth1".into(), devices["eth0"].clone());
        let why = World::new().refused(create(instance("a", devices.clone())));
        assert!(matches!(why, Rejected::Taken(_)), "{why:?}");
        // Nor a new interface the address of a present one.
        let mut world = World::new();
        world.make(instance("a", [("eth1".to_owned(), devices["eth1"].clone())].into()));
        let update = world.update("a", devices);
        world.taken(update);
    }
}

#[test]
fn generated_hardware_addresses_count_too() {
    let mut world = World::new();
    let mut first = secret(nic(&[]));
    first.spec.config = map(&[("volatile.eth0.hwaddr", "00:16:3e:00:00:05")]);
    world.make(first);
    world.taken(create(instance("a", nic(FIXED[2]))));
    // The same bridge, named as a bridge of the host.
    let bridged = map(&[("type", "nic"), ("nictype", "bridged"), ("parent", "lab"), ("hwaddr", "00:16:3e:00:00:05")]);
    world.taken(create(instance("a", [("eth0".to_owned(), bridged)].into())));
    // Another network.
    world.ok(Command::Network(NetworkCommand::Add(Network::new(
        NetworkName::new("other").unwrap(),
        NetworkKind::Bridge,
    ))));
    let mut elsewhere = nic(FIXED[2]);
    elsewhere.get_mut("eth0").unwrap().insert("network".into(), "other".into());
    world.ok(create(instance("a", elsewhere)));
}

#[test]
fn a_managed_bridge_is_in_use_also_if_named_as_one_of_the_host() {
    let mut world = World::new();
    let bridged = map(&[("type", "nic"), ("nictype", "bridged"), ("parent", "lab")]);
    world.make(instance("a", [("eth0".to_owned(), bridged)].into()));
    let key = NetworkKey::in_default(lab());
    assert_eq!(world.0.network_user_urls(&key), ["/1.0/instances/a"]);
    let remove = || Command::Network(NetworkCommand::Remove(key.clone()));
    assert_eq!(world.refused(remove()), Rejected::Busy("network lab is used by /1.0/instances/a".into()));
    let update = world.update("a", Devices::new());
    world.ok(update);
    world.ok(remove());
}

#[test]
fn a_profile_gives_an_address_to_one_instance_only() {
    for fixed in FIXED {
        let mut world = World::new();
        world.make(secret(Devices::new()));
        world.ok(profile(nic(fixed)));
        world.taken(create(instance("a", Devices::new())));
        world.taken(create(instance("a", nic(fixed))));
        world.ok(create(instance("a", nic(&[]))));
        world.ok(profile(nic(&[])));
        let update = world.update("a", Devices::new());
        world.ok(update);
        world.taken(profile(nic(fixed)));
    }
}

#[test]
fn a_restore_or_a_move_does_not_take_an_address_back() {
    let mut world = World::new();
    world.make(instance("a", nic(FIXED[0])));
    let id = testing::instance("a").id;
    let snapshot = SnapshotId(Uuid::from_u128(9));
    let name = SnapshotName::new("s0").unwrap();
    let at = Timestamp(3);
    world.ok(Command::Snapshot(SnapshotCommand::Create {
        instance: id,
        id: snapshot,
        name,
        at,
        expires_at: Timestamp::NEVER,
    }));
    world.ok(Command::Snapshot(SnapshotCommand::Taken { instance: id, id: snapshot, epoch: Epoch(1), size: 1 }));
    let before = world.0.instances.get(&id).unwrap().spec.clone();
    let update = world.update("a", nic(&[]));
    world.ok(update);
    world.make(secret(nic(FIXED[0])));
    let stop = StopMode::default();
    world.taken(Command::Instance(InstanceCommand::Restore {
        id,
        snapshot,
        spec: Box::new(before.clone()),
        stop_mode: stop,
    }));
    let plan = MovePlan {
        placement_target: PlacementTarget::Any,
        project: shared(),
        name: testing::instance("a").name,
        spec: before,
    };
    world.taken(Command::Instance(InstanceCommand::Move {
        id,
        to: Some(OWNER),
        plan: Box::new(plan),
        expected_generation: None,
    }));
}

#[test]
fn an_address_that_does_not_fit_is_refused_where_it_is_set() {
    let mut world = World::new();
    world.make(instance("a", nic(&[])));
    for unfit in [("ipv4.address", "10.8.0.5"), ("ipv4.address", "10.9.0.1"), ("ipv6.address", "fd42:8::5")] {
        world.unfit(create(instance("b", nic(&[unfit]))));
        let update = world.update("a", nic(&[unfit]));
        world.unfit(update);
        world.unfit(profile(nic(&[unfit])));
        let mut fresh: Profile = testing::profile("fresh");
        fresh.devices = nic(&[unfit]);
        world.unfit(Command::Profile(ProfileCommand::Add(fresh)));
    }
}

fn subnet(address: &str) -> Command {
    let config = map(&[("ipv4.address", address)]);
    let name = NetworkKey::in_default(lab());
    Command::Network(NetworkCommand::Update { name, expected_generation: None, description: String::new(), config })
}

#[test]
fn a_new_subnet_strands_an_address_with_a_warning_only() {
    let mut world = World::new();
    world.make(instance("a", nic(FIXED[0])));
    assert_eq!(world.warnings(), Vec::<String>::new());
    world.ok(subnet("10.8.0.1/24"));
    let warnings = world.warnings();
    assert!(warnings.len() == 1 && warnings[0].contains("devices.eth0.ipv4.address: 10.9.0.5"), "{warnings:?}");
    // The instance can still be changed, and others can have the address that it wants.
    let mut spec = world.0.instances.get(&testing::instance("a").id).unwrap().spec.clone();
    spec.config = map(&[("user.a", "1")]);
    let id = testing::instance("a").id;
    world.ok(Command::Instance(InstanceCommand::UpdateSpec { id, expected_generation: None, spec: Box::new(spec) }));
    world.unfit(create(instance("b", nic(&[("ipv4.address", "10.9.0.6")]))));
    world.ok(subnet("10.9.0.1/16"));
    assert_eq!(world.warnings(), Vec::<String>::new());
}

/// Earlier releases accepted duplicates, and addresses that do not fit.
#[test]
fn what_an_earlier_release_stored_can_be_edited() {
    let mut world = World::new();
    world.0.feature_level = 2;
    for name in ["a", "b"] {
        world.make(instance(name, nic(&[("ipv4.address", "10.9.0.5"), ("ipv6.address", "fd42:8::5")])));
    }
    world.0.feature_level = LEVEL_9;
    let state = ClusterState::decode(&rmp_serde::to_vec_named(&world.0).unwrap()).unwrap();
    world.0 = state;
    let mut devices = nic(&[("ipv4.address", "10.9.0.5"), ("ipv6.address", "fd42:8::5"), ("mtu", "1400")]);
    let update = world.update("a", devices.clone());
    world.ok(update);
    world.ok(profile(BTreeMap::from([("eth1".to_owned(), nic(&[])["eth0"].clone())])));
    devices.get_mut("eth0").unwrap().insert("ipv4.address".into(), "10.9.0.6".into());
    let update = world.update("a", devices.clone());
    world.ok(update);
    devices.get_mut("eth0").unwrap().insert("ipv4.address".into(), "10.9.0.5".into());
    let update = world.update("a", devices);
    world.taken(update);
}

#[test]
fn what_a_profile_of_an_earlier_release_has_can_be_edited() {
    let mut world = World::new();
    let directory = map(&[("type", "disk"), ("source", "/srv"), ("path", "/mnt")]);
    let mut devices = nic(&[("ipv4.address", "10.8.0.5")]);
    devices.extend([("a".to_owned(), directory.clone()), ("b".to_owned(), directory)]);
    world.0.feature_level = 2;
    world.ok(profile(devices.clone()));
    world.0.feature_level = LEVEL_9;
    for name in ["a", "eth0"] {
        devices.get_mut(name).unwrap().insert("user.a".into(), "1".into());
    }
    world.ok(profile(devices.clone()));
    devices.get_mut("eth0").unwrap().insert("ipv6.address".into(), "fd42:9::5".into());
    world.ok(profile(devices.clone()));
    let mut third = devices.clone();
    third.insert("c".into(), devices["a"].clone());
    assert!(world.refused(profile(third)).to_string().contains("devices.c.path"));
    devices.get_mut("eth0").unwrap().insert("ipv4.address".into(), "10.8.0.6".into());
    world.unfit(profile(devices));
}

#[test]
fn routers_of_logical_networks_keep_their_addresses() {
    let mut world = World::new();
    let config = map(&[
        ("ipv4.address", "10.9.0.1/24"),
        ("ipv4.dhcp.ranges", "10.9.0.10-10.9.0.99"),
        ("ipv4.ovn.ranges", "10.9.0.200-10.9.0.209"),
    ]);
    let name = NetworkKey::in_default(lab());
    world.ok(Command::Network(NetworkCommand::Update {
        name,
        expected_generation: None,
        description: String::new(),
        config,
    }));
    world.unfit(create(instance("a", nic(&[("ipv4.address", "10.9.0.205")]))));
    world.ok(create(instance("a", nic(&[("ipv4.address", "10.9.0.210")]))));
}

fn routed(address: &str) -> Devices {
    let properties = map(&[("type", "nic"), ("nictype", "routed"), ("ipv4.address", address)]);
    [("eth0".to_owned(), properties)].into()
}

#[test]
fn an_address_is_routed_to_one_interface_only() {
    let mut world = World::new();
    world.make(secret(routed("192.0.2.5")));
    world.taken(create(instance("a", routed("192.0.2.5"))));
    world.make(instance("a", routed("192.0.2.6")));
    for (address, is_free) in [("192.0.2.5", false), ("192.0.2.7", true)] {
        let update = world.update("a", routed(address));
        if is_free { world.ok(update) } else { world.taken(update) }
    }
    let mut twice = routed("192.0.2.8");
    twice.insert("eth1".into(), twice["eth0"].clone());
    let why = world.refused(create(instance("b", twice)));
    assert!(matches!(why, Rejected::Taken(_)), "{why:?}");
    // The bridge `lab` has that subnet.
    world.unfit(create(instance("b", routed("10.9.0.5"))));
    // The only member.
    world.unfit(create(instance("b", routed("127.0.0.1"))));
    // With l2, the member does not answer for the address: it may be another one elsewhere.
    let shared = |mode: &str| {
        let mut devices = routed("192.0.2.7");
        devices.get_mut("eth0").unwrap().extend(map(&[("nictype", "ipvlan"), ("parent", "eth0"), ("mode", mode)]));
        create(instance("b", devices))
    };
    world.taken(shared("l3s"));
    world.ok(shared("l2"));
}

#[test]
fn a_profile_has_one_disk_at_a_path() {
    let mut world = World::new();
    let twice = BTreeMap::from([("other".to_owned(), testing::root_disk("p")["root"].clone())]);
    let why = world.refused(profile(twice.clone()));
    assert!(why.to_string().contains("devices.other.path: is also the path of device root"), "{why}");
    let mut fresh = testing::profile("fresh");
    fresh.devices = testing::root_disk("p");
    fresh.devices.extend(twice);
    assert!(world.refused(Command::Profile(ProfileCommand::Add(fresh))).to_string().contains("path"));
    assert!(world.0.profile_of(&ProjectName::default_project(), &ProfileName::default_profile()).is_some());
}

#[test]
fn instance_ids_do_not_matter() {
    // The index is ordered by address and id: the smallest and the largest id are found too.
    for id in [Uuid::nil(), Uuid::max()] {
        let mut world = World::new();
        world.ok(create(Instance { id: InstanceId(id), ..secret(nic(FIXED[2])) }));
        world.taken(create(instance("a", nic(FIXED[2]))));
    }
}

#[test]
fn routes_to_a_bridge_take_nothing_from_others() {
    let mut world = World::new();
    let config = map(&[
        ("ipv4.address", "10.9.0.1/24"),
        ("ipv4.routes", "10.20.0.0/16"),
        ("bridge.external_interfaces", "eth1, lab5/eth2/5"),
    ]);
    let name = NetworkKey::in_default(lab());
    world.ok(Command::Network(NetworkCommand::Update {
        name,
        expected_generation: None,
        description: String::new(),
        config,
    }));
    let other = |pairs: &[(&str, &str)]| {
        let network = Network::new(NetworkName::new("other").unwrap(), NetworkKind::Bridge);
        Command::Network(NetworkCommand::Add(Network { config: map(pairs), ..network }))
    };
    let why = world.refused(other(&[("ipv4.address", "10.20.5.1/24")])).to_string();
    assert!(why.contains("10.20.5.0/24 overlaps a subnet that is routed to network lab"), "{why}");
    let why = world.refused(other(&[("ipv4.address", "10.30.0.1/24"), ("ipv4.routes", "10.9.0.0/16")])).to_string();
    assert!(why.contains("10.9.0.0/16 overlaps a subnet of network lab"), "{why}");
    world.ok(other(&[("ipv4.address", "10.30.0.1/24"), ("ipv4.routes", "10.31.0.0/16")]));
}

/// The tunnel's interface has both names in its own.
#[test]
fn a_bridge_with_a_tunnel_keeps_a_short_name() {
    let mut world = World::new();
    let name = NetworkKey::in_default(lab());
    let description = String::new();
    let config = map(&[("ipv4.address", "10.9.0.1/24"), ("tunnel.office.protocol", "vxlan")]);
    world.ok(Command::Network(NetworkCommand::Update {
        name: name.clone(),
        expected_generation: None,
        description,
        config,
    }));
    let rename =
        |to: &str| Command::Network(NetworkCommand::Rename { name: name.clone(), to: NetworkName::new(to).unwrap() });
    let why = world.refused(rename("laboratory")).to_string();
    assert!(why.starts_with("tunnel.office.protocol: ") && why.contains("laboratory-office"), "{why}");
    world.ok(rename("room"));
}

/// A host would refuse to build the bridge, and no instance on it would start.
#[test]
fn a_bridge_that_cannot_be_built_is_refused() {
    let mut world = World::new();
    let update = |config: &[(&str, &str)]| {
        let name = NetworkKey::in_default(lab());
        let description = String::new();
        Command::Network(NetworkCommand::Update { name, expected_generation: None, description, config: map(config) })
    };
    let subnet = ("ipv4.address", "10.9.0.1/24");
    let subnet6 = ("ipv6.address", "fd42:9::1/64");
    for (config, field) in [
        (&[subnet, ("ipv4.dhcp.ranges", "10.8.0.5-10.8.0.9")][..], "ipv4.dhcp.ranges"),
        (&[subnet, ("ipv4.dhcp.gateway", "10.8.0.5")], "ipv4.dhcp.gateway"),
        (&[subnet, ("ipv4.dhcp.gateway", "fd42:9::2")], "ipv4.dhcp.gateway"),
        (&[("ipv4.address", "10.0.0.1/7")], "ipv4.address"),
        (&[("ipv6.address", "fd42:9::1/80")], "ipv6.address"),
        (&[subnet6, ("bridge.mtu", "1000")], "bridge.mtu"),
        (&[subnet6, ("ipv6.dhcp.ranges", "fd42:8::5-fd42:8::9")], "ipv6.dhcp.ranges"),
        (&[subnet, ("ipv4.nat.address", "fd42:9::2")], "ipv4.nat.address"),
        (&[subnet, ("ipv4.dhcp.routes", "10.1.0.0/16")], "ipv4.dhcp.routes"),
        (&[subnet, ("ipv4.routes", "10.9.0.128/25")], "ipv4.routes"),
        (&[subnet, ("ipv4.routes", "10.8.0.0/16,127.0.0.0/24")], "ipv4.routes"),
        (&[subnet, ("bridge.external_interfaces", "eth1,lab5/eth1")], "bridge.external_interfaces"),
        (&[subnet, ("bridge.external_interfaces", "lab5/eth1/4095")], "bridge.external_interfaces"),
        (&[subnet, ("tunnel.a.protocol", "gre"), ("tunnel.a.id", "5")], "tunnel.a.id"),
    ] {
        let why = world.refused(update(config));
        assert!(matches!(&why, Rejected::Invalid { field: named, .. } if named == field), "{config:?}: {why:?}");
    }
    world.ok(update(&[("ipv6.address", "fd42:9::1/80"), ("ipv6.dhcp.stateful", "true")]));
    world.ok(update(&[subnet, ("ipv4.dhcp.ranges", "10.9.0.5-10.9.0.9")]));
    // A new subnet would leave the ranges behind.
    let why = world.refused(update(&[("ipv4.address", "10.8.0.1/24"), ("ipv4.dhcp.ranges", "10.9.0.5-10.9.0.9")]));
    assert!(why.to_string().contains("ipv4.dhcp.ranges"), "{why}");
    // What an earlier release accepted does not block other changes.
    let stored = [("ipv4.address", "10.8.0.1/24"), ("ipv4.dhcp.ranges", "10.9.0.5-10.9.0.9"), ("bridge.mtu", "1000")];
    world.0.feature_level = 2;
    world.ok(update(&stored));
    world.0.feature_level = LEVEL_9;
    world.ok(update(&[&stored[..], &[("ipv4.nat", "true")]].concat()));
}
