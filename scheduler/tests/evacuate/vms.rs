//! VMs whose memory an evacuation has to keep, or to find room for.

use basalt_model::Command;
use basalt_model::NodeId;
use basalt_model::command::InstanceCommand;
use basalt_model::evacuation::{Mode, Task};
use basalt_model::instance::Phase;
use basalt_model::level::LEVEL_10;
use basalt_model::testing;
use basalt_scheduler::{GuestEffect, forecast, forecast_restore};
use serde_json::json;

use crate::evacuate::world::{Idle, World, no};

fn paused_on(world: &World, name: &str) -> u64 {
    let instance = world.get(name);
    assert_eq!((instance.phase(), instance.is_settled()), (Some(Phase::Frozen), true), "{name}");
    world.at(name).0
}

fn set_memory(world: &mut World, name: &str, size: &str) {
    let instance = world.get(name);
    let id = instance.id;
    let mut spec = instance.spec.clone();
    spec.config.insert("limits.memory".into(), size.into());
    world.ok(Command::Instance(InstanceCommand::UpdateSpec { id, expected_generation: None, spec: Box::new(spec) }));
}

#[test]
fn a_paused_vm_leaves_and_returns_paused() {
    let mut world = World::new();
    let id = world.add_vm("vm", 1, no());
    world.pause(id);
    let start = world.get("vm").desired_run.start_number;
    let planned = forecast(&world.0, &Idle, NodeId(1), Mode::PerInstance).remove(0);
    assert!(
        planned.guest_effect == GuestEffect::KeepsRunning && planned.why.as_ref().unwrap().contains("stays paused"),
        "{planned:?}"
    );
    world.copy(1, "vm");
    assert!(!world.get("vm").placement.current_move().unwrap().live.unwrap().may_restart);
    world.work();
    assert_eq!((Some(NodeId(paused_on(&world, "vm"))), world.failed("vm")), (planned.to, None));
    world.order(1, Task::Restore);
    world.work();
    assert_eq!((paused_on(&world, "vm"), world.get("vm").desired_run.start_number), (1, start));
    assert_eq!(world.get("vm").pending.evacuation, None);
}

#[test]
fn a_paused_vm_that_cannot_migrate_is_never_stopped() {
    let stays = |name: &str, change: fn(&mut World), why: &str| {
        let mut world = World::new();
        let id = world.add_vm(name, 1, no());
        world.pause(id);
        change(&mut world);
        world.order(1, Task::Evacuate(Mode::PerInstance));
        world.work();
        assert_eq!(paused_on(&world, name), 1);
        assert!(world.failed(name).is_some_and(|failed| failed.contains(why)), "{:?}", world.failed(name));
    };
    stays("vm", |world| world.0.feature_level = LEVEL_10, "resume or stop it first");
    stays("vm", |world| world.0.members.get_mut(&NodeId(1)).unwrap().announced.emulates_vms = true, "has KVM");
    stays("lost", |_| {}, "no space");
    let add_tpm = |world: &mut World| {
        let id = world.get("vm").id;
        world.0.instances.get_mut(&id).unwrap().spec.devices.insert("tpm".into(), testing::map(&[("type", "tpm")]));
    };
    stays("vm", add_tpm, "device tpm is a TPM");
}

#[test]
fn a_paused_vm_that_its_member_cannot_send_is_skipped_as_planned() {
    for (migrates, reason) in [(Some(false), "vhost-device-vsock"), (None, "before the cluster was upgraded")] {
        for task in [Task::Evacuate(Mode::PerInstance), Task::Restore] {
            let mut world = World::new();
            let id = world.add_vm("vm", 1, no());
            if task == Task::Restore {
                world.order(1, Task::Evacuate(Mode::PerInstance));
                world.work();
            }
            world.pause(id);
            world.report_paused_migration(id, migrates);
            let owner = paused_on(&world, "vm");
            let planned = match task {
                Task::Evacuate(mode) => forecast(&world.0, &Idle, NodeId(1), mode).remove(0),
                Task::Restore => forecast_restore(&world.0, NodeId(1)).remove(0),
            };
            assert!(planned.to.is_none() && planned.why.as_ref().unwrap().contains(reason), "{planned:?}");
            world.order(1, task);
            world.work();
            assert_eq!(paused_on(&world, "vm"), owner);
            assert_eq!(world.failed("vm"), planned.why.as_deref());
        }
    }
}

#[test]
fn a_container_that_is_paused_during_an_evacuation_stays() {
    let mut world = World::new();
    let id = world.add("container", 1, true, no(), no());
    world.order(1, Task::Evacuate(Mode::PerInstance));
    world.plan();
    world.pause(id);
    world.work();
    assert_eq!(paused_on(&world, "container"), 1);
    assert!(world.failed("container").unwrap().contains("it is paused"));
}

#[test]
fn a_ballooned_vm_needs_its_full_size_on_both_members() {
    let mut world = World::new();
    let memory = |size: &str| json!({"limits.memory": size});
    world.add_vm("ballooned", 1, memory("6GiB"));
    set_memory(&mut world, "ballooned", "1GiB");
    world.add("second", 2, true, memory("4GiB"), no());
    world.add("third", 3, true, memory("5GiB"), no());
    let planned = |world: &World, node: u64| forecast(&world.0, &Idle, NodeId(node), Mode::Migrate).remove(0);
    let why = planned(&world, 1).why.unwrap();
    assert!(planned(&world, 1).to.is_none() && why.contains("not enough memory"), "{why}");
    assert_eq!(planned(&world, 2).to, None, "its own member has no room either");

    let id = world.get("ballooned").id;
    world.report(id, Phase::Stopped);
    assert!(planned(&world, 1).to.is_some() && planned(&world, 2).to == Some(NodeId(1)));
}
