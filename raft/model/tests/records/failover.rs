//! Instances of lost members.

use basalt_model::command::{FailoverCommand, InstanceCommand, MemberCommand, VolumeCommand};
use basalt_model::decision::warning::find_problems;
use basalt_model::evacuation::{Evacuation, Stage};
use basalt_model::failover::DecisionRound;
use basalt_model::instance::{CopyOf, Intent, LiveStage, Origin, Phase, Report, StopMode};
use basalt_model::level::{LEVEL_9, LEVEL_10};
use basalt_model::member::{Duty, Health};
use basalt_model::target::PlacementTarget;
use basalt_model::volume::{self, CustomVolume};
use basalt_model::warning::Kind;
use basalt_model::{Command, Epoch, NodeId, Rejected, Timestamp, testing};

use crate::records::world::{A, B, World, abort, id, run, shot, take};

const ROUND: DecisionRound = DecisionRound { term: 3, number: 1 };
const OFFLINE: Health = Health::Offline { since: Timestamp(5) };

/// An instance that runs on the first member, and of which the second one has a copy.
fn copied() -> World {
    let mut world = World::new();
    world.0.feature_level = LEVEL_9;
    world.ok(run(Intent::Running));
    world.phase(Phase::Running, 1);
    world.ok(copies("a", B));
    world.ok(begin(ROUND));
    world
}

fn copies(name: &str, node: NodeId) -> Command {
    Command::Instance(InstanceCommand::SetStandbys { id: id(name), nodes: [node].into() })
}

fn begin(round: DecisionRound) -> Command {
    Command::Failover(FailoverCommand::BeginRound { round, max_lease_ms: 20_000 })
}

fn guard(name: &str, epoch: u64) -> Command {
    Command::Failover(FailoverCommand::SetLeaseGuard { id: id(name), epoch: Epoch(epoch), is_guarded: true })
}

fn fence(node: NodeId, at: u64) -> Command {
    Command::Failover(FailoverCommand::Fence { node, at: Timestamp(at), planned_members: Default::default() })
}

fn take_over(name: &str, epoch: u64, to: NodeId, round: DecisionRound) -> Command {
    Command::Failover(FailoverCommand::TakeOver { id: id(name), epoch: Epoch(epoch), to, round })
}

/// The second member has made the disk of its copy, with these snapshots.
fn complete(target_epoch: u64, snapshots: &[u128]) -> Command {
    let snapshots = snapshots.iter().copied().map(shot).collect();
    let target_epoch = Epoch(target_epoch);
    let at = Timestamp(9);
    Command::Failover(FailoverCommand::Complete { id: id("a"), target_epoch, kept_snapshots: snapshots, at })
}

fn health(id: NodeId, health: Health) -> Command {
    Command::Member(MemberCommand::SetHealth { id, health })
}

/// Placement on this member alone.
fn only(world: &World, node: NodeId) -> PlacementTarget {
    PlacementTarget::Member(world.0.members.get(&node).unwrap().name.clone())
}

#[test]
fn a_guarded_instance_goes_on_with_its_copy() {
    let mut world = copied();
    world.0.instances.get_mut(&id("a")).unwrap().placement_target = only(&world, A);
    world.busy(take_over("a", 1, B, ROUND), "may still run");
    assert!(matches!(world.refused(guard("a", 2)), Rejected::Stale(_)));
    world.ok(guard("a", 1));
    assert!(world.get("a").is_lease_guarded());
    world.ok(take_over("a", 1, B, ROUND));
    let lost = world.get("a");
    assert_eq!(lost.placement.current_move().unwrap().stage(), Some(LiveStage::Lost));
    assert!(
        lost.placement.owner() == Some((A, Epoch(1))) && !lost.placement.is_supervised(),
        "until the copy is complete"
    );
    for command in [run(Intent::Stopped), take_over("a", 1, B, ROUND), take(1)] {
        world.busy(command, "being moved");
    }
    assert!(matches!(world.refused(complete(3, &[])), Rejected::Stale(_)));
    for _ in 0..2 {
        world.ok(complete(2, &[]));
    }
    let moved = world.get("a");
    assert_eq!((moved.placement.owner(), &moved.placement_target), (Some((B, Epoch(2))), &only(&world, B)));
    assert_eq!(
        (moved.desired_run.intent, moved.desired_run.start_number, moved.is_settled()),
        (Intent::Running, 2, false),
        "it has to start"
    );
    assert!(!moved.is_lease_guarded(), "its target has not said so");
    assert!(moved.pending.abandoned_epochs.contains(&Epoch(1)), "the first member may still have its disk");
    assert_eq!(world.0.standby_members_of(id("a")).count(), 0);
}

