//! Snapshots, copies, moves and failover, case by case: what is refused, what waits for what, and what a late word may do.

#![allow(clippy::unwrap_used, reason = "helpers of tests: a failure here is a failure of the test")]

mod content;
mod failover;
mod moves;
mod renames;
mod world;

use basalt_model::command::{InstanceCommand, ProfileCommand, SnapshotCommand};
use basalt_model::instance::{Intent, Memory, Origin, Phase, Report, StopMode};
use basalt_model::keys::instance::VOLATILE_QUIESCED;
use basalt_model::level::LEVEL_9;
use basalt_model::reason::{Cause, Problem};
use basalt_model::snapshot::Stage;
use basalt_model::{Command, Epoch, Generation, NodeId, Rejected, SnapshotName, Timestamp, decision, testing, warning};

use crate::records::world::{B, World, copy_of_a, create, forget, id, remove, restore, run, shot, take};

#[test]
fn a_snapshot_that_is_gone_does_not_come_back() {
    let mut world = World::new();
    world.snapshot(1);
    world.ok(take(1));
    assert!(matches!(world.refused(forget(1)), Rejected::Busy(_)));
    world.ok(remove(1));
    // Its name is free before the owner has processed the deletion.
    let name = SnapshotName::new("s1").unwrap();
    let again =
        SnapshotCommand::Create { instance: id("a"), id: shot(9), name, at: Timestamp(6), expires_at: Timestamp(0) };
    world.ok(Command::Snapshot(again));
    world.ok(forget(1));
    world.ok(forget(1));
    assert!(matches!(world.refused(take(1)), Rejected::Stale(_)));
    // A report on one that has since been marked for deletion changes nothing.
    world.ok(remove(9));
    let late = SnapshotCommand::Taken { instance: id("a"), id: shot(9), epoch: Epoch(1), size: 1 };
    world.ok(Command::Snapshot(late));
    assert_eq!(world.0.snapshots.get(&(id("a"), shot(9))).unwrap().stage, Stage::Deleting);
}

#[test]
fn a_restore_and_what_must_wait_for_it() {
    let mut world = World::new();
    world.snapshot(1);
    world.ok(run(Intent::Running));
    world.report(id("a"), 1, 1);
    world.ok(restore(&world, 1));
    let held = world.get("a").desired_run;
    assert_eq!(
        (held.request_number, held.start_number, held.intent),
        (3, 2, Intent::Running),
        "one request to restore, one to start"
    );
    world.busy(remove(1), "being restored");
    world.busy(take(2), "being restored");
    let again = restore(&world, 1);
    world.busy(again, "being restored");
    world.report(id("a"), 1, 2);
    assert_eq!(world.get("a").pending_restore(), None);
    world.ok(take(2));
    let again = restore(&world, 1);
    world.busy(again, "being taken");
    world.ok(remove(1));
    let gone = restore(&world, 1);
    world.busy(gone, "not ready");
}

#[test]
fn a_restore_that_fails_gives_the_configuration_back() {
    for (level, why) in [(LEVEL_9, None), (LEVEL_9, Some("no space")), (2, Some("no space"))] {
        let mut world = World::new();
        world.0.feature_level = level;
        world.snapshot(1);
        world.ok(run(Intent::Running));
        world.report(id("a"), 1, 1);
        let about = ("image.os".to_owned(), "Debian".to_owned());
        world.0.instances.get_mut(&id("a")).unwrap().spec.config.extend([about]);
        let before = world.get("a").spec.clone();
        let mut wanted = before.clone();
        wanted.config = testing::map(&[("user.when", "then"), ("volatile.base_image", "x")]);
        let spec = Box::new(wanted.clone());
        let stop = StopMode::default();
        world.ok(Command::Instance(InstanceCommand::Restore { id: id("a"), snapshot: shot(1), spec, stop_mode: stop }));
        let edit =
            InstanceCommand::UpdateSpec { id: id("a"), expected_generation: None, spec: Box::new(wanted.clone()) };
        if level == LEVEL_9 {
            world.busy(Command::Instance(edit), "being restored");
        }
        let report = Report {
            epoch: Epoch(1),
            generation: Generation(1),
            phase: Phase::Stopped,
            is_root_created: true,
            request_number: 2,
            reason: why.map(Into::into),
            at: Timestamp(9),
        };
        world.ok(Command::Instance(InstanceCommand::Report { id: id("a"), report }));
        let after = world.get("a");
        let is_undone = level == LEVEL_9 && why.is_some();
        assert_eq!(after.spec, if is_undone { before } else { wanted }, "level {level}: {why:?}");
        assert_eq!(after.pending.restore_failure.as_deref(), if is_undone { why } else { None });
        assert!(after.pending.spec_before_restore.is_none() && !after.is_settled(), "it has to start again");
    }
}

