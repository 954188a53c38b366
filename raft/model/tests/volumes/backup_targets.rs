//! Scheduled backups: from the request to the result, and what becomes of them when the volume moves.

use basalt_model::backup_target::BackupTarget;
use basalt_model::command::{BackupTargetCommand, InstanceCommand, SnapshotCommand};
use basalt_model::generation::Expect;
use basalt_model::instance::Intent;
use basalt_model::snapshot::Stage;
use basalt_model::testing::{self, map};
use basalt_model::volume::{CopyOf, CustomVolume, Origin, Report};
use basalt_model::{BackupTargetName, Command, Epoch, Generation, Rejected, Timestamp, VolumeId};

use crate::volumes::world::{B, World, create, delete, id, mount, report, run, shot, update, volume};

fn backup_target() -> BackupTargetName {
    testing::backup_target("nas").name
}

fn with_backup_target() -> World {
    let mut world = World::new();
    let put =
        BackupTargetCommand::Put { backup_target: Box::new(testing::backup_target("nas")), expect: Expect::Absent };
    world.ok(Command::BackupTarget(put));
    world
}

fn begin(volume: VolumeId, number: u128) -> Command {
    Command::BackupTarget(BackupTargetCommand::Begin {
        backup_target: backup_target(),
        volume,
        id: shot(number),
        at: Timestamp(5),
    })
}

fn end(volume: VolumeId, number: u128, failed: Option<&str>) -> Command {
    let failed = failed.map(str::to_owned);
    Command::BackupTarget(BackupTargetCommand::End {
        backup_target: backup_target(),
        volume,
        id: shot(number),
        at: Timestamp(7),
        failure: failed,
    })
}

/// When the last good backup was made, and why the last one failed.
fn outcome(world: &World, volume: VolumeId) -> (u64, Option<String>) {
    let series = world.0.backup_series.get(&(volume, backup_target())).unwrap();
    assert_eq!(series.running_backup_id, None);
    (series.last_success_at.0, series.last_attempt.clone().unwrap().failure)
}

#[test]
fn a_scheduled_backup_is_a_snapshot_that_nobody_sees() {
    let mut world = with_backup_target();
    let instance = world.get("a").id;
    let of = VolumeId::from(instance);
    world.ok(begin(of, 1));
    world.ok(begin(of, 1));
    world.busy(begin(of, 2), "is still being made");
    let epoch = Epoch(1);
    world.ok(Command::Snapshot(SnapshotCommand::Taken { instance, id: shot(1), epoch, size: 1 }));
    let backup = world.0.backups_of(of).next().unwrap().clone();
    assert!(backup.is_ready() && world.0.is_being_sent_to_backup_target(&backup));
    world.ok(end(of, 1, None));
    world.ok(end(of, 1, Some("it comes twice")));
    assert_eq!(outcome(&world, of), (7, None));
    assert_eq!(world.0.backups_of(of).next().unwrap().stage, Stage::Deleting);
    world.ok(begin(of, 1));
    assert_eq!(outcome(&world, of), (7, None), "a late copy of the request begins nothing");
    world.ok(begin(of, 2));
    world.ok(end(of, 2, Some("full")));
    assert_eq!(outcome(&world, of), (7, Some("full".into())));
    world.ok(run("a", Intent::Deleted));
    world.ok(Command::Instance(InstanceCommand::Forget { id: instance, epoch }));
    assert!(world.0.backup_series.is_empty());
}

#[test]
fn a_target_stays_while_something_names_it() {
    let mut world = with_backup_target();
    world.made(volume(1, "data"));
    world.ok(update(1, &[("backups.target", "nas")]));
    world.busy(
        Command::BackupTarget(BackupTargetCommand::Remove(backup_target())),
        "is used by /1.0/storage-pools/p/volumes/custom/data",
    );
    world.ok(update(1, &[]));
    world.ok(begin(id(1), 1));
    world.ok(Command::BackupTarget(BackupTargetCommand::Remove(backup_target())));
    assert!(world.0.backup_series.is_empty());
    assert_eq!(world.0.backups_of(id(1)).next().unwrap().stage, Stage::Deleting);
    assert!(matches!(world.refused(begin(id(1), 2)), Rejected::NotFound { .. }));
}