#[test]
fn the_disk_of_a_rebuild_that_has_failed_is_known_too() {
    let mut world = copied();
    world.0.instances.get_mut(&id("a")).unwrap().pending.kept_root_epoch = Some(Epoch(0));
    world.ok(guard("a", 1));
    world.ok(take_over("a", 1, B, ROUND));
    world.ok(complete(2, &[]));
    assert_eq!(world.get("a").pending.abandoned_epochs, [Epoch(0), Epoch(1)].into());
}

#[test]
fn snapshots_that_the_copy_lacks_are_lost() {
    let mut world = copied();
    world.snapshot(1);
    world.snapshot(2);
    world.ok(take(3));
    world.ok(guard("a", 1));
    world.ok(take_over("a", 1, B, ROUND));
    world.ok(complete(2, &[1]));
    let kept: Vec<_> = world.0.snapshots_of_instance(id("a")).map(|snapshot| snapshot.id).collect();
    assert_eq!(kept, [shot(1), shot(3)], "the target takes the third one");
    assert!(world.0.snapshot_tombstones.contains_key(&shot(2)));
}

#[test]
fn a_guest_that_was_paused_or_evacuated_starts_at_its_target() {
    for is_paused in [true, false] {
        let mut world = copied();
        world.ok(run(if is_paused { Intent::Frozen } else { Intent::Stopped }));
        world.phase(if is_paused { Phase::Frozen } else { Phase::Stopped }, 2);
        let origin = A;
        let target = PlacementTarget::Any;
        let stage = Stage::Idle;
        let order = Timestamp(1);
        let evacuation = Evacuation {
            origin_member: origin,
            original_placement_target: target,
            starts_afterwards: true,
            stage,
            ordered_at: order,
            failure: None,
        };
        world.0.instances.get_mut(&id("a")).unwrap().pending.evacuation =
            if is_paused { None } else { Some(evacuation) };
        world.ok(guard("a", 1));
        let asked = |world: &World| (world.get("a").desired_run.intent, world.get("a").pending.evacuation.clone());
        let (_, before) = asked(&world);
        world.ok(take_over("a", 1, B, ROUND));
        world.ok(abort(2));
        let stays = if is_paused { Intent::Running } else { Intent::Stopped };
        assert_eq!(asked(&world), (stays, before.clone()), "its member is still being maintained");
        world.ok(take_over("a", 1, B, ROUND));
        world.ok(complete(3, &[]));
        assert_eq!(asked(&world), (Intent::Running, before), "a restore of its member brings it back");
        assert!(!world.get("a").is_settled(), "paused: {is_paused}");
    }
}

#[test]
fn an_evacuation_is_over_if_its_member_takes_over() {
    let mut world = copied();
    let target = only(&world, B);
    let stage = Stage::Idle;
    let order = Timestamp(1);
    let evacuation = Evacuation {
        origin_member: B,
        original_placement_target: target.clone(),
        starts_afterwards: true,
        stage,
        ordered_at: order,
        failure: None,
    };
    world.0.instances.get_mut(&id("a")).unwrap().pending.evacuation = Some(evacuation);
    world.ok(guard("a", 1));
    world.ok(take_over("a", 1, B, ROUND));
    world.ok(complete(2, &[]));
    let back = world.get("a");
    assert_eq!((&back.placement_target, &back.pending.evacuation), (&target, &None), "as its user had chosen before");
}

