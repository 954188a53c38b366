//! Root volumes and custom volumes behave alike.

use basalt_model::command::{InstanceCommand, SnapshotCommand};
use basalt_model::instance::StopMode;
use basalt_model::pool::Locality;
use basalt_model::volume::{Record, Report, Stage, Work};
use basalt_model::{Command, SnapshotName, Timestamp};

use super::world::{A, B, World, begin, id, report, shot, volume};

#[test]
fn both_kinds_have_the_same_snapshots_jobs_and_locality() {
    let mut world = World::new();
    world.made(volume(1, "data"));
    world.place("web", A);
    for (id, snapshot) in [(world.get("web").id.into(), shot(1)), (id(1), shot(2))] {
        let before = world.0.clone();
        let volume = before.volume(id).unwrap();
        assert_eq!((volume.stage(), volume.job(), volume.locality()), (Stage::Ready, None, Some(Locality::Member(A))));
        assert!(volume.is_reachable_from(A) && !volume.is_reachable_from(B));

        let take =
            |id| volume.take_snapshot_command(id, SnapshotName::new("s").unwrap(), Timestamp(1), Timestamp::NEVER);
        world.ok(take(snapshot));
        assert!(world.refused(take(shot(9))).to_string().contains("exists"));
        match volume.record {
            Record::Root(instance) => {
                let id = instance.id;
                let epoch = volume.owner().unwrap().1;
                let spec = Box::new(instance.spec.clone());
                world.ok(Command::Snapshot(SnapshotCommand::Taken { instance: id, id: snapshot, epoch, size: 7 }));
                world.ok(Command::Instance(InstanceCommand::Restore {
                    id,
                    snapshot,
                    spec,
                    stop_mode: StopMode::default(),
                }));
            }
            Record::Custom(_) => {
                world.ok(report(1, Report::SnapshotTaken { snapshot, size: 7 }));
                world.ok(begin(1, Work::Restore(snapshot), &[]));
            }
        }
        let taken: Vec<_> =
            world.0.snapshots_of_any_volume(id).map(|found| (found.id, found.is_ready(), found.size)).collect();
        assert_eq!(taken, [(snapshot, true, 7)]);
        assert_eq!(world.0.volume(id).unwrap().job().unwrap().restored_snapshot(), Some(snapshot));
        world.busy(volume.delete_snapshot_command(snapshot), "is being restored");
    }
}