#[test]
fn a_target_stays_where_it_is() {
    let mut world = with_backup_target();
    let put = |backup_target, generation| {
        Command::BackupTarget(BackupTargetCommand::Put {
            backup_target: Box::new(backup_target),
            expect: Expect::Present(Some(generation)),
        })
    };
    let other = BackupTarget { owner: Some(B), ..testing::backup_target("nas") };
    let first = Generation(1);
    assert!(matches!(world.refused(put(other, first)), Rejected::Invalid { .. }));
    let config = map(&[("path", "/srv/backups"), ("keep.daily", "3")]);
    let edited = BackupTarget { config, ..testing::backup_target("nas") };
    world.ok(put(edited.clone(), first));
    assert_eq!(world.0.backup_targets.get(&backup_target()).unwrap().retention().daily, 3);
    assert!(matches!(world.refused(put(edited, first)), Rejected::Changed { .. }));
}

/// The data of a volume stay the same, so only what has changed since then has to be sent.
#[test]
fn a_moved_volume_goes_on_with_its_series() {
    let mut world = with_backup_target();
    world.made(volume(1, "data"));
    world.ok(begin(id(1), 1));
    world.ok(end(id(1), 1, None));
    let copy = CopyOf { source: id(1), source_snapshot: None, snapshot_id_pairs: Vec::new(), replaces_source: true };
    let moved = CustomVolume { origin: Origin::Copy(Box::new(copy)), ..volume(2, "moved") };
    world.ok(create(moved, &[]));
    world.ok(report(2, Report::Ready));
    let series = world.0.backup_series.get(&(id(2), backup_target())).unwrap();
    assert_eq!((series.id, series.last_success_at), (id(1), Timestamp(7)));
    world.ok(report(1, Report::Gone));
    assert_eq!(world.0.backup_series.len(), 1);
    world.ok(delete(2));
    world.ok(report(2, Report::Gone));
    assert!(world.0.backup_series.is_empty());
}

/// Instance `a` has the volume `data`. Returns its root volume.
fn with_volume() -> (World, VolumeId) {
    let mut world = with_backup_target();
    world.made(volume(1, "data"));
    world.ok(world.attach("a", Some(&mount("data"))));
    let root = world.get("a").id.into();
    (world, root)
}

#[test]
fn the_backups_of_attached_volumes_follow_that_of_the_root() {
    let instance = testing::instance("a").id;
    let epoch = Epoch(1);
    let root = with_volume().1;
    let taken = Command::Snapshot(SnapshotCommand::Taken { instance, id: shot(1), epoch, size: 1 });
    let failed = Command::Snapshot(SnapshotCommand::Failed { instance, id: shot(1), epoch, reason: "full".into() });
    let removed = Command::Snapshot(SnapshotCommand::Forget { instance, id: shot(1), epoch });
    let gone = Command::Instance(InstanceCommand::Forget { id: instance, epoch });
    for steps in [
        vec![(taken, Stage::Ready), (end(root, 1, None), Stage::Deleting), (removed.clone(), Stage::Deleting)],
        vec![
            (failed, Stage::Deleting),
            (end(root, 1, Some("full")), Stage::Deleting),
            (removed.clone(), Stage::Deleting),
        ],
        vec![(end(root, 1, Some("abandoned")), Stage::Pending), (removed, Stage::Deleting)],
        vec![(run("a", Intent::Deleted), Stage::Pending), (gone, Stage::Deleting)],
    ] {
        let mut world = with_volume().0;
        world.ok(begin(root, 1));
        assert!(world.0.is_being_sent_to_backup_target(world.0.backups_of(id(1)).next().unwrap()));
        for (command, stage) in steps {
            world.ok(command.clone());
            assert_eq!(world.0.backups_of(id(1)).next().unwrap().stage, stage, "{command:?}");
        }
        assert!(world.0.snapshot_groups.is_empty());
    }
}

#[test]
fn a_backup_waits_for_a_busy_volume_unless_it_omits_that() {
    let (mut world, root) = with_volume();
    world.taken(1, 9);
    let mut excluded = World(world.0.clone());
    excluded.ok(excluded.attach("a", Some(&[&mount("data")[..], &[("backup", "false")]].concat())));
    let mut released = World(world.0.clone());
    released.0.feature_level = basalt_model::level::LEVEL_9;
    let restore = crate::volumes::world::begin(1, basalt_model::volume::Work::Restore(shot(9)), &[]);
    world.ok(restore.clone());
    world.busy(begin(root, 1), "storage volume data is being restored");
    for mut world in [excluded, released] {
        world.ok(restore.clone());
        world.ok(begin(root, 1));
        assert!(world.0.backups.len() == 1 && world.0.snapshot_groups.is_empty());
    }
}
