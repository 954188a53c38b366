//! Root file systems that are replaced in place: rebuilds and refreshes.

use basalt_model::command::{InstanceCommand, SnapshotCommand};
use basalt_model::instance::{CopyOf, Intent, Origin, Phase, Placement, Report, Spec};
use basalt_model::level::LEVEL_9;
use basalt_model::snapshot::{Snapshot, Stage};
use basalt_model::{Command, Epoch, Fingerprint, Generation, Rejected, SnapshotName, Timestamp};

use crate::records::world::{A, World, copy_of_a, id, run, shot, take, taken};

fn rebuild(world: &World, origin: Origin, snapshots_too: bool) -> Command {
    let spec = Box::new(Spec { origin, ..world.get("a").spec.clone() });
    Command::Instance(InstanceCommand::Rebuild {
        id: id("a"),
        spec,
        deletes_snapshots: snapshots_too,
        at: Timestamp(9),
        expected_generation: None,
    })
}

/// A copy `b` of what `a` is, with a snapshot of its own.
fn with_b() -> World {
    let mut world = World::new();
    world.create("b", Origin::Empty);
    world.report(id("b"), 1, 0);
    let name = SnapshotName::new("theirs").unwrap();
    let instance = id("b");
    let shot = shot(50);
    let at = Timestamp(5);
    let take = SnapshotCommand::Create { instance, id: shot, name, at, expires_at: Timestamp::NEVER };
    world.ok(Command::Snapshot(take));
    world.ok(Command::Snapshot(SnapshotCommand::Taken { instance, id: shot, epoch: Epoch(1), size: 1 }));
    world
}

fn copy_of_b() -> Origin {
    Origin::Copy(Box::new(CopyOf {
        source: id("b"),
        source_snapshot: None,
        snapshot_id_pairs: vec![(shot(50), shot(51))],
    }))
}

#[test]
fn a_root_that_is_recreated_has_an_epoch_of_its_own() {
    let mut world = with_b();
    world.snapshot(1);
    let lossy = rebuild(&world, Origin::Empty, false);
    world.busy(lossy, "has snapshots");
    let refresh = rebuild(&world, copy_of_b(), true);
    world.ok(refresh);
    let found = world.get("a").clone();
    assert_eq!(found.placement, Placement::On { node: A, epoch: Epoch(2) });
    assert!(found.replaces_root() && !found.has_root_volume() && !found.is_settled());
    assert_eq!(found.spec.origin, copy_of_b());
    // What it had is gone, and what comes is not there yet.
    let stages: Vec<_> = world.0.snapshots_of_instance(id("a")).map(|s| (s.id, s.stage.clone())).collect();
    assert_eq!(stages, [(shot(51), Stage::Receiving)]);
    assert!(matches!(world.refused(take(1)), Rejected::Stale(_)));
    // The source cannot be deleted, and the previous owner's reports no longer count.
    let gone = SnapshotCommand::Delete { instance: id("b"), id: shot(50) };
    world.busy(Command::Snapshot(gone), "copied to instance a");
    let old = Report {
        epoch: Epoch(1),
        generation: Generation(1),
        phase: Phase::Stopped,
        is_root_created: true,
        request_number: 1,
        reason: None,
        at: Timestamp(9),
    };
    let old = Command::Instance(InstanceCommand::Report { id: id("a"), report: old });
    assert!(matches!(world.refused(old), Rejected::Stale(_)));
    let again = rebuild(&world, Origin::Empty, true);
    world.busy(again, "must be stopped");
    world.report(id("a"), 2, 1);
    assert!(world.get("a").has_root_volume() && world.get("a").is_settled());
    assert!(world.0.snapshots.get(&(id("a"), shot(51))).unwrap().is_ready());
    assert!(world.0.instance_copy_sources.is_empty());
    // Once more, from nothing: no epoch comes twice.
    world.ok(Command::Snapshot(SnapshotCommand::Delete { instance: id("a"), id: shot(51) }));
    let again = rebuild(&world, Origin::Empty, true);
    world.ok(again);
    assert_eq!(world.get("a").placement, Placement::On { node: A, epoch: Epoch(3) });
}

/// The owner's report on request 1 of the rebuild under `epoch`.
fn rebuild_failed(epoch: u64) -> Report {
    Report {
        epoch: Epoch(epoch),
        generation: Generation(2),
        phase: Phase::Failed,
        is_root_created: false,
        request_number: 1,
        reason: Some("the source is gone".into()),
        at: Timestamp(9),
    }
}

/// Below feature level 9, nothing is left to go back to.
#[test]
fn a_rebuild_that_failed_is_over_until_the_next_request() {
    let mut world = with_b();
    world.ok(rebuild(&world, copy_of_b(), true));
    assert!(world.get("a").is_being_rebuilt());
    world.ok(Command::Instance(InstanceCommand::Report { id: id("a"), report: rebuild_failed(2) }));
    assert!(!world.get("a").has_root_volume() && !world.get("a").is_being_rebuilt());
    world.ok(rebuild(&world, Origin::Empty, true));
    assert!(world.get("a").is_being_rebuilt());
}

