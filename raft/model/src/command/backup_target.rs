//! Backup targets, and the backups in transit to them.

use serde::{Deserialize, Serialize};

use crate::backup_target::{BackupTarget, Contents, Verified};
use crate::generation::Expect;
use crate::{BackupTargetName, SnapshotId, Timestamp, VolumeId};

/// Backup targets. Of level 9, unless they say otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupTargetCommand {
    Put {
        #[serde(rename = "vault")]
        backup_target: Box<BackupTarget>,
        expect: Expect,
    },
    /// What the target holds stays there.
    Remove(BackupTargetName),
    /// Requests a backup of the volume as it is when this command is applied. The proposer generates the id, which is also
    /// that of the snapshot. From level 10, the backup of an instance includes its storage volumes.
    Begin {
        #[serde(rename = "vault")]
        backup_target: BackupTargetName,
        volume: VolumeId,
        id: SnapshotId,
        at: Timestamp,
    },
    /// The volume's owner has completed or abandoned the backup. Only the owner sends it.
    End {
        #[serde(rename = "vault")]
        backup_target: BackupTargetName,
        volume: VolumeId,
        id: SnapshotId,
        at: Timestamp,
        failed: Option<String>,
    },
    /// A backup was restored to see whether it can be.
    Verified {
        #[serde(rename = "vault")]
        backup_target: BackupTargetName,
        verified: Verified,
        /// Level 10: the id of the backup's series.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        series: Option<VolumeId>,
    },
    /// Level 11: the volume's owner has read its series in the target. Without `contents`, the series has changed there, and
    /// the owner reads it again.
    Checked {
        #[serde(rename = "vault")]
        backup_target: BackupTargetName,
        volume: VolumeId,
        contents: Option<Contents>,
    },
}
