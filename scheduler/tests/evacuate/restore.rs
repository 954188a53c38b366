//! Restores that cross evacuations, failures and moves of users.

use basalt_model::command::InstanceCommand;
use basalt_model::evacuation::{Mode, Stage, Task};
use basalt_model::instance::{Instance, MovePlan};
use basalt_model::member::Health;
use basalt_model::{Command, NodeId, Timestamp, testing};

use crate::evacuate::world::{World, no};

#[test]
fn orders_that_cross_end_well() {
    let mut world = World::new();
    world.add("a", 1, true, no(), no());
    // Called off before anything has happened, in the middle, and once it has left.
    for steps in 0..8 {
        world.order(1, Task::Evacuate(Mode::PerInstance));
        for _ in 0..steps {
            world.plan();
            world.owners();
        }
        world.order(1, Task::Restore);
        world.work();
        assert_eq!((world.at("a"), &world.get("a").pending.evacuation), ((1, true), &None), "after {steps} steps");
    }
    // Driven from member to member, it comes back to where it belongs.
    for node in [1, 2] {
        world.order(node, Task::Evacuate(Mode::PerInstance));
        world.work();
    }
    assert_eq!(world.at("a"), (3, true));
    world.order(2, Task::Restore);
    world.work();
    assert_eq!(world.at("a"), (3, true));
    world.order(1, Task::Restore);
    world.work();
    assert_eq!((world.at("a"), &world.get("a").pending.evacuation), ((1, true), &None));
}

#[test]
fn what_still_runs_on_a_restored_member_stays_there() {
    let mut world = World::new();
    world.add("a", 1, true, no(), no());
    let owner = |world: &World| world.get("a").placement.owner().unwrap();
    let first = owner(&world);
    world.copy(1, "a");
    world.order(1, Task::Restore);
    world.work();
    assert_eq!((owner(&world), world.at("a").1, &world.get("a").pending.evacuation), (first, true, &None));
    // The same on a member where it is only a guest.
    world.order(1, Task::Evacuate(Mode::PerInstance));
    world.work();
    let second = owner(&world);
    world.copy(second.0.0, "a");
    world.order(second.0.0, Task::Restore);
    world.work();
    while world.get("a").pending.evacuation.as_ref().unwrap().is_in_progress() {
        world.plan();
    }
    assert_eq!((owner(&world), world.at("a").1, world.failed("a")), (second, true, None));
    world.order(1, Task::Restore);
    world.work();
    assert_eq!((world.at("a"), &world.get("a").pending.evacuation), ((1, true), &None));
}

#[test]
fn what_is_still_copied_from_a_restored_member_stays_there() {
    let mut world = World::new();
    world.add("a", 1, false, no(), no());
    let owner = world.get("a").placement.owner();
    world.order(1, Task::Evacuate(Mode::PerInstance));
    while world.get("a").placement.current_move().is_none() {
        world.plan();
    }
    world.order(1, Task::Restore);
    world.work();
    assert_eq!((world.get("a").placement.owner(), &world.get("a").pending.evacuation), (owner, &None));
}

#[test]
fn a_paused_guest_is_not_restarted_for_its_return() {
    let mut world = World::new();
    let id = world.add("paused", 1, true, no(), no());
    world.order(1, Task::Evacuate(Mode::PerInstance));
    world.work();
    world.pause(id);
    let owner = world.at("paused").0;
    world.order(1, Task::Restore);
    world.work();
    assert_eq!(world.at("paused").0, owner);
    assert!(world.failed("paused").unwrap().contains("it is paused"));
}

/// Their member goes offline at different moments of the move.
#[test]
fn a_restore_ends_without_what_is_on_an_offline_member() {
    for steps in 0..4 {
        let mut world = World::new();
        for (name, runs) in [("runs", true), ("rests", false)] {
            world.add(name, 1, runs, no(), no());
        }
        for node in [3, 1] {
            world.order(node, Task::Evacuate(Mode::PerInstance));
            world.work();
        }
        world.order(1, Task::Restore);
        for _ in 0..steps {
            world.plan();
        }
        world.set_health(2, Health::Offline { since: Timestamp(world.1) });
        world.work();
        for name in ["runs", "rests"] {
            assert_eq!(world.at(name).0, 2, "{name} after {steps} steps");
            assert_eq!(world.failed(name), Some("it is on node2, which is offline"), "{name} after {steps} steps");
        }
        world.set_health(2, Health::Online);
        world.owners();
        world.order(1, Task::Restore);
        world.work();
        assert_eq!(["runs", "rests"].map(|name| world.at(name)), [(1, true), (1, false)]);
    }
}

#[test]
fn a_restore_does_not_wait_for_an_evacuation_that_waits_for_its_member() {
    let mut world = World::new();
    world.add("a", 1, true, no(), no());
    for node in [3, 1] {
        world.order(node, Task::Evacuate(Mode::PerInstance));
        world.work();
    }
    world.order(2, Task::Evacuate(Mode::PerInstance));
    world.plan();
    world.set_health(2, Health::Offline { since: Timestamp(world.1) });
    world.order(1, Task::Restore);
    for _ in 0..10 {
        world.plan();
    }
    let order = |world: &World, node| world.0.members.get(&NodeId(node)).unwrap().evacuation_order;
    assert!(order(&world, 1).is_none() && order(&world, 2).is_some());
    assert_eq!((world.at("a").0, world.failed("a")), (2, Some("it is on node2, which is offline")));
    assert!(world.steps().is_empty(), "nobody fights for it");
    world.set_health(2, Health::Online);
    world.work();
    assert_eq!(world.at("a"), (1, true));
}

#[test]
fn one_that_is_moved_by_its_user_as_soon_as_it_is_back_belongs_there() {
    let mut world = World::new();
    let id = world.add("a", 1, false, no(), no());
    world.order(1, Task::Evacuate(Mode::PerInstance));
    world.work();
    world.order(1, Task::Restore);
    while world.get("a").pending.evacuation.as_ref().is_none_or(|evacuation| evacuation.stage != Stage::Arrived) {
        world.plan();
        if world.get("a").placement.current_move().is_some() {
            world.owners();
        }
    }
    assert_eq!(world.at("a").0, 1);
    let Instance { project, name, spec, placement_target: target, .. } = world.get("a").clone();
    let plan = Box::new(MovePlan { placement_target: target, project, name, spec });
    let away = InstanceCommand::Move { id, to: Some(NodeId(2)), plan, expected_generation: None };
    world.0.apply(&Command::Instance(away)).unwrap();
    world.owners();
    world.work();
    assert_eq!((world.at("a").0, &world.get("a").pending.evacuation), (2, &None));
}

#[test]
fn an_instance_returns_after_its_pool_has_changed() {
    let mut world = World::new();
    let mut pool = world.0.pools.values().next().unwrap().clone();
    pool.name = testing::pool("q").name;
    world.0.pools.insert(pool.name.clone(), pool);
    world.add("a", 1, false, no(), no());
    world.order(1, Task::Evacuate(Mode::PerInstance));
    world.work();
    let Instance { id, placement_target: target, project, name, mut spec, placement, .. } = world.get("a").clone();
    spec.devices = testing::root_disk("q");
    let to = placement.owner().map(|(node, _)| node);
    let plan = Box::new(MovePlan { placement_target: target, project, name, spec });
    world.ok(Command::Instance(InstanceCommand::Move { id, to, plan, expected_generation: None }));
    world.owners();
    world.order(1, Task::Restore);
    world.work();
    assert_eq!((world.at("a").0, &world.get("a").spec.devices), (1, &testing::root_disk("q")));
}