#[test]
fn a_root_whose_rebuild_fails_comes_back_with_its_snapshots() {
    let mut world = with_b();
    world.0.feature_level = LEVEL_9;
    world.snapshot(1);
    world.snapshot(2);
    world.ok(Command::Snapshot(SnapshotCommand::Delete { instance: id("a"), id: shot(2) }));
    let before = world.get("a").clone();
    let stages =
        |world: &World| world.0.snapshots_of_instance(id("a")).map(|s| (s.id, s.stage.clone())).collect::<Vec<_>>();
    let had = stages(&world);
    let abort = |epoch| Command::Instance(InstanceCommand::AbortRebuild { id: id("a"), report: rebuild_failed(epoch) });
    assert!(matches!(world.refused(abort(1)), Rejected::Stale(_)), "there is none");
    world.ok(rebuild(&world, copy_of_b(), true));
    let found = world.get("a").clone();
    assert!(found.replaces_root() && !found.has_root_volume());
    assert_eq!(stages(&world), [(shot(1), Stage::Obsolete), (shot(2), Stage::Deleting), (shot(51), Stage::Receiving)]);
    assert!(matches!(world.refused(abort(1)), Rejected::Stale(_)), "that is over");
    // A user's change meanwhile is not lost.
    let mut spec = found.spec;
    spec.description = "changed".into();
    world.ok(Command::Instance(InstanceCommand::UpdateSpec {
        id: id("a"),
        expected_generation: None,
        spec: Box::new(spec),
    }));
    world.ok(abort(2));
    let kept = world.get("a").clone();
    assert_eq!(kept.placement.owner(), Some((A, Epoch(2))), "no epoch comes twice");
    assert_eq!(
        (kept.pending.kept_root_epoch, kept.phase(), kept.has_root_volume()),
        (Some(Epoch(1)), Some(Phase::Stopped), true)
    );
    assert_eq!((&kept.spec.origin, kept.spec.description.as_str()), (&before.spec.origin, "changed"));
    assert_eq!(stages(&world), had);
    assert!(world.0.instance_copy_sources.is_empty(), "the source is free again");
    // The next one replaces the same volume, and takes all that was its own with it.
    let again = CopyOf { source: id("b"), source_snapshot: None, snapshot_id_pairs: vec![(shot(50), shot(52))] };
    world.ok(rebuild(&world, Origin::Copy(Box::new(again)), true));
    assert_eq!(world.get("a").pending.former_root.as_ref().unwrap().epoch, Epoch(1));
    world.report(id("a"), 3, 2);
    assert_eq!((&world.get("a").pending.former_root, world.get("a").pending.kept_root_epoch), (&None, None));
    assert_eq!(stages(&world), [(shot(2), Stage::Deleting), (shot(52), Stage::Ready)]);
    assert!(matches!(world.refused(take(1)), Rejected::Stale(_)));
}

fn refresh(snapshots: &[(u128, u128)], obsolete: &[u128]) -> Command {
    let snapshots = snapshots.iter().map(|(old, new)| (shot(*old), shot(*new))).collect();
    let source = Box::new(CopyOf { source: id("b"), source_snapshot: None, snapshot_id_pairs: snapshots });
    let obsolete = obsolete.iter().copied().map(shot).collect();
    Command::Instance(InstanceCommand::Refresh {
        id: id("a"),
        source,
        obsolete_snapshots: obsolete,
        expected_generation: None,
    })
}

#[test]
fn a_refresh_replaces_what_the_source_has_no_more() {
    for failed in [None, Some("no space".to_owned())] {
        let mut world = with_b();
        assert!(matches!(world.refused(refresh(&[], &[])), Rejected::FeatureLevel { .. }));
        world.0.feature_level = LEVEL_9;
        let about = ("image.os".to_owned(), "Debian".to_owned());
        world.0.instances.get_mut(&id("b")).unwrap().spec.config.extend([about]);
        world.snapshot(1);
        world.snapshot(2);
        let instance = id("a");
        let name = SnapshotName::new("theirs").unwrap();
        world.ok(Command::Snapshot(SnapshotCommand::Rename { instance, id: shot(1), name: name.clone() }));
        assert!(matches!(world.refused(refresh(&[(50, 51)], &[])), Rejected::AlreadyExists { .. }));
        world.ok(refresh(&[(50, 51)], &[1]));
        let stages =
            |world: &World| world.0.snapshots_of_instance(id("a")).map(|s| (s.id, s.stage.clone())).collect::<Vec<_>>();
        assert_eq!(stages(&world), [(shot(1), Stage::Obsolete), (shot(2), Stage::Ready), (shot(51), Stage::Receiving)]);
        // The reply was lost, and the proposer asks again.
        world.ok(refresh(&[(50, 51)], &[1]));
        world.busy(refresh(&[], &[]), "must be stopped");
        world.busy(take(3), "being refreshed");
        world.busy(Command::Snapshot(SnapshotCommand::Rename { instance, id: shot(2), name }), "being refreshed");
        world.busy(
            Command::Snapshot(SnapshotCommand::Delete { instance: id("b"), id: shot(50) }),
            "copied to instance a",
        );
        // The owner's report on an earlier request ends nothing.
        world.report(id("a"), 1, 0);
        assert!(
            world.get("a").has_root_volume()
                && !world.get("a").is_settled()
                && !world.0.instance_copy_sources.is_empty()
        );
        let epoch = Epoch(1);
        let generation = Generation(1);
        let at = Timestamp(9);
        let report = Report {
            epoch,
            generation,
            phase: Phase::Stopped,
            is_root_created: true,
            request_number: 1,
            reason: failed.clone().map(Into::into),
            at,
        };
        world.ok(Command::Instance(InstanceCommand::Report { id: id("a"), report }));
        let ended = world.get("a");
        assert_eq!((ended.phase(), ended.is_settled()), (Some(Phase::Stopped), true));
        assert_eq!((&ended.pending.refresh, &ended.pending.refresh_failure), (&None, &failed));
        assert_eq!(ended.spec.config.contains_key("image.os"), failed.is_none());
        assert!(world.0.instance_copy_sources.is_empty());
        let left = match failed {
            None => vec![(shot(1), Stage::Deleting), (shot(2), Stage::Ready), (shot(51), Stage::Ready)],
            Some(_) => vec![(shot(1), Stage::Ready), (shot(2), Stage::Ready)],
        };
        assert_eq!(stages(&world), left);
    }
}

