//! Commands that change snapshots of instances.

use serde::{Deserialize, Serialize};

use super::{Command, VolumeCommand};
use crate::snapshot::{Snapshot, Stage, VolumeSpec};
use crate::volume::{Record, Volume};
use crate::{Epoch, InstanceId, SnapshotId, SnapshotName, Timestamp};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotCommand {
    /// Requests a snapshot of the instance as it is when this command is applied. The proposer generates the id.
    Create {
        instance: InstanceId,
        id: SnapshotId,
        name: SnapshotName,
        at: Timestamp,
        expires_at: Timestamp,
    },
    Rename {
        instance: InstanceId,
        id: SnapshotId,
        name: SnapshotName,
    },
    /// Changes the time at which the snapshot expires.
    Update {
        instance: InstanceId,
        id: SnapshotId,
        expires_at: Timestamp,
    },
    /// Requests deletion of the snapshot.
    Delete {
        instance: InstanceId,
        id: SnapshotId,
    },
    /// The owner has taken the snapshot.
    Taken {
        instance: InstanceId,
        id: SnapshotId,
        epoch: Epoch,
        size: u64,
    },
    /// The owner could not take the snapshot.
    Failed {
        instance: InstanceId,
        id: SnapshotId,
        epoch: Epoch,
        reason: String,
    },
    /// The owner has removed the data of a snapshot in stage `Deleting`, so its record is dropped.
    Forget {
        instance: InstanceId,
        id: SnapshotId,
        epoch: Epoch,
    },
    /// From feature level 9: like `Create`, but also saves the memory of the virtual machine, which must be running.
    CreateWithMemory {
        instance: InstanceId,
        id: SnapshotId,
        name: SnapshotName,
        at: Timestamp,
        expires_at: Timestamp,
    },
    /// From feature level 9: the owner reports that the guest's file systems were quiesced while it took the snapshot.
    Quiesced {
        instance: InstanceId,
        id: SnapshotId,
        epoch: Epoch,
    },
    /// From feature level 10: like `Create`, but also takes a snapshot of each attached storage volume, at the same
    /// moment and with the same name.
    CreateWithVolumes {
        instance: InstanceId,
        id: SnapshotId,
        name: SnapshotName,
        at: Timestamp,
        expires_at: Timestamp,
    },
}

impl SnapshotCommand {
    /// Returns the instance that the snapshot belongs to.
    pub(crate) fn instance(&self) -> InstanceId {
        match self {
            SnapshotCommand::Create { instance, .. }
            | SnapshotCommand::Rename { instance, .. }
            | SnapshotCommand::Update { instance, .. }
            | SnapshotCommand::Delete { instance, .. }
            | SnapshotCommand::Taken { instance, .. }
            | SnapshotCommand::Failed { instance, .. }
            | SnapshotCommand::Forget { instance, .. }
            | SnapshotCommand::CreateWithMemory { instance, .. }
            | SnapshotCommand::CreateWithVolumes { instance, .. }
            | SnapshotCommand::Quiesced { instance, .. } => *instance,
        }
    }
}

impl Volume<'_> {
    /// Returns the command that requests a snapshot of this volume alone.
    pub fn take_snapshot_command(
        self,
        id: SnapshotId,
        name: SnapshotName,
        created_at: Timestamp,
        expires_at: Timestamp,
    ) -> Command {
        match self.record {
            Record::Root(instance) => Command::Snapshot(SnapshotCommand::Create {
                instance: instance.id,
                id,
                name,
                at: created_at,
                expires_at,
            }),
            Record::Custom(_) => {
                let volume = self.id;
                let stage = Stage::Pending;
                let spec = VolumeSpec::default();
                let snapshot = Snapshot { id, volume, name, created_at, expires_at, stage, size: 0, spec };
                Command::Volume(VolumeCommand::AddSnapshot(Box::new(snapshot)))
            }
        }
    }

    /// Returns the command that requests the deletion of a snapshot.
    pub fn delete_snapshot_command(self, id: SnapshotId) -> Command {
        match self.record {
            Record::Root(instance) => Command::Snapshot(SnapshotCommand::Delete { instance: instance.id, id }),
            Record::Custom(_) => Command::Volume(VolumeCommand::DeleteSnapshot { volume: self.id, id }),
        }
    }
}