/// What the instance had before may have been deleted meanwhile.
#[test]
fn a_restore_that_fails_may_leave_the_new_configuration() {
    let mut world = World::new();
    world.0.feature_level = LEVEL_9;
    world.snapshot(1);
    let web = testing::profile("web");
    world.ok(Command::Profile(ProfileCommand::Add(web.clone())));
    let wanted = world.get("a").spec.clone();
    world.0.instances.get_mut(&id("a")).unwrap().spec.profiles.push(web.name.clone());
    let spec = Box::new(wanted.clone());
    let stop = StopMode::default();
    world.ok(Command::Instance(InstanceCommand::Restore { id: id("a"), snapshot: shot(1), spec, stop_mode: stop }));
    world.ok(Command::Profile(ProfileCommand::Remove { project: web.project, name: web.name }));
    let held = world.get("a").report.clone().unwrap();
    let report = Report { request_number: 1, reason: Some("no space".into()), at: Timestamp(9), ..held };
    world.ok(Command::Instance(InstanceCommand::Report { id: id("a"), report }));
    assert_eq!(world.get("a").spec, wanted);
    let why = world.get("a").pending.restore_failure.clone().unwrap();
    assert!(why.starts_with("no space; ") && why.contains("web"), "{why}");
}

#[test]
fn the_source_of_a_copy_stays_until_the_copy_is_made() {
    for made in [true, false] {
        let mut world = World::new();
        world.snapshot(1);
        world.snapshot(2);
        world.create("b", copy_of_a(&[(1, 11)], None));
        world.busy(run(Intent::Deleted), "copied to instance b");
        world.busy(remove(1), "copied");
        let back = restore(&world, 1);
        world.busy(back, "copied");
        let away = world.relocate(B, world.plan());
        world.busy(away, "copied");
        world.ok(remove(2));
        let incoming = Command::Snapshot(SnapshotCommand::Delete { instance: id("b"), id: shot(11) });
        world.busy(incoming, "still being copied");
        if made {
            world.report(id("b"), 1, 0);
            assert!(world.0.snapshots.get(&(id("b"), shot(11))).unwrap().is_ready());
        } else {
            let stop = StopMode::default();
            let at = Timestamp(1);
            let intent = Intent::Deleted;
            let undo = InstanceCommand::SetRun { id: id("b"), intent, restart: false, stop_mode: stop, at };
            world.ok(Command::Instance(undo));
            world.ok(Command::Instance(InstanceCommand::Forget { id: id("b"), epoch: Epoch(1) }));
            assert_eq!(world.0.snapshots_of_instance(id("b")).count(), 0);
        }
        world.ok(run(Intent::Deleted));
    }
}

