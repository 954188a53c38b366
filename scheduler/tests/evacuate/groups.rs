//! Instances that share a storage volume.

use basalt_model::evacuation::{Mode, Task};
use basalt_model::{NodeId, Timestamp};
use basalt_scheduler::{choose_successors, forecast, plan_standbys};
use serde_json::{Value, json};

use crate::evacuate::world::{Idle, World, no};

/// `a` and `b` run on the first member, and share a volume with `c`, which is stopped.
fn sharing(configs: [Value; 3]) -> World {
    let mut world = World::new();
    let data = world.volume(("p", "data"), 1);
    for (name, config) in ["a", "b", "c"].into_iter().zip(configs) {
        world.add(name, 1, name != "c", config, data.clone());
    }
    world
}

fn places(world: &World) -> [(u64, bool); 3] {
    ["a", "b", "c"].map(|name| world.at(name))
}

#[test]
fn a_group_leaves_for_a_member_that_fits_all_of_it_and_returns() {
    let memory = || json!({"limits.memory": "3GiB"});
    let mut world = sharing([memory(), memory(), no()]);
    world.add("neighbour", 2, true, memory(), no());
    world.0.config.insert("cluster.evacuation_parallelism".into(), "1".into());
    let planned: Vec<_> = forecast(&world.0, &Idle, NodeId(1), Mode::PerInstance).iter().map(|plan| plan.to).collect();
    assert_eq!(planned, [Some(NodeId(3)); 3]);
    for (task, node) in [(Task::Evacuate(Mode::PerInstance), 3), (Task::Restore, 1)] {
        world.order(1, task);
        world.work();
        assert_eq!(places(&world), [(node, true), (node, true), (node, false)]);
        assert!(world.0.volumes.values().all(|volume| volume.owner == NodeId(node)));
    }
    assert!(world.0.instances.values().all(|instance| instance.pending.evacuation.is_none()));
}

#[test]
fn a_group_stays_with_an_instance_that_does_not_move() {
    let mut world = sharing([json!({"cluster.evacuate": "migrate"}), no(), json!({"cluster.evacuate": "stop"})]);
    world.order(1, Task::Evacuate(Mode::PerInstance));
    world.work();
    assert_eq!(places(&world), [(1, true), (1, false), (1, false)]);
    assert!(world.failed("a").unwrap().contains("instance c"));
}

#[test]
fn a_group_is_not_stopped_for_a_return_that_is_impossible() {
    let mut world = sharing([no(), no(), no()]);
    world.order(1, Task::Evacuate(Mode::PerInstance));
    world.work();
    let run = world.get("a").desired_run;
    let devices = json!(world.get("a").spec.devices);
    world.add("new", world.at("a").0, true, no(), devices);
    world.order(1, Task::Restore);
    world.work();
    assert_eq!(world.get("a").desired_run, run);
    assert!(world.failed("a").unwrap().contains("instance new"));
}

#[test]
fn one_member_keeps_and_takes_over_a_group() {
    let world = sharing([(); 3].map(|()| json!({"replication.targets": "1"})));
    let plans = plan_standbys(&world.0, &Idle, Timestamp(1));
    assert!(plans.len() == 3 && plans.iter().all(|plan| plan.nodes == [NodeId(2)].into()), "{plans:?}");
    let [a, b, c] = ["a", "b", "c"].map(|name| world.get(name));
    let new = (NodeId(2), 0);
    let old = (NodeId(3), 600);
    let copies = [(a.id, vec![new, old]), (b.id, vec![new, old]), (c.id, vec![old])].into();
    assert_eq!(choose_successors(&world.0, &Idle, &[a, b], &copies), [(a.id, Ok(old.0)), (b.id, Ok(old.0))]);
}
