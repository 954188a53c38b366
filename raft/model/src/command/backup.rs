//! Backups.

use serde::{Deserialize, Serialize};

use crate::backup::Options;
use crate::{BackupName, SnapshotId, Timestamp, VolumeId};

/// Backups of instances and storage volumes. All are level 9. Their owners report on them as on any other snapshot.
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
    /// Returns the volume that this is about.
    pub(crate) fn volume(&self) -> VolumeId {
        match self {
            BackupCommand::Create { volume, .. }
            | BackupCommand::Rename { volume, .. }
            | BackupCommand::Delete { volume, .. } => *volume,
        }
    }
}
