//! What is foretold of evacuations and restores.

use basalt_model::command::MemberCommand;
use basalt_model::cpu::CpuModel;
use basalt_model::evacuation::{Mode, Order, Task};
use basalt_model::instance::Kind;
use basalt_model::member::Health;
use basalt_model::{Command, NodeId, Timestamp, testing};
use basalt_scheduler::{Destinations, GuestEffect, forecast, forecast_restore};
use serde_json::json;

use crate::evacuate::world::{Idle, NODES, World, no};

#[test]
fn a_vm_goes_where_its_cpu_is_supported() {
    let mut world = World::new();
    let id = world.add("v1", 1, true, no(), no());
    let cpu = |features: &[&str]| {
        let features = features.iter().map(|name| (*name).to_owned()).collect();
        CpuModel { vendor: "AMD".into(), address_bits: 48, features }
    };
    let mut vm = world.get("v1").clone();
    vm.spec.kind = Kind::VirtualMachine;
    vm.spec.config.insert("volatile.vm.cpu".into(), cpu(&["aes", "avx2"]).to_string());
    world.0.instances.insert(id, vm);
    let mut with = |third: &[&str]| {
        for (node, features) in [(NodeId(2), &["aes"][..]), (NodeId(3), third)] {
            let announced = &mut world.0.members.get_mut(&node).unwrap().announced;
            announced.engine_versions.insert("virtual-machine".into(), "10.0.2".into());
            announced.best_vm_cpu = Some(cpu(features));
        }
        forecast(&world.0, &Idle, NodeId(1), Mode::PerInstance).remove(0)
    };
    let found = with(&["aes", "avx2", "avx512f"]);
    assert_eq!((found.to, found.guest_effect), (Some(NodeId(3)), GuestEffect::KeepsRunning));
    let found = with(&["aes"]);
    assert_eq!((found.to, found.guest_effect), (Some(NodeId(2)), GuestEffect::Stops));
    assert!(found.why.unwrap().ends_with("its processor does not support avx2"));
}

#[test]
fn a_forecast_comes_true() {
    let mut world = World::new();
    let directory = json!({"srv": {"type": "disk", "source": "/srv", "path": "/srv"}});
    for (name, runs, config, devices) in [
        ("runs", true, no(), no()),
        ("rests", false, no(), no()),
        ("bound", true, no(), directory.clone()),
        ("kept", true, json!({"cluster.evacuate": "stop"}), no()),
        ("held", true, json!({"cluster.evacuate": "migrate"}), directory),
    ] {
        world.add(name, 1, runs, config, devices);
    }
    world.add("other", 2, true, no(), no());
    let reported = forecast(&world.0, &Idle, NodeId(1), Mode::PerInstance);
    assert_eq!(reported.len(), 5);
    world.order(1, Task::Evacuate(Mode::PerInstance));
    world.work();
    for reported in reported {
        let name = world.0.instances.get(&reported.id).unwrap().name.clone();
        let (owner, runs) = world.at(name.as_str());
        assert_eq!(reported.to.is_some(), owner != 1, "{name}");
        let expected = match reported.guest_effect {
            GuestEffect::KeepsRunning => true,
            GuestEffect::Stops => reported.to.is_some(),
            GuestEffect::Down => false,
        };
        assert_eq!(runs, expected, "{name}: {reported:?}");
        let is_bound = ["bound", "held"].contains(&name.as_str());
        assert_eq!(reported.why.is_some_and(|why| why.contains("srv")), is_bound, "{name}");
    }
}

#[test]
fn a_restore_is_foretold() {
    let mut world = World::new();
    world.add("away", 1, true, no(), no());
    world.add("rests", 1, false, no(), no());
    world.add("kept", 1, true, json!({"cluster.evacuate": "stop"}), no());
    world.add("other", 2, true, no(), no());
    assert_eq!(forecast_restore(&world.0, NodeId(1)), []);
    world.order(1, Task::Evacuate(Mode::PerInstance));
    world.work();
    let reported = forecast_restore(&world.0, NodeId(1));
    assert_eq!(reported.len(), 3, "{reported:?}");
    let of = |name: &str| reported.iter().find(|reported| reported.id == world.get(name).id).unwrap();
    assert_eq!((of("away").to, of("away").guest_effect), (Some(NodeId(1)), GuestEffect::KeepsRunning));
    assert_eq!((of("rests").to, of("rests").guest_effect), (Some(NodeId(1)), GuestEffect::Down));
    assert_eq!((of("kept").to, of("kept").why.as_deref()), (None, Some("it starts again")));
    let (owner, _) = world.at("away");
    world.set_health(owner, Health::Offline { since: Timestamp(world.1) });
    let reported = forecast_restore(&world.0, NodeId(1));
    let away = reported.iter().find(|reported| reported.id == world.get("away").id).unwrap();
    assert!(away.to.is_none() && away.why.as_ref().is_some_and(|why| why.contains("offline")), "{away:?}");
}

#[test]
fn an_evacuation_keeps_to_its_forecast_while_it_can() {
    for (memory, owner) in [("1GiB", 2), ("7GiB", 3)] {
        let mut world = World::new();
        world.add("a", 1, true, json!({"limits.memory": "2GiB"}), no());
        assert_eq!(forecast(&world.0, &Idle, NodeId(1), Mode::PerInstance)[0].to, Some(NodeId(2)));
        world.order(1, Task::Evacuate(Mode::PerInstance));
        world.steps();
        // The third member would be the better choice now.
        world.add("late", 2, true, json!({"limits.memory": memory}), no());
        world.work();
        assert_eq!(world.at("a"), (owner, true), "{memory}");
    }
}

