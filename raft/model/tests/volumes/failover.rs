//! Failover of instances with their volumes.

use basalt_model::command::{FailoverCommand, InstanceCommand};
use basalt_model::failover::DecisionRound;
use basalt_model::instance::{Intent, Kind};
use basalt_model::level::LEVEL_9;
use basalt_model::volume::{CustomVolume, Work};
use basalt_model::{Command, Epoch, Timestamp, VolumeId, testing};

use crate::volumes::world::{A, B, World, begin, id, mount, pool, run, shot, volume};

/// `a` and `b` share the volume `data`, which has two snapshots. Only `a` has a copy, and is guarded.
fn sharing() -> World {
    let mut world = World::new();
    world.made(volume(1, "data"));
    world.taken(1, 1);
    world.taken(1, 2);
    world.place("b", A);
    for name in ["a", "b"] {
        world.ok(world.attach(name, Some(&mount("data"))));
    }
    world.ok(keep("a"));
    world.ok(guard("a"));
    world
}

fn keep(name: &str) -> Command {
    Command::Instance(InstanceCommand::SetStandbys { id: testing::instance(name).id, nodes: [B].into() })
}

fn guard(name: &str) -> Command {
    Command::Failover(FailoverCommand::SetLeaseGuard {
        id: testing::instance(name).id,
        epoch: Epoch(1),
        is_guarded: true,
    })
}

fn take_over(name: &str) -> Command {
    let id = testing::instance(name).id;
    let round = DecisionRound::default();
    Command::Failover(FailoverCommand::TakeOver { id, epoch: Epoch(1), to: B, round })
}

#[test]
fn a_group_is_taken_over_in_one_commit() {
    let mut world = sharing();
    let [a, b] = ["a", "b"].map(|name| world.get(name).id);
    assert!(world.0.takeover_blocker(world.get("a")).unwrap().contains("instance b"));
    world.ok(keep("b"));
    world.busy(take_over("a"), "instance b may still run");
    world.ok(guard("b"));
    world.ok(begin(1, Work::Restore(shot(2)), &[]));
    world.ok(take_over("a"));
    world.ok(Command::Instance(InstanceCommand::AbortMove { id: b, target_epoch: Epoch(2), reason: "full".into() }));
    assert_eq!(world.get("a").pending.move_failure, Some("full".into()));
    world.ok(take_over("a"));
    world.ok(take_over("b"));
    for change in [run("b", Intent::Deleted), run("b", Intent::Stopped), world.attach("b", None)] {
        world.busy(change, "is being moved");
    }
    assert_eq!(world.volume(1).owner, A);
    let target_epoch = Epoch(3);
    let snapshots = [shot(1)].into();
    let at = Timestamp(9);
    world.ok(Command::Failover(FailoverCommand::Complete { id: a, target_epoch, kept_snapshots: snapshots, at }));
    assert_eq!(["a", "b"].map(|name| world.get(name).placement.owner()), [Some((B, target_epoch)); 2]);
    let data = world.volume(1);
    assert_eq!((data.owner, data.epoch, data.job.failure.is_some()), (B, target_epoch, true));
    assert_eq!(world.0.snapshots_of_volume(id(1)).map(|snapshot| snapshot.id).collect::<Vec<_>>(), [shot(1)]);
    assert!([a.into(), b.into(), id(1)].into_iter().all(|id| world.0.was_abandoned(id, Epoch(1))));
}

#[test]
fn what_keeps_a_group_from_failing_over_is_named() {
    let mut world = sharing();
    world.ok(world.attach("b", None));
    assert_eq!(world.0.takeover_blocker(world.get("a")), None);
    let mut old = World(world.0.clone());
    old.0.feature_level = LEVEL_9;
    let mut vm = World(world.0.clone());
    vm.0.instances.get_mut(&world.get("a").id).unwrap().spec.kind = Kind::VirtualMachine;
    world.made(CustomVolume { owner: B, ..volume(2, "data") });
    for (mut world, why) in [(old, "upgraded"), (vm, "dir pool p"), (world, "another storage volume data")] {
        assert!(world.0.takeover_blocker(world.get("a")).unwrap().contains(why), "{why}");
        world.refused(take_over("a"));
    }
}

#[test]
fn a_volume_has_a_copy_while_it_is_attached() {
    let mut world = sharing();
    let copy = VolumeId::standby(id(1), B);
    assert!(
        world.0.must_keep_standby_copy(B, copy, &pool("p")) && !world.0.must_keep_standby_copy(B, copy, &pool("q"))
    );
    world.ok(world.attach("a", None));
    assert!(!world.0.must_keep_standby_copy(B, copy, &pool("p")) && world.0.may_remove_volume_data(copy, Epoch(1)));
}