#[test]
fn a_refresh_may_come_from_outside() {
    for failed in [None, Some("the other server has gone".to_owned())] {
        let mut world = with_b();
        let theirs = world.0.snapshots.get(&(id("b"), shot(50))).unwrap();
        let sent = Snapshot { id: shot(51), volume: id("a").into(), stage: Stage::Pending, ..theirs.clone() };
        let receive = |request, obsolete: &[u128]| {
            let id = id("a");
            let snapshots = vec![sent.clone()];
            let obsolete = obsolete.iter().copied().map(shot).collect();
            Command::Instance(InstanceCommand::RefreshFromExternal {
                id,
                request_number: request,
                snapshots,
                obsolete_snapshots: obsolete,
            })
        };
        assert!(matches!(world.refused(receive(1, &[])), Rejected::FeatureLevel { .. }));
        world.0.feature_level = LEVEL_9;
        world.snapshot(1);
        assert!(matches!(world.refused(receive(2, &[])), Rejected::Stale(_)), "somebody else was faster");
        world.ok(receive(1, &[1]));
        // The reply was lost, and the proposer asks again.
        world.ok(receive(1, &[1]));
        world.busy(receive(2, &[]), "must be stopped");
        assert!(world.0.instance_copy_sources.is_empty(), "nothing here is its source");
        let epoch = Epoch(1);
        let generation = Generation(1);
        let at = Timestamp(9);
        let report = Report {
            epoch,
            generation,
            phase: Phase::Stopped,
            is_root_created: true,
            request_number: 1,
            reason: failed.clone().map(Into::into),
            at,
        };
        world.ok(Command::Instance(InstanceCommand::Report { id: id("a"), report }));
        assert_eq!(world.get("a").pending.refresh_failure, failed);
        let stages: Vec<_> = world.0.snapshots_of_instance(id("a")).map(|s| (s.id, s.stage.clone())).collect();
        match failed {
            None => assert_eq!(stages, [(shot(1), Stage::Deleting), (shot(51), Stage::Ready)]),
            Some(_) => assert_eq!(stages, [(shot(1), Stage::Ready)]),
        }
    }
}

#[test]
fn what_cannot_be_recreated() {
    let mut world = with_b();
    let itself = rebuild(&world, copy_of_a(&[], None), true);
    assert!(matches!(world.refused(itself), Rejected::Invalid { field, .. } if field == "source"));
    let unknown = Origin::Image(Fingerprint::new("c".repeat(64)).unwrap());
    let unknown = rebuild(&world, unknown, true);
    assert!(matches!(world.refused(unknown), Rejected::NotFound { .. }));
    world.snapshot(1);
    world.ok(take(2));
    let busy = rebuild(&world, Origin::Empty, true);
    world.busy(busy, "snapshot taken");
    world.ok(taken(2));
    world.ok(run(Intent::Running));
    let starting = rebuild(&world, Origin::Empty, true);
    world.busy(starting, "must be stopped");
}

#[test]
fn a_remake_that_failed_is_tried_with_something_else() {
    let mut world = World::new();
    let first = rebuild(&world, Origin::Empty, false);
    world.ok(first);
    let failed = Report {
        epoch: Epoch(2),
        generation: Generation(2),
        phase: Phase::Failed,
        is_root_created: false,
        request_number: 1,
        reason: Some("no space".into()),
        at: Timestamp(9),
    };
    world.ok(Command::Instance(InstanceCommand::Report { id: id("a"), report: failed }));
    let second = rebuild(&world, Origin::Empty, false);
    world.ok(second);
    assert_eq!(world.get("a").pending.rebuild_epoch, Some(Epoch(3)));
}