#[test]
fn a_forecast_says_that_vms_may_have_to_restart() {
    let mut world = World::new();
    let [container, vm] = ["container", "machine"].map(|name| world.add(name, 1, true, no(), no()));
    world.0.instances.get_mut(&vm).unwrap().spec.kind = Kind::VirtualMachine;
    for node in NODES {
        let drivers = testing::map(&[("container", "1"), ("virtual-machine", "1")]);
        world.0.members.get_mut(&node).unwrap().announced.engine_versions = drivers;
    }
    let reported = forecast(&world.0, &Idle, NodeId(1), Mode::PerInstance);
    for (id, may_restart) in [(container, false), (vm, true)] {
        let reported = reported.iter().find(|reported| reported.id == id).unwrap();
        assert!(reported.to.is_some() && reported.guest_effect == GuestEffect::KeepsRunning, "{reported:?}");
        assert_eq!(reported.why.as_ref().is_some_and(|why| why.contains("restarted")), may_restart, "{reported:?}");
    }
    let data = world.volume(("p", "data"), 1);
    world.0.instances.get_mut(&vm).unwrap().spec.devices = serde_json::from_value(data).unwrap();
    let reported =
        forecast(&world.0, &Idle, NodeId(1), Mode::PerInstance).into_iter().find(|reported| reported.id == vm).unwrap();
    assert!(reported.to.is_some() && reported.guest_effect == GuestEffect::Stops, "{reported:?}");
    assert!(reported.why.unwrap().starts_with("storage volume data holds files"));
    // With a TPM, a restart is certain too.
    world.0.instances.get_mut(&vm).unwrap().spec.devices.insert("tpm".into(), testing::map(&[("type", "tpm")]));
    let reported =
        forecast(&world.0, &Idle, NodeId(1), Mode::PerInstance).into_iter().find(|reported| reported.id == vm).unwrap();
    assert!(reported.to.is_some() && reported.guest_effect == GuestEffect::Stops, "{reported:?}");
    assert!(reported.why.unwrap().starts_with("device tpm is a TPM"));
}

#[test]
fn paused_guests_are_skipped_and_named() {
    let mut world = World::new();
    let directory = json!({"srv": {"type": "disk", "source": "/srv", "path": "/srv"}});
    for (name, devices) in [("free", no()), ("bound", directory)] {
        let id = world.add(name, 1, true, no(), devices);
        world.pause(id);
    }
    let reported = forecast(&world.0, &Idle, NodeId(1), Mode::PerInstance);
    assert_eq!(reported.len(), 2);
    for reported in reported {
        assert!(
            reported.to.is_none() && reported.why.as_ref().is_some_and(|why| why.contains("paused")),
            "{reported:?}"
        );
    }
    world.order(1, Task::Evacuate(Mode::PerInstance));
    world.work();
    for name in ["free", "bound"] {
        assert_eq!(world.at(name).0, 1);
        assert_eq!(world.get(name).phase(), Some(basalt_model::instance::Phase::Frozen));
        assert!(world.failed(name).unwrap().contains("resume or stop it first"));
    }
}

#[test]
fn a_forecast_does_not_promise_the_same_memory_twice() {
    let mut world = World::new();
    let memory = |size: &str| json!({"limits.memory": size});
    world.add("full", 2, true, memory("6GiB"), no());
    let first = world.add("first", 1, true, memory("5GiB"), no());
    let second = world.add("second", 1, true, memory("5GiB"), no());
    let reported = forecast(&world.0, &Idle, NodeId(1), Mode::Migrate);
    assert_eq!(
        (reported[0].id, reported[0].to, reported[0].guest_effect),
        (first, Some(NodeId(3)), GuestEffect::KeepsRunning)
    );
    assert_eq!((reported[1].id, reported[1].to, reported[1].guest_effect), (second, None, GuestEffect::KeepsRunning));
    assert!(reported[1].why.as_ref().unwrap().contains("not enough memory"), "{reported:?}");
}

#[test]
fn a_forecast_knows_of_standby_copies() {
    let mut world = World::new();
    let id = world.add("a", 1, true, no(), no());
    let to = |world: &World| forecast(&world.0, &Idle, NodeId(1), Mode::PerInstance)[0].to;
    assert_eq!(to(&world), Some(NodeId(2)));
    world.0.standby_members.insert(id, [NodeId(3)].into());
    assert_eq!(to(&world), Some(NodeId(3)));
    world.order(1, Task::Evacuate(Mode::PerInstance));
    world.work();
    assert_eq!(world.at("a"), (3, true));
}

#[test]
fn a_confirmed_plan_outlasts_the_leader() {
    let mut world = World::new();
    let id = world.add("a", 1, true, no(), no());
    assert_eq!(forecast(&world.0, &Idle, NodeId(1), Mode::PerInstance)[0].to, Some(NodeId(2)));
    let order = Order { task: Task::Evacuate(Mode::PerInstance), ordered_at: Timestamp(world.1) };
    world.ok(Command::Member(MemberCommand::OrderEvacuationOrRestore {
        id: NodeId(1),
        order,
        planned_members: [(id, NodeId(3))].into(),
    }));
    world.plan();
    world.2 = Destinations::default();
    world.work();
    assert_eq!(world.at("a"), (3, true));
    assert!(world.0.members.values().all(|member| member.planned_members.is_empty()));
}
