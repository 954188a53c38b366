//! Deletes expired snapshots and backups of instances and storage volumes, and the old records of failed snapshots and
//! backups.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::command::BackupCommand;
use basalt_model::snapshot::Stage;
use basalt_model::{Cluster, Command, ProposeError, StateView, Timestamp};
use basalt_runtime::clock::Clock;

use crate::{Controller, Wake};

/// Time between two passes.
const PERIOD: Duration = Duration::from_secs(20);
/// Seconds to keep the record of a failed snapshot or backup, for clients that wait for it.
const FAILURE_RETENTION_SECS: u64 = 300;

/// The controller that deletes expired snapshots and backups.
#[derive(Debug)]
pub struct SnapshotExpiry {
    pub cluster: Arc<dyn Cluster>,
    pub clock: Clock,
}

#[async_trait]
impl Controller for SnapshotExpiry {
    async fn run_pass(&mut self, view: &StateView) -> Wake {
        for command in delete_commands(view, self.clock.now()) {
            match self.cluster.propose(command).await {
                Ok(_) => {}
                // The snapshot or backup is already deleted, or it is in use, in which case the next pass tries again.
                Err(ProposeError::Rejected(why)) => {
                    tracing::debug!(%why, "cannot delete an expired snapshot or backup yet")
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot delete expired snapshots and backups; trying again");
                    break;
                }
            }
        }
        Wake::after(PERIOD)
    }
}

fn delete_commands(view: &StateView, now: Timestamp) -> Vec<Command> {
    let is_expired = |stage: &Stage, created_at: Timestamp, expires_at: Timestamp| match stage {
        Stage::Ready => expires_at != Timestamp::NEVER && expires_at <= now,
        Stage::Failed { .. } => created_at.plus_secs(FAILURE_RETENTION_SECS) <= now,
        Stage::Pending | Stage::Deleting | Stage::Receiving | Stage::Obsolete => false,
    };
    let snapshots = view.all_snapshots().filter(|s| is_expired(&s.stage, s.created_at, s.expires_at));
    let snapshots = snapshots.filter_map(|s| Some(view.volume(s.volume)?.delete_snapshot_command(s.id)));
    let backups =
        view.backups.values().filter(|backup| is_expired(&backup.stage, backup.created_at, backup.expires_at));
    let backups = backups.map(|backup| BackupCommand::Delete { volume: backup.volume, id: backup.id });
    snapshots.chain(backups.map(Command::Backup)).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use basalt_model::backup::{Backup, Options, Subject};
    use basalt_model::command::{SnapshotCommand, VolumeCommand};
    use basalt_model::instance::{Instance, Kind, Origin, Spec};
    use basalt_model::snapshot::Snapshot;
    use basalt_model::volume::CustomVolume;
    use basalt_model::{BackupName, ClusterState, InstanceId, SnapshotId, SnapshotName, Version, VolumeId, testing};

    use super::*;

    /// Returns a snapshot with the ID `number`. `expires_at` is in microseconds; 0 means that it never expires.
    fn snapshot(number: u128, stage: Stage, expires_at: u64) -> Snapshot {
        Snapshot {
            id: SnapshotId(uuid::Uuid::from_u128(number)),
            volume: InstanceId(uuid::Uuid::from_u128(1)).into(),
            name: SnapshotName::new(format!("s{number}")).unwrap(),
            created_at: Timestamp(1),
            expires_at: Timestamp(expires_at),
            spec: Spec {
                kind: Kind::Container,
                architecture: String::new(),
                origin: Origin::Empty,
                description: String::new(),
                ephemeral: false,
                config: Default::default(),
                devices: Default::default(),
                profiles: Vec::new(),
            },
            stage,
            size: 0,
        }
    }

    #[test]
    fn only_expired_and_old_failed_snapshots_and_backups_are_deleted() {
        let mut state = ClusterState::default();
        let root = InstanceId(uuid::Uuid::from_u128(1));
        let custom = VolumeId(uuid::Uuid::from_u128(2));
        state.instances.insert(root, Instance { id: root, ..testing::instance("c1") });
        state.volumes.insert(custom, CustomVolume { id: custom, ..testing::volume("default", "data") });
        let failed = || Stage::Failed { reason: String::new() };
        for record in [
            snapshot(1, Stage::Ready, 0),
            snapshot(2, Stage::Ready, 1_000_000_000),
            snapshot(3, Stage::Ready, 1_000_000_001),
            snapshot(4, failed(), 0),
            snapshot(5, Stage::Pending, 5),
        ] {
            state.snapshots.insert((record.instance(), record.id), record);
        }
        // The same rules apply to the snapshots of storage volumes, and to backups.
        for record in [snapshot(6, Stage::Ready, 0), snapshot(7, Stage::Ready, 1_000_000_000)] {
            let volume = custom;
            let Snapshot { id, name, created_at, expires_at, stage, size, .. } = record;
            let spec = Default::default();
            let record = Snapshot { id, volume, name, spec, created_at, expires_at, stage, size };
            state.volume_snapshots.insert((volume, id), record);
        }
        for record in
            [snapshot(8, Stage::Ready, 0), snapshot(9, Stage::Ready, 1_000_000_000), snapshot(10, failed(), 0)]
        {
            let volume = record.volume;
            let name = BackupName::new("b").unwrap();
            let subject = Subject::Instance(Box::new(record.spec));
            let Snapshot { id, created_at, expires_at, stage, .. } = record;
            let options = Options::default();
            let record = Backup { id, volume, name, created_at, expires_at, options, subject, stage };
            state.backups.insert((volume, id), record);
        }
        let view = StateView::new(Version(1), Arc::new(state));
        let deleted_ids_at = |now: u64| -> Vec<u128> {
            let id = |command| match command {
                Command::Snapshot(SnapshotCommand::Delete { id, .. })
                | Command::Volume(VolumeCommand::DeleteSnapshot { id, .. })
                | Command::Backup(BackupCommand::Delete { id, .. }) => id.0.as_u128(),
                other => panic!("{other:?}"),
            };
            delete_commands(&view, Timestamp(now)).into_iter().map(id).collect()
        };
        assert_eq!(deleted_ids_at(1_000), Vec::<u128>::new());
        assert_eq!(deleted_ids_at(1_000_000_000), [2, 4, 7, 9, 10]);
    }
}
