//! What leaves an evacuated member, and what stays.

use basalt_model::command::{MemberCommand, NetworkCommand, PoolCommand};
use basalt_model::evacuation::{Mode, ORIGIN_KEY, Task};
use basalt_model::instance::{Intent, Phase};
use basalt_model::member::Duty;
use basalt_model::network::{Network, NetworkKind};
use basalt_model::pool::{Pool, PoolStatus};
use basalt_model::target::PlacementTarget;
use basalt_model::{Command, MemberName, NetworkName, NodeId, testing};
use basalt_scheduler::{forecast, forecast_restore};
use serde_json::json;

use crate::evacuate::world::{Idle, World, no};

#[test]
fn what_can_move_moves_and_comes_back() {
    let mut world = World::new();
    world.add("runs", 1, true, no(), no());
    world.add("rests", 1, false, no(), no());
    world.add("stubborn", 1, true, json!({"cluster.evacuate": "migrate"}), no());
    world.add("other", 2, true, no(), no());
    let directory = json!({"srv": {"type": "disk", "source": "/srv", "path": "/srv"}});
    world.add("bound", 1, true, no(), directory.clone());
    let of_vms = json!({"data": {"type": "disk", "source": "/dev/sdb"}});
    world.add("free", 1, true, no(), of_vms);
    world.add("kept", 1, true, json!({"cluster.evacuate": "stop"}), no());
    world.order(1, Task::Evacuate(Mode::PerInstance));
    world.work();
    assert_eq!(world.0.members.get(&NodeId(1)).unwrap().duty, Duty::Evacuated);
    for (name, runs) in [("runs", true), ("rests", false), ("stubborn", true), ("free", true)] {
        let (owner, running) = world.at(name);
        assert!(owner != 1 && running == runs, "{name} is on {owner}, running: {running}");
        assert_eq!(world.get(name).spec.config.get(ORIGIN_KEY).map(String::as_str), Some("node1"));
    }
    assert_eq!((world.at("bound"), world.at("kept"), world.at("other")), ((1, false), (1, false), (2, true)));
    world.order(1, Task::Restore);
    world.work();
    let wanted = [("runs", true), ("rests", false), ("stubborn", true), ("bound", true), ("kept", true)];
    for (name, runs) in wanted {
        assert_eq!(world.at(name), (1, runs), "{name}");
        assert_eq!(
            (world.get(name).spec.config.get(ORIGIN_KEY), &world.get(name).pending.evacuation),
            (None, &None),
            "{name}"
        );
        assert_eq!(
            world.get(name).placement_target,
            PlacementTarget::Member(MemberName::new("node1").unwrap()),
            "{name}"
        );
    }
}

#[test]
fn volumes_leave_and_come_back_with_their_instances() {
    let mut world = World::new();
    let status = [(NodeId(1), PoolStatus::Ready { total_bytes: 1 << 40 })].into();
    world.ok(Command::Pool(PoolCommand::Add(Pool { status, ..testing::pool("q") })));
    let [data, logs, apart] = [("p", "data"), ("p", "logs"), ("q", "apart")].map(|volume| world.volume(volume, 1));
    world.volume(("p", "data"), 2);
    world.add("runs", 1, true, no(), data);
    world.add("rests", 1, false, no(), logs);
    let alone = world.add("alone", 1, true, no(), apart);
    let why = |all: &[basalt_scheduler::Forecast], id| {
        all.iter().find(|reported| reported.id == id).unwrap().why.clone().unwrap()
    };
    let reported = forecast(&world.0, &Idle, NodeId(1), Mode::PerInstance);
    assert!(
        why(&reported, alone).contains("cannot take storage volume apart: storage pool q is not ready"),
        "{reported:?}"
    );
    world.order(1, Task::Evacuate(Mode::PerInstance));
    world.work();
    assert_eq!((world.at("runs"), world.at("alone")), ((3, true), (1, false)));
    let owners = |world: &World| -> Vec<u64> { world.0.volumes.values().map(|volume| volume.owner.0).collect() };
    assert_eq!(owners(&world), [3, world.at("rests").0, 1, 2]);
    assert_ne!(world.at("rests").0, 1);
    // Its name has been taken meanwhile.
    world.volume(("p", "logs"), 1);
    let reported = forecast_restore(&world.0, NodeId(1));
    assert!(why(&reported, world.get("rests").id).contains("node1 has another storage volume logs"), "{reported:?}");
    world.order(1, Task::Restore);
    world.work();
    assert_eq!((world.at("runs"), owners(&world)[0]), ((1, true), 1));
    assert!(world.failed("rests").unwrap().contains("node1 has another storage volume logs"));
}

#[test]
fn guests_have_the_time_to_shut_down_that_is_configured() {
    let mut world = World::new();
    world.add("usual", 1, true, no(), no());
    world.add("slow", 1, true, json!({"boot.host_shutdown_timeout": "120"}), no());
    world.order(1, Task::Evacuate(Mode::Stop));
    for command in world.steps() {
        world.0.apply(&command).unwrap();
    }
    let time_limit =
        |name: &str| (world.get(name).desired_run.intent, world.get(name).desired_run.stop_mode.timeout_secs);
    assert_eq!(time_limit("usual"), (Intent::Stopped, Some(30)));
    assert_eq!(time_limit("slow"), (Intent::Stopped, Some(120)));
}

