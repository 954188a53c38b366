//! Backups of instances and storage volumes: points in time that can be exported as a file.
//!
//! ```text
//!  user Create -> Pending -owner-> Ready --user Delete--> Deleting -owner--> gone
//!                    |                                      ^
//!                    +--owner--> Failed ----user Delete-----+
//! ```
//! Each arrow names who causes the change: a user's command, or a report of the volume's owner. A backup also enters
//! the stage `Deleting` if its volume moves away or is replaced.
//!
//! A backup consists of this record and a hidden snapshot of the volume with the same id. The backup file is generated
//! from both during the download, so it takes no space on any member.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::image::Compression;
use crate::instance::{Config, Spec};
use crate::snapshot::Stage;
use crate::{BackupName, ClusterState, SnapshotId, Timestamp, VolumeId};

/// One backup. Its stages are those of snapshots, except `Receiving` and `Obsolete`, which snapshots have while a
/// volume's content is copied or replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// Also the id of the snapshot on disk.
    pub id: SnapshotId,
    /// A custom volume, or the root volume of an instance.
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

/// The user's options for the backup file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Options {
    /// Omit the snapshots.
    #[serde(rename = "alone")]
    pub omits_snapshots: bool,
    /// Use the native stream format of the pool's file system, if it has one.
    #[serde(rename = "optimized")]
    pub uses_native_stream: bool,
    /// Read the volume itself during the download, without a snapshot. This is used if a snapshot in the volume's pool
    /// would be a full copy, and nothing writes to the volume.
    #[serde(rename = "in_place")]
    pub reads_without_snapshot: bool,
    pub compression: Compression,
    /// Include a backup of each storage volume of the instance (from feature level 10). See [`crate::snapshot_group`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_volumes: bool,
}

/// The instance or volume that was backed up, with its configuration at the time of the backup.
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
        let key_for = |uuid: Uuid| (volume, SnapshotId(uuid));
        self.backups.range(key_for(Uuid::nil())..=key_for(Uuid::max())).map(|(_, backup)| backup)
    }
}
