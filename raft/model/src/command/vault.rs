//! Backup targets, and the backups that are on their way to them.

use serde::{Deserialize, Serialize};

use crate::generation::Expect;
use crate::vault::{Vault, Verified};
use crate::{SnapshotId, Timestamp, VaultName, VolumeId};

/// Backup targets. All of level 9.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VaultCommand {
    Put {
        vault: Box<Vault>,
        expect: Expect,
    },
    /// What the target holds stays there.
    Remove(VaultName),
    /// Requests a backup of the volume as it is when this command is applied. The proposer generates the id, which is also
    /// that of the snapshot.
    Begin {
        vault: VaultName,
        volume: VolumeId,
        id: SnapshotId,
        at: Timestamp,
    },
    /// The home of the volume has made the backup, or given up. Only the home sends it.
    End {
        vault: VaultName,
        volume: VolumeId,
        id: SnapshotId,
        at: Timestamp,
        failed: Option<String>,
    },
    /// A backup was restored to see whether it can be.
    Verified {
        vault: VaultName,
        verified: Verified,
    },
}
