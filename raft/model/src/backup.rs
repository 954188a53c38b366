//! Backups of instances and storage volumes: points in time that can be exported as a file.
//!
//! ```text
//!  user Create -> Wanted -owner--> Ready --user Delete--> Deleting -owner--> gone
//!                    |                                      ^
//!                    +--owner--> Failed ----user Delete-----+      the volume moves away, or is replaced: Deleting
//! ```
//! A backup is this record and a snapshot of the volume with the same id, which users do not see among the others. The
//! file is made of both while it is downloaded, so it takes no space on any member.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::image::Compression;
use crate::instance::{Config, Spec};
use crate::snapshot::Stage;
use crate::{BackupName, ClusterState, SnapshotId, Timestamp, VolumeId};

/// One backup. Its stages are those of snapshots; none is ever `Receiving` or `Former`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// Also the id of the snapshot on disk.
    pub id: SnapshotId,
    /// A volume of a user, or the root volume of an instance.
    pub volume: VolumeId,
    /// Unique among the backups of the volume.
    pub name: BackupName,
    pub created_at: Timestamp,
    /// Time of its automatic deletion.
    pub expires_at: Timestamp,
    pub options: Options,
    pub subject: Subject,
    pub stage: Stage,
}

/// What the user wants the file to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Options {
    /// Without snapshots.
    pub alone: bool,
    /// In the format of the pool's file system, where there is one.
    pub optimized: bool,
    /// Made of the volume as it is during the download, without a snapshot. For pools that can only copy whole volumes:
    /// nobody writes to this one.
    pub in_place: bool,
    pub compression: Compression,
    /// Level 10: with a backup of each storage volume of the instance: see [`crate::snapshot_group`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_volumes: bool,
}

/// Configuration at the time of the backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Subject {
    Instance(Box<Spec>),
    Volume { description: String, config: Config },
}

impl Backup {
    /// Whether users see the backup, and can download it.
    pub fn is_ready(&self) -> bool {
        self.stage == Stage::Ready
    }
}

impl ClusterState {
    /// Returns the backups of a volume in any stage, oldest first. The root volume of an instance has the instance's id.
    pub fn backups_of(&self, volume: impl Into<VolumeId>) -> impl Iterator<Item = &Backup> {
        let volume = volume.into();
        let bound = |uuid: Uuid| (volume, SnapshotId(uuid));
        self.backups.range(bound(Uuid::nil())..=bound(Uuid::max())).map(|(_, backup)| backup)
    }
}