#[test]
fn a_guest_that_was_stopped_to_be_moved_is_to_run() {
    let mut web = testing::instance("web");
    for (starts, moves, expected) in [(true, true, true), (false, true, false), (true, false, false)] {
        let origin = A;
        let target = PlacementTarget::Any;
        let stage = Stage::Leaving { from: A, moves_away: moves };
        let order = Timestamp(1);
        web.pending.evacuation = Some(Evacuation {
            origin_member: origin,
            original_placement_target: target,
            starts_afterwards: starts,
            stage,
            ordered_at: order,
            failure: None,
        });
        assert_eq!(web.should_run(), expected, "it starts: {starts}, it moves: {moves}");
    }
}

#[test]
fn a_restore_fails_if_its_member_is_lost() {
    let mut world = copied();
    world.snapshot(1);
    let before = world.get("a").spec.clone();
    let mut spec = Box::new(before.clone());
    spec.config = testing::map(&[("user.when", "then")]);
    let a = id("a");
    let stop = StopMode::default();
    world.ok(Command::Instance(InstanceCommand::Restore { id: a, snapshot: shot(1), spec, stop_mode: stop }));
    world.ok(guard("a", 1));
    world.ok(take_over("a", 1, B, ROUND));
    let held = world.get("a").report.clone().unwrap();
    let done = Report { request_number: 2, at: Timestamp(9), ..held };
    let late = world.refused(Command::Instance(InstanceCommand::Report { id: a, report: done }));
    assert!(matches!(late, Rejected::Stale(_)), "the copy does not have that: {late}");
    world.ok(complete(2, &[1]));
    let moved = world.get("a");
    assert_eq!((&moved.spec, moved.pending_restore(), moved.is_settled()), (&before, None, false));
    assert!(moved.pending.restore_failure.as_ref().is_some_and(|why| why.contains("lost")));
}

#[test]
fn a_refresh_fails_if_its_member_is_lost() {
    let mut world = World::new();
    world.0.feature_level = LEVEL_9;
    world.create("b", Origin::Empty);
    world.report(id("b"), 1, 0);
    world.snapshot(1);
    world.ok(copies("a", B));
    world.ok(copies("b", B));
    world.ok(begin(ROUND));
    let source = Box::new(CopyOf { source: id("b"), source_snapshot: None, snapshot_id_pairs: Vec::new() });
    let refresh =
        InstanceCommand::Refresh { id: id("a"), source, obsolete_snapshots: vec![shot(1)], expected_generation: None };
    world.ok(Command::Instance(refresh));
    world.ok(health(A, OFFLINE));
    world.ok(fence(A, 7));
    world.ok(take_over("b", 1, B, ROUND));
    world.ok(take_over("a", 1, B, ROUND));
    world.ok(complete(2, &[1]));
    let moved = world.get("a");
    assert!(moved.pending.refresh.is_none() && world.0.instance_copy_sources.is_empty());
    assert!(moved.pending.refresh_failure.as_ref().is_some_and(|why| why.contains("lost")));
    assert!(
        world.0.snapshots_of_instance(id("a")).all(|snapshot| snapshot.is_ready()),
        "it stays, as the content does"
    );
    assert_eq!(world.0.snapshots_of_instance(id("a")).count(), 1);
}

#[test]
fn a_warning_names_each_disk_that_was_kept_until_it_is_deleted() {
    let mut world = World::new();
    let kept = CustomVolume { origin: volume::Origin::Abandoned, ..testing::volume("p", "a-lost-1") };
    let id = kept.id;
    let volume = Box::new(kept);
    let create = Command::Volume(VolumeCommand::Create { volume, snapshots: Vec::new() });
    world.0.feature_level = 2;
    assert!(matches!(world.refused(create.clone()), Rejected::FeatureLevel { .. }));
    world.0.feature_level = LEVEL_9;
    let reported =
        |world: &World| find_problems(&world.0, &[], Timestamp(9)).into_iter().find(|(c, _)| c.kind == Kind::LostDisk);
    assert!(reported(&world).is_none());
    world.ok(create);
    let (cause, message) = reported(&world).unwrap();
    assert_eq!((cause.entity.as_str(), cause.node), ("/1.0/storage-pools/p/volumes/custom/a-lost-1", Some(A)));
    assert!(message.contains("a-lost-1"), "{message}");
    world.ok(Command::Volume(VolumeCommand::Delete { id }));
    assert!(reported(&world).is_none());
}