#[test]
fn a_copy_that_failed_at_first_is_whole_when_it_is_made_after_all() {
    let mut world = World::new();
    world.snapshot(1);
    world.create("b", copy_of_a(&[(1, 11)], None));
    let failed = Report {
        epoch: Epoch(1),
        generation: Generation(1),
        phase: Phase::Failed,
        is_root_created: false,
        request_number: 0,
        reason: None,
        at: Timestamp(1),
    };
    world.ok(Command::Instance(InstanceCommand::Report { id: id("b"), report: failed }));
    let stop = StopMode::default();
    let at = Timestamp(1);
    let again = InstanceCommand::SetRun { id: id("b"), intent: Intent::Running, restart: false, stop_mode: stop, at };
    world.ok(Command::Instance(again));
    world.report(id("b"), 1, 1);
    assert!(world.0.snapshots.get(&(id("b"), shot(11))).unwrap().is_ready());
}

#[test]
fn a_copy_of_what_is_not_there_is_refused() {
    let mut world = World::new();
    world.snapshot(1);
    world.ok(take(2));
    for origin in [copy_of_a(&[(2, 12)], None), copy_of_a(&[], Some(2)), copy_of_a(&[(1, 11), (1, 12)], None)] {
        world.refused(Command::Instance(create("b", origin)));
    }
    world.ok(run(Intent::Deleted));
    world.refused(Command::Instance(create("b", copy_of_a(&[], None))));
}

#[test]
fn an_instance_that_ended_against_its_users_will_is_warned_of() {
    let warnings = |phase, intent| {
        let mut world = World::new();
        world.ok(run(intent));
        let request = world.get("a").desired_run.request_number;
        let reason = Some("out of memory".into());
        let epoch = Epoch(1);
        let generation = Generation(1);
        let at = Timestamp(9);
        let report = Report { epoch, generation, phase, is_root_created: true, request_number: request, reason, at };
        world.ok(Command::Instance(InstanceCommand::Report { id: id("a"), report }));
        let causes = decision::warning::find_problems(&world.0, &[], Timestamp(10));
        causes.into_iter().filter(|(cause, _)| cause.kind == warning::Kind::InstanceFailure).count()
    };
    assert_eq!(warnings(Phase::Failed, Intent::Running), 1);
    assert_eq!(warnings(Phase::Stopped, Intent::Running), 1, "only the host's next boot starts it again");
    assert_eq!(warnings(Phase::Stopped, Intent::Stopped), 1, "boot.autostart starts it, whatever its user wanted last");
    assert_eq!(warnings(Phase::Running, Intent::Stopped), 0, "whoever asked it to stop got the error");
}

#[test]
fn a_cause_is_refused_while_members_of_0_1_0_could_not_read_it() {
    let mut world = World::new();
    world.0.feature_level = basalt_model::level::LEVEL_10;
    let reason = Problem::new(Cause::TargetRestarted, "restarted").into();
    let abort = InstanceCommand::AbortMove { id: id("a"), target_epoch: Epoch(2), reason };
    assert_eq!(
        world.refused(Command::Instance(abort)),
        Rejected::FeatureLevel { required_level: 11, current_level: 10 }
    );
}

#[test]
fn a_change_that_waits_for_a_restart_is_no_failure() {
    let waits = "device eth1: it gets this interface at its next start";
    let level = basalt_model::level::LEVEL_10;
    for (level, reason, expected) in [
        (
            basalt_model::level::FEATURE_LEVEL,
            Problem::new(Cause::Deferred, "later").into(),
            warning::Kind::DeferredChange,
        ),
        (basalt_model::level::FEATURE_LEVEL, Problem::other(waits).into(), warning::Kind::InstanceFailure),
        (level, waits.into(), warning::Kind::DeferredChange),
        (level, format!("{waits}; device eth2: no bridge br9").into(), warning::Kind::InstanceFailure),
        (LEVEL_9, waits.into(), warning::Kind::InstanceFailure),
    ] {
        let mut world = World::new();
        world.0.feature_level = level;
        world.ok(run(Intent::Running));
        let epoch = Epoch(1);
        let generation = Generation(1);
        let phase = Phase::Running;
        let at = Timestamp(9);
        let report =
            Report { epoch, generation, phase, is_root_created: true, request_number: 1, reason: Some(reason), at };
        world.ok(Command::Instance(InstanceCommand::Report { id: id("a"), report }));
        let causes = decision::warning::find_problems(&world.0, &[], Timestamp(10));
        assert_eq!(causes.keys().map(|cause| cause.kind).collect::<Vec<_>>(), [expected]);
    }
}

