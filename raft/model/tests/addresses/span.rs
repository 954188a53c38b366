//! Addresses on a bridge that spans the cluster.

use basalt_model::command::{Allocation, NetworkCommand, ProjectCommand};
use basalt_model::level::LEVEL_10;
use basalt_model::testing::{self, map};
use basalt_model::{Command, NetworkKey, ProjectName, Rejected};

use super::{World, create, instance, lab, nic, profile};

/// Makes `lab` span the cluster, with these further keys. `leased` has names of instances with their addresses.
fn span(keys: &[(&str, &str)], leased: &[(&str, &str)]) -> Command {
    let name = NetworkKey::in_default(lab());
    let mut config = map(&[("ipv4.address", "10.9.0.1/24"), ("bridge.scope", "cluster")]);
    config.extend(map(keys));
    let lease = |(of, ip): &(&str, &str)| Allocation {
        instance: testing::instance(of).id,
        device: "eth0".into(),
        network: name.clone(),
        ipv4: ip.parse().ok(),
        ipv6: None,
    };
    let leased = leased.iter().map(lease).collect();
    Command::Network(NetworkCommand::SpanCluster {
        name,
        expected_generation: None,
        description: String::new(),
        config,
        leased_addresses: leased,
    })
}

pub(super) fn world() -> World {
    let mut world = World::new();
    world.0.feature_level = LEVEL_10;
    world.0.members.get_mut(&super::OWNER).unwrap().announced.feature_level = LEVEL_10;
    world
}

fn address(world: &World, name: &str) -> String {
    let held = world.0.nic_addresses.get(&(testing::instance(name).id, "eth0".to_owned()));
    held.and_then(|held| held.ipv4).map(|ip| ip.to_string()).unwrap_or_default()
}

#[test]
fn an_interface_has_its_address_from_its_creation() {
    let mut world = world();
    world.ok(span(&[("ipv4.dhcp.ranges", "10.9.0.2-10.9.0.4")], &[]));
    world.ok(create(instance("fixed", nic(&[("ipv4.address", "10.9.0.3")]))));
    world.ok(create(instance("a", nic(&[("security.ipv4_filtering", "true")]))));
    world.ok(create(instance("b", [].into())));
    world.ok(profile(nic(&[])));
    assert_eq!(["fixed", "a", "b"].map(|name| address(&world, name)), ["10.9.0.3", "10.9.0.2", "10.9.0.4"]);
    let why = world.refused(create(instance("c", nic(&[])))).to_string();
    assert!(why.contains("enlarge its ipv4.dhcp.ranges"), "{why}");
    let why = world.refused(create(instance("c", nic(&[("ipv4.address", "10.9.0.4")])))).to_string();
    assert!(why.contains("taken by device eth0 of instance b"), "{why}");

    let many = (0..33).map(|n| (format!("eth{n}"), nic(&[])["eth0"].clone())).collect();
    assert!(world.refused(create(instance("c", many))).to_string().contains("at most 32 interfaces"));

    // The filter of `a` needs the address.
    let why = world.refused(span(&[("bridge.scope", "member")], &[])).to_string();
    assert!(why.contains("instance a is filtered"), "{why}");
    world.ok(world.update("a", nic(&[])));
    assert_eq!(address(&world, "a"), "10.9.0.2");
    world.ok(span(&[("ipv4.address", "10.8.0.1/24")], &[]));
    assert!(["fixed", "a", "b"].iter().all(|name| address(&world, name).starts_with("10.8.0.")));
    world.ok(span(&[("bridge.scope", "member")], &[]));
    assert!(world.0.nic_addresses.is_empty());
}

#[test]
fn a_conversion_keeps_the_addresses_that_are_unique() {
    let mut world = world();
    for name in ["a", "b", "c", "d"] {
        world.ok(create(instance(name, nic(&[]))));
    }
    world.ok(create(instance("fixed", nic(&[("ipv4.address", "10.9.0.7")]))));
    let second_path = world.refused(span(&[("bridge.external_interfaces", "eth1")], &[]));
    assert!(matches!(&second_path, Rejected::Invalid { field, .. } if field == "bridge.scope"), "{second_path:?}");
    world.ok(span(&[], &[("a", "10.9.0.2"), ("b", "10.9.0.50"), ("c", "10.9.0.50"), ("d", "10.9.0.7")]));
    assert_eq!(["a", "fixed"].map(|name| address(&world, name)), ["10.9.0.2", "10.9.0.7"]);
    let mut others = ["b", "c", "d"].map(|name| address(&world, name));
    others.sort();
    assert_eq!(others, ["10.9.0.3", "10.9.0.4", "10.9.0.50"]);
}

#[test]
fn the_usual_filter_of_restricted_projects_covers_assigned_addresses() {
    let mut world = world();
    let mut project = testing::project("walled");
    project.config =
        map(&[("features.profiles", "false"), ("restricted", "true"), ("restricted.devices.nic.filtering", "mac")]);
    world.ok(Command::Project(ProjectCommand::Add(project)));
    let project = ProjectName::new("walled").unwrap();
    let guest = instance("a", nic(&[]));
    let filters = |world: &World| {
        let devices = world.0.parsed_devices(&project, &guest.spec);
        devices
            .iter()
            .find_map(|(_, device)| device.nic().map(|nic| (nic.filter.filters_ipv4, nic.filter.filters_ipv6)))
    };
    assert_eq!(filters(&world), Some((false, false)));
    world.ok(span(&[], &[]));
    assert_eq!(filters(&world), Some((true, true)));
}

#[test]
fn an_interface_can_go_without_an_address() {
    let mut world = world();
    let none = || nic(&[("ipv4.address", "none")]);
    world.ok(create(instance("a", none())));
    world.ok(span(&[], &[("a", "10.9.0.7")]));
    assert_eq!(address(&world, "a"), "");
    world.ok(world.update("a", nic(&[])));
    assert_eq!(address(&world, "a"), "10.9.0.2");
    world.ok(world.update("a", none()));
    assert_eq!(address(&world, "a"), "");
    world.ok(span(&[("bridge.scope", "member")], &[]));
}

#[test]
fn the_ipv6_address_that_follows_from_a_hardware_address_is_taken() {
    let both = [("hwaddr", "00:16:3e:0a:0b:0c"), ("ipv6.address", "fd42:9::216:3eff:fe0a:b0c")];
    for (first, second) in [(both[0], both[1]), (both[1], both[0])] {
        let mut world = world();
        world.ok(create(super::secret(nic(&[first]))));
        world.taken(create(instance("a", nic(&[second]))));
        world.ok(world.update("secret", nic(&both)));
    }
}

#[test]
fn a_renamed_device_keeps_its_fixed_address() {
    let mut world = world();
    world.ok(span(&[], &[]));
    let fixed = nic(&[("ipv4.address", "10.9.0.60")]);
    world.ok(create(instance("a", [("lan".to_owned(), fixed["eth0"].clone())].into())));
    world.ok(world.update("a", fixed));
    assert_eq!(address(&world, "a"), "10.9.0.60");
}