#[test]
fn the_warning_about_a_kept_disk_says_whose_it_was() {
    let mut world = World::new();
    let mut db = testing::instance("db");
    let disk = testing::map(&[("type", "disk"), ("pool", "p"), ("source", "pgdata"), ("path", "/srv")]);
    db.spec.devices.insert("data".into(), disk);
    world.0.instances.insert(db.id, db);
    let data = testing::volume("p", "pgdata");
    world.0.volumes.insert(data.id, data);
    for (name, what) in [
        ("db-lost-1", "the root disk of instance db"),
        ("pgdata-lost-1", "volume pgdata of instance db"),
        ("renamed", "a root disk or volume"),
    ] {
        let volume = CustomVolume { origin: volume::Origin::Abandoned, ..testing::volume("p", name) };
        world.0.volumes.insert(volume.id, volume);
        let mut all = find_problems(&world.0, &[], Timestamp(9)).into_iter();
        let (_, message) = all.find(|(cause, _)| cause.entity.ends_with(name)).unwrap();
        assert!(message.contains(what), "{message}");
    }
}

#[test]
fn only_decisions_of_the_last_round_count() {
    let mut world = copied();
    world.ok(guard("a", 1));
    let next = DecisionRound { number: 2, ..ROUND };
    world.ok(begin(next));
    world.ok(begin(next));
    assert!(matches!(world.refused(begin(ROUND)), Rejected::Stale(_)));
    assert!(
        matches!(world.refused(take_over("a", 1, B, ROUND)), Rejected::Stale(_)),
        "the lease may have been renewed"
    );
    assert!(
        matches!(world.refused(begin(DecisionRound { term: 2, number: 9 })), Rejected::Stale(_)),
        "of a former leader"
    );
    world.ok(take_over("a", 1, B, next));
}

#[test]
fn only_a_member_that_can_go_on_takes_over() {
    let mut world = copied();
    world.ok(guard("a", 1));
    let stale = |world: &mut World, command: Command, because: &str| {
        let why = world.refused(command);
        assert!(matches!(why, Rejected::Stale(_)) && why.to_string().contains(because), "{why}");
    };
    stale(&mut world, take_over("a", 2, B, ROUND), "another home");
    stale(&mut world, take_over("a", 1, NodeId(9), ROUND), "keeps no copy");
    world.ok(health(B, OFFLINE));
    stale(&mut world, take_over("a", 1, B, ROUND), "offline, too");
    world.ok(health(B, Health::Online));
    world.ok(Command::Member(MemberCommand::SetDuty { id: B, duty: Duty::Evacuated }));
    stale(&mut world, take_over("a", 1, B, ROUND), "evacuated");
    world.ok(Command::Member(MemberCommand::SetDuty { id: B, duty: Duty::Active }));
    // Its root is not made yet.
    world.create("b", Origin::Empty);
    world.ok(copies("b", B));
    world.ok(guard("b", 1));
    world.busy(take_over("b", 1, B, ROUND), "no root file system");
    world.ok(take_over("a", 1, B, ROUND));
}

#[test]
fn a_copy_that_cannot_be_used_leaves_the_instance_where_it_was() {
    let mut world = copied();
    world.ok(guard("a", 1));
    world.ok(take_over("a", 1, B, ROUND));
    world.ok(abort(2));
    let back = world.get("a");
    assert_eq!((back.placement.owner(), back.is_lease_guarded()), (Some((A, Epoch(1))), true));
    assert!(matches!(world.refused(complete(2, &[])), Rejected::Stale(_)));
    world.ok(take_over("a", 1, B, ROUND));
    world.ok(complete(3, &[]));
    assert_eq!(world.get("a").placement.owner(), Some((B, Epoch(3))));
}