#[test]
fn the_memory_of_a_vm_belongs_to_one_request_or_snapshot() {
    let mut world = World::new();
    world.0.feature_level = LEVEL_9;
    let with_memory = |number| {
        let name = SnapshotName::new(format!("s{number}")).unwrap();
        let at = Timestamp(5);
        let instance = id("a");
        let id = shot(number);
        Command::Snapshot(SnapshotCommand::CreateWithMemory { instance, id, name, at, expires_at: Timestamp::NEVER })
    };
    world.busy(with_memory(1), "is not running");
    world.ok(run(Intent::Running));
    world.phase(Phase::Running, 1);
    world.ok(with_memory(1));
    world.snapshot(2);
    let memory_of = |number| world.0.snapshots.get(&(id("a"), shot(number))).unwrap().spec.saved_memory_id();
    assert_eq!((memory_of(1), memory_of(2)), (Some(shot(1).0), None));
    assert_eq!(world.get("a").spec.saved_memory_id(), None, "the machine runs on");

    let id = id("a");
    let intent = Intent::Stopped;
    let memory = Memory::Save;
    let at = Timestamp(6);
    world.ok(Command::Instance(InstanceCommand::SetRunAndMemory { id, intent, memory_action: memory, at }));
    let asked = world.get("a").desired_run;
    assert_eq!((asked.intent, asked.request_number, asked.memory_action), (Intent::Stopped, 2, Memory::Save));
    world.ok(run(Intent::Running));
    assert_eq!(world.get("a").desired_run.memory_action, Memory::Usual);
}

#[test]
fn a_snapshot_says_whether_its_file_systems_were_quiesced() {
    let mut world = World::new();
    world.0.feature_level = LEVEL_9;
    for number in [1, 2] {
        world.ok(take(number));
    }
    let quiesced = |epoch| SnapshotCommand::Quiesced { instance: id("a"), id: shot(1), epoch: Epoch(epoch) };
    world.refused(Command::Snapshot(quiesced(9)));
    world.ok(Command::Snapshot(quiesced(1)));
    let says = |number| VOLATILE_QUIESCED.of(&world.0.snapshots.get(&(id("a"), shot(number))).unwrap().spec.config);
    assert_eq!([says(1), says(2)], [Some(true), None]);
}

#[test]
fn an_instance_is_created_on_a_member_or_waits_for_one() {
    let on = |name: &str, node: NodeId| {
        let InstanceCommand::Create(instance) = create(name, Origin::Empty) else { panic!("it creates") };
        Command::Instance(InstanceCommand::CreateOn { instance, node })
    };
    let mut world = World::new();
    world.0.feature_level = 2;
    assert!(matches!(world.refused(on("b", B)), Rejected::FeatureLevel { .. }));
    world.0.feature_level = LEVEL_9;
    world.ok(on("b", B));
    world.ok(on("b", B));
    assert_eq!(world.get("b").placement.owner(), Some((B, Epoch(1))));
    world.ok(on("c", NodeId(9)));
    assert_eq!(world.get("c").placement.owner(), None, "the member is gone");
    world.ok(on("c", B));
    assert_eq!(world.get("c").placement.owner(), None, "a repeated command changes nothing");
}

#[test]
fn too_few_voters_are_reported_with_the_consequence() {
    let mut world = World::new();
    world.0.members.insert(NodeId(3), testing::member(NodeId(3), "third"));
    let causes = decision::warning::find_problems(&world.0, &[NodeId(1), B], Timestamp(10));
    assert!(causes.values().any(|why| why.contains("one more failure stops the cluster")), "{causes:?}");
}
