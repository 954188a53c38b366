//! Commands that change backups of instances and storage volumes.

use serde::{Deserialize, Serialize};

use crate::backup::Options;
use crate::{BackupName, SnapshotId, Timestamp, VolumeId};

/// A backup is a hidden snapshot, so it has a `SnapshotId`, and the volume's owner reports its progress with the
/// commands for snapshots. All variants need at least feature level 9.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupCommand {
    /// Requests a backup of the volume as it is when this command is applied. The proposer generates the id.
    Create {
        volume: VolumeId,
        id: SnapshotId,
        name: BackupName,
        options: Options,
        /// The creation time of the backup.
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
