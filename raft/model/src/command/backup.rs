//! Commands that change backups of instances and storage volumes.

use serde::{Deserialize, Serialize};

use crate::backup::Options;
use crate::{BackupName, SnapshotId, Timestamp, VolumeId};

/// All variants need feature level 9. Owners report the progress of a backup with the commands for snapshots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupCommand {
    /// Requests a backup of the volume as it is when this command is applied. The proposer generates the id.
    Create {
        volume: VolumeId,
        id: SnapshotId,
        name: BackupName,
        options: Options,
        at: Timestamp,
        expires_at: Timestamp,
    },
    Rename {
        volume: VolumeId,
        id: SnapshotId,
        name: BackupName,
    },
    /// Requests deletion of the backup.
    Delete {
        volume: VolumeId,
        id: SnapshotId,
    },
}

impl BackupCommand {
    /// Returns the volume that the backup belongs to.
    pub(crate) fn volume(&self) -> VolumeId {
        match self {
            BackupCommand::Create { volume, .. }
            | BackupCommand::Rename { volume, .. }
            | BackupCommand::Delete { volume, .. } => *volume,
        }
    }
}
