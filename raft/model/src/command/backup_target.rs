//! Commands that change backup targets, and that track the backups that are sent to them.

use serde::{Deserialize, Serialize};

use crate::backup_target::{BackupTarget, CheckedContents, TrialRestoreResult};
use crate::generation::Expect;
use crate::{BackupTargetName, SnapshotId, Timestamp, VolumeId};

/// Commands for backup targets. They need feature level 9, unless noted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupTargetCommand {
    /// Creates or replaces a backup target. `expect` says whether it must be absent or present.
    Put {
        #[serde(rename = "vault")]
        backup_target: Box<BackupTarget>,
        expect: Expect,
    },
    /// Removes the target's record. The backups that are stored in the target remain.
    Remove(BackupTargetName),
    /// Requests a backup of the volume as it is when this command is applied. The proposer generates the backup's id,
    /// which is also the id of the snapshot that is taken for it. From feature level 10, the backup of an instance
    /// includes its storage volumes.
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
    /// Records the result of a trial restore, which tests a backup by restoring it into a temporary instance or volume.
    #[serde(rename = "Verified")]
    RecordTrialRestore {
        #[serde(rename = "vault")]
        backup_target: BackupTargetName,
        #[serde(rename = "verified")]
        trial_result: TrialRestoreResult,
        /// From feature level 10: the id of the backup's series.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        series: Option<VolumeId>,
    },
    /// From feature level 11: records the state of the volume's series as its owner found it in the backup target, such
    /// as the number of damaged backups. `None` for `contents` means that the series has changed in the backup target,
    /// and makes the owner check it again.
    #[serde(rename = "Checked")]
    RecordContents {
        #[serde(rename = "vault")]
        backup_target: BackupTargetName,
        volume: VolumeId,
        contents: Option<CheckedContents>,
    },
}
