//! Subnets that are routed to interfaces on a bridge.

use basalt_model::instance::Devices;
use basalt_model::level::LEVEL_9;
use basalt_model::testing::map;

use super::span::world;
use super::{create, instance, nic, profile, secret, shared};

fn routes(subnets: &str) -> Devices {
    nic(&[("ipv4.routes", subnets)])
}

#[test]
fn a_route_takes_nothing_from_others() {
    let mut world = world();
    world.ok(create(secret(routes("203.0.113.8/29"))));
    for taken in ["203.0.113.9/32", "203.0.113.0/24", "203.0.113.1/32,203.0.113.0/30"] {
        world.taken(create(instance("a", routes(taken))));
    }
    for unfit in ["10.9.0.7/32", "0.0.0.0/0"] {
        world.unfit(create(instance("a", routes(unfit))));
    }
    let many: Vec<String> = (0..257).map(|n| format!("2001:db8::{n}/128")).collect();
    let why = world.refused(create(instance("a", nic(&[("ipv6.routes", &many.join(","))])))).to_string();
    assert!(why.contains("at most 256"), "{why}");
    world.ok(world.update("secret", routes("203.0.113.8/29,203.0.113.1/32")));
    for name in ["a", "b"] {
        world.ok(create(instance(name, Devices::new())));
    }
    world.taken(profile(routes("203.0.113.2/32")));
    world.0.feature_level = LEVEL_9;
    world.unfit(world.update("a", routes("203.0.113.2/32")));
}

#[test]
fn a_tenant_routes_only_the_subnets_of_its_project() {
    for (open, is_allowed) in
        [("", false), ("other:203.0.113.0/24", false), ("lab:203.0.113.8/30", false), ("lab:203.0.113.0/24", true)]
    {
        let mut world = world();
        let config = &mut world.0.projects.get_mut(&shared()).unwrap().config;
        config.extend(map(&[("restricted", "true"), ("restricted.networks.subnets", open)]));
        let created = world.0.apply(&create(secret(routes("203.0.113.8/29"))));
        assert_eq!(created.is_ok(), is_allowed, "{open}: {created:?}");
    }
}