#[test]
fn what_cannot_move_runs_on_when_it_was_to_move_and_is_named() {
    let mut world = World::new();
    let directory = json!({"srv": {"type": "disk", "source": "/srv", "path": "/srv"}});
    world.add("bound", 1, true, no(), directory);
    world.add("big", 1, true, json!({"limits.memory": "7GiB"}), no());
    for node in [2, 3] {
        world.add(&format!("full-{node}"), node, true, json!({"limits.memory": "6GiB"}), no());
    }
    world.add("lost", 1, true, no(), no());
    world.order(1, Task::Evacuate(Mode::Migrate));
    world.work();
    assert_eq!((world.at("bound"), world.at("big")), ((1, true), (1, true)));
    assert!(world.failed("bound").unwrap().contains("srv"));
    assert!(world.failed("big").unwrap().contains("not enough memory"));
    assert_eq!((world.at("lost"), world.failed("lost")), ((1, true), Some("no space")));
    world.order(1, Task::Restore);
    world.work();
    for name in ["bound", "big", "lost"] {
        assert_eq!((world.at(name), world.failed(name)), ((1, true), None), "{name}");
    }
}

#[test]
fn a_move_is_repeated_if_its_target_restarts_in_the_cutover() {
    let mut world = World::new();
    world.add("interrupted", 1, true, no(), no());
    for (task, is_back, epoch) in [(Task::Evacuate(Mode::Migrate), false, 3), (Task::Restore, true, 5)] {
        world.order(1, task);
        world.work();
        let (member, runs) = world.at("interrupted");
        assert_eq!((member == 1, runs, world.failed("interrupted")), (is_back, true, None), "{task:?}");
        assert_eq!(world.get("interrupted").placement.owner().unwrap().1.0, epoch, "two attempts");
    }
}

#[test]
fn what_had_ended_by_itself_stays_so() {
    let mut world = World::new();
    for (name, way) in [("kept", "stop"), ("moved", "migrate")] {
        let id = world.add(name, 1, true, json!({"cluster.evacuate": way}), no());
        world.report(id, Phase::Stopped);
    }
    for task in [Task::Evacuate(Mode::PerInstance), Task::Restore] {
        world.order(1, task);
        world.work();
    }
    for name in ["kept", "moved"] {
        assert_eq!((world.at(name), &world.get(name).pending.evacuation), ((1, false), &None), "{name}");
    }
}

#[test]
fn what_ends_by_itself_before_it_is_stopped_stays_so() {
    for is_copied in [false, true] {
        let mut world = World::new();
        let id = world.add("a", 1, true, no(), no());
        if is_copied {
            world.copy(1, "a");
        } else {
            world.order(1, Task::Evacuate(Mode::PerInstance));
            world.plan();
            assert!(world.get("a").pending.evacuation.as_ref().unwrap().moves_away());
        }
        world.report(id, Phase::Stopped);
        world.work();
        let (owner, runs) = world.at("a");
        assert!(owner != 1 && !runs && world.failed("a").is_none(), "it is on {owner}, running: {runs}");
        world.order(1, Task::Restore);
        world.work();
        assert_eq!((world.at("a"), &world.get("a").pending.evacuation), ((1, false), &None));
    }
}

#[test]
fn a_managed_bridge_is_on_every_member_however_it_is_named() {
    let mut world = World::new();
    let lab = Network::new(NetworkName::new("lab").unwrap(), NetworkKind::Bridge);
    world.ok(Command::Network(NetworkCommand::Add(lab)));
    for (name, bridge) in [("free", "lab"), ("bound", "br0")] {
        let nic = json!({"eth0": {"type": "nic", "nictype": "bridged", "parent": bridge}});
        world.add(name, 1, true, no(), nic);
    }
    world.order(1, Task::Evacuate(Mode::PerInstance));
    world.work();
    let (owner, runs) = world.at("free");
    assert!(owner != 1 && runs, "it is on {owner}, running: {runs}");
    assert_eq!(world.at("bound"), (1, false));
}

#[test]
fn what_does_not_start_and_what_has_nowhere_to_return_to() {
    let mut world = World::new();
    world.add("unstartable", 1, true, no(), no());
    world.add("stiff", 1, true, no(), no());
    world.add("a", 1, true, no(), no());
    world.order(1, Task::Evacuate(Mode::PerInstance));
    world.work();
    assert_eq!((world.at("unstartable").1, world.failed("unstartable")), (false, Some("no such init")));
    assert_eq!((world.at("stiff").1, world.failed("stiff")), (false, Some("no such bridge")));
    world.0.apply(&Command::Member(MemberCommand::Remove { id: NodeId(1), force: true })).unwrap();
    for command in world.steps() {
        world.0.apply(&command).unwrap();
    }
    assert_eq!((&world.get("a").pending.evacuation, world.at("a").1), (&None, true));
}

#[test]
fn few_are_under_way_at_a_time() {
    for (config, few) in [(&[][..], 8), (&[("cluster.evacuation_parallelism", "3")], 3)] {
        let mut world = World::new();
        world.0.config = testing::map(config);
        for at in 0..20 {
            world.add(&format!("web-{at}"), 1, true, no(), no());
        }
        world.order(1, Task::Evacuate(Mode::Stop));
        for command in world.steps() {
            world.0.apply(&command).unwrap();
        }
        let under_way = world.0.instances.values().filter(|i| i.pending.evacuation.is_some()).count();
        assert_eq!(under_way, few);
        assert!(world.steps().is_empty());
        world.work();
        assert!(world.0.instances.values().all(|i| i.phase() == Some(Phase::Stopped)));
    }
}
