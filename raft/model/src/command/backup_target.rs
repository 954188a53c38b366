//! Commands that change backup targets, and that track the backups that are sent to them.

use serde::{Deserialize, Serialize};

use crate::backup_target::{BackupTarget, Contents, Verified};
use crate::generation::Expect;
use crate::{BackupTargetName, SnapshotId, Timestamp, VolumeId};

/// Commands for backup targets. They need feature level 9, unless noted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupTargetCommand {
    Put {
        #[serde(rename = "vault")]
        backup_target: Box<BackupTarget>,
        expect: Expect,
    },
    /// Removes the target's record. The backups that are stored in the target remain.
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
        /// The error message, if the backup failed.
        #[serde(rename = "failed")]
        failure: Option<String>,
    },
    /// Records the result of a trial restore.
    #[serde(rename = "Verified")]
    RecordTrialRestore {
        #[serde(rename = "vault")]
        backup_target: BackupTargetName,
        #[serde(rename = "verified")]
        trial_result: Verified,
        /// From feature level 10: the id of the backup's series.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        series: Option<VolumeId>,
    },
    /// From feature level 11: records what the volume's owner found when it checked its series in the target. `None`
    /// for `contents` means that the series has changed in the target, and makes the owner check it again.
    #[serde(rename = "Checked")]
    RecordContents {
        #[serde(rename = "vault")]
        backup_target: BackupTargetName,
        volume: VolumeId,
        contents: Option<Contents>,
    },
}
