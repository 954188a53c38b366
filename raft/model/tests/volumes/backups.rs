//! Backups of instances and volumes: how they come and go, and what ends them.

use basalt_model::backup::{Options, Subject};
use basalt_model::command::{BackupCommand, InstanceCommand, SnapshotCommand};
use basalt_model::instance::{Intent, MovePlan};
use basalt_model::snapshot::Stage;
use basalt_model::target::PlacementTarget;
use basalt_model::volume::Report;
use basalt_model::{BackupName, Command, Epoch, Rejected, SnapshotId, Timestamp, VolumeId};

use crate::volumes::world::{B, World, delete, id, report, run, shot, volume};

fn backup(volume: VolumeId, number: u128, name: &str) -> Command {
    let id = shot(number);
    let name = BackupName::new(name).unwrap();
    let at = Timestamp(5);
    let expires_at = Timestamp(9);
    Command::Backup(BackupCommand::Create { volume, id, name, options: Options::default(), at, expires_at })
}

fn remove(volume: VolumeId, number: u128) -> Command {
    Command::Backup(BackupCommand::Delete { volume, id: shot(number) })
}

/// What the owner of instance `a` reports on a backup.
fn reported(world: &World, number: u128, notify: impl FnOnce(Epoch, SnapshotId) -> SnapshotCommand) -> Command {
    let (_, epoch) = world.get("a").placement.owner().unwrap();
    Command::Snapshot(notify(epoch, shot(number)))
}

fn stages(world: &World, volume: VolumeId) -> Vec<Stage> {
    world.0.backups_of(volume).map(|backup| backup.stage.clone()).collect()
}

#[test]
fn a_backup_of_an_instance_comes_and_goes() {
    let mut world = World::new();
    let instance = world.get("a").id;
    let new = backup(instance.into(), 1, "backup0");
    world.ok(new.clone());
    world.ok(new.clone());
    assert!(matches!(world.refused(backup(instance.into(), 2, "backup0")), Rejected::AlreadyExists { .. }));
    world.ok(reported(&world, 1, |epoch, id| SnapshotCommand::Taken { instance, id, epoch, size: 1 }));
    assert_eq!(stages(&world, instance.into()), [Stage::Ready]);
    assert_eq!(world.0.snapshots_of_instance(instance).count(), 0, "users do not see it among the snapshots");
    let kept = world.0.backups_of(instance).next().unwrap().subject.clone();
    assert_eq!(kept, Subject::Instance(Box::new(world.get("a").spec.clone())));
    world.ok(remove(instance.into(), 1));
    world.ok(reported(&world, 1, |epoch, id| SnapshotCommand::Forget { instance, id, epoch }));
    assert!(world.0.backups.is_empty());
    world.ok(remove(instance.into(), 1));
    assert!(matches!(world.refused(new), Rejected::Stale(_)), "it does not come back");
}

#[test]
fn a_backup_that_cannot_be_taken_frees_its_name() {
    let mut world = World::new();
    let instance = world.get("a").id;
    world.ok(backup(instance.into(), 1, "daily"));
    let reason = "no space".to_owned();
    world.ok(reported(&world, 1, |epoch, id| SnapshotCommand::Failed { instance, id, epoch, reason: reason.clone() }));
    assert_eq!(stages(&world, instance.into()), [Stage::Failed { reason }]);
    world.ok(backup(instance.into(), 2, "daily"));
}

#[test]
fn a_backup_in_place_needs_no_snapshot() {
    let mut world = World::new();
    let volume = world.get("a").id.into();
    let name = BackupName::new("backup0").unwrap();
    let options = Options { reads_without_snapshot: true, ..Options::default() };
    let id = shot(1);
    let at = Timestamp(5);
    let expires_at = Timestamp(9);
    world.ok(Command::Backup(BackupCommand::Create { volume, id, name, options, at, expires_at }));
    assert_eq!(stages(&world, volume), [Stage::Ready]);
}

#[test]
fn a_volume_takes_its_backups_along_when_it_is_deleted() {
    let mut world = World::new();
    world.made(volume(1, "data"));
    world.ok(backup(id(1), 1, "backup0"));
    world.ok(report(1, Report::SnapshotTaken { snapshot: shot(1), size: 1 }));
    assert_eq!(stages(&world, id(1)), [Stage::Ready]);
    world.ok(backup(id(1), 2, "backup1"));
    world.ok(remove(id(1), 2));
    world.ok(report(1, Report::SnapshotRemoved(shot(2))));
    assert_eq!(world.0.backups.len(), 1);
    world.ok(delete(1));
    world.ok(report(1, Report::Gone));
    assert!(world.0.backups.is_empty());
}

#[test]
fn a_move_ends_backups() {
    let mut world = World::new();
    let found = world.get("a").clone();
    world.ok(backup(found.id.into(), 1, "backup0"));
    world.ok(reported(&world, 1, |epoch, id| SnapshotCommand::Taken { instance: found.id, id, epoch, size: 1 }));
    let plan =
        MovePlan { placement_target: PlacementTarget::Any, project: found.project, name: found.name, spec: found.spec };
    let begin = InstanceCommand::Move { id: found.id, to: Some(B), plan: Box::new(plan), expected_generation: None };
    world.ok(Command::Instance(begin));
    assert_eq!(stages(&world, found.id.into()), [Stage::Ready], "an aborted move changes nothing");
    let target_epoch = world.get("a").placement.current_move().unwrap().target_epoch;
    let commit = InstanceCommand::CommitMove { id: found.id, target_epoch, at: Timestamp(9) };
    world.ok(Command::Instance(commit));
    assert_eq!(stages(&world, found.id.into()), [Stage::Deleting]);
    world.ok(run("a", Intent::Deleted));
    let (_, epoch) = world.get("a").placement.owner().unwrap();
    world.ok(Command::Instance(InstanceCommand::Forget { id: found.id, epoch }));
    assert!(world.0.backups.is_empty());
}