#[test]
fn a_move_is_not_completed_with_a_copy() {
    let mut world = World::new();
    world.0.feature_level = LEVEL_9;
    world.ok(world.relocate(B, world.plan()));
    assert!(matches!(world.refused(complete(2, &[])), Rejected::Stale(_)));
}

#[test]
fn everything_is_taken_over_from_a_member_that_is_off() {
    let mut world = World::new();
    assert_eq!(world.refused(fence(A, 7)), Rejected::FeatureLevel { required_level: LEVEL_9, current_level: 2 });
    world.0.feature_level = LEVEL_9;
    world.ok(copies("a", B));
    world.ok(begin(ROUND));
    world.busy(fence(A, 7), "turn it off");
    assert!(matches!(world.refused(fence(NodeId(9), 7)), Rejected::NotFound { .. }));
    world.ok(health(A, OFFLINE));
    world.busy(take_over("a", 1, B, ROUND), "may still run");
    world.ok(fence(A, 7));
    world.ok(fence(A, 8));
    assert_eq!(world.0.failover.fenced_members.get(&A), Some(&Timestamp(7)));
    // Nobody guards it: it is stopped.
    world.ok(take_over("a", 1, B, ROUND));
    world.ok(complete(2, &[]));
    let moved = world.get("a");
    assert_eq!((moved.placement.owner(), moved.desired_run.intent), (Some((B, Epoch(2))), Intent::Stopped));
}

#[test]
fn a_member_that_is_back_or_gone_is_not_fenced() {
    let mut world = copied();
    world.ok(health(A, OFFLINE));
    world.ok(fence(A, 7));
    assert!(world.0.is_fenced(A));
    world.ok(health(A, Health::Online));
    assert!(!world.0.is_fenced(A));
    world.busy(take_over("a", 1, B, ROUND), "may still run");
    world.ok(health(A, OFFLINE));
    world.ok(fence(A, 9));
    world.ok(Command::Member(MemberCommand::Remove { id: A, force: true }));
    assert!(!world.0.is_fenced(A));
}

#[test]
fn what_is_deleted_on_a_member_that_is_off_is_gone_at_once() {
    for is_fenced_first in [false, true] {
        let mut world = copied();
        world.ok(health(A, OFFLINE));
        if is_fenced_first {
            world.ok(fence(A, 7));
        }
        world.ok(run(Intent::Deleted));
        if !is_fenced_first {
            assert!(world.0.instances.contains_key(&id("a")), "it may still run");
            world.ok(fence(A, 7));
        }
        assert!(!world.0.instances.contains_key(&id("a")) && world.0.instance_names.is_empty());
        // However many others are deleted meanwhile.
        world.0.instance_tombstones.remove(&id("a"));
        assert!(world.0.may_remove_volume_data(id("a").into(), Epoch(1)), "its member still has the disk");
        world.ok(health(A, Health::Online));
        world.ok(Command::Instance(InstanceCommand::Forget { id: id("a"), epoch: Epoch(1) }));
        assert!(world.0.leftover_root_disks.is_empty());
    }
}

#[test]
fn a_failover_is_recorded_as_the_cause_of_the_placement() {
    let mut world = copied();
    world.0.feature_level = LEVEL_10;
    for command in [guard("a", 1), take_over("a", 1, B, ROUND), complete(2, &[])] {
        world.ok(command);
    }
    let placed = world.get("a").pending.placement_reason.as_ref().unwrap();
    assert_eq!((placed.cause, placed.previous_owner), (basalt_model::instance::PlacementEvent::Failover, Some(A)));
}

#[test]
fn a_member_whose_instances_have_copies_is_fenced_before_its_removal() {
    let remove = || Command::Member(MemberCommand::Remove { id: A, force: true });
    copied().ok(remove());
    let mut world = copied();
    world.0.feature_level = LEVEL_10;
    assert!(world.refused(remove()).to_string().contains("would be lost with its standby copy"));
    world.ok(health(A, OFFLINE));
    world.ok(fence(A, 7));
    world.ok(remove());
}
