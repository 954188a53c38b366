//! Backup targets, and the scheduled backups that they hold.

use serde::{Deserialize, Serialize};

use super::backup_file::AttachedVolume;
use super::{Map, zero_time};

/// A destination for scheduled backups.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BackupTarget {
    pub name: String,
    pub description: String,
    /// `dir` or `s3`.
    pub driver: String,
    pub config: Map,
    /// The member that has the directory; `none` for an S3 store.
    pub location: String,
    /// Whether its backups can be relied on.
    pub verdict: super::protection::Verdict,
    /// URLs of the objects that are backed up to this target.
    pub used_by: Vec<String>,
    /// The result of the last backup of each instance and volume.
    pub runs: Vec<Run>,
    /// The result of the last trial restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verified: Option<Verified>,
}

/// Backups of one instance or storage volume.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "BackupRun"))]
#[serde(default)]
pub struct Run {
    /// URL of the instance or volume.
    pub source: String,
    /// Whether a backup is being made.
    pub running: bool,
    /// When the last successful backup was completed.
    #[serde(default = "zero_time")]
    pub succeeded_at: String,
    /// Why the last backup failed; empty if it succeeded.
    pub error: String,
}

impl Default for Run {
    fn default() -> Self {
        Run { source: String::new(), running: false, succeeded_at: zero_time(), error: String::new() }
    }
}

/// Result of a trial restore.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "BackupVerified"))]
#[serde(default)]
pub struct Verified {
    /// Time of the trial.
    pub at: String,
    /// The backup that was restored.
    pub backup: String,
    /// Why the restore failed; empty if it succeeded.
    pub error: String,
}

/// `POST /1.0/backup-targets`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "BackupTargetPost"))]
#[serde(default)]
pub struct Post {
    pub name: String,
    pub description: String,
    /// `dir` or `s3`.
    pub driver: String,
    pub config: Map,
}

/// A backup in a target.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct StoredBackup {
    pub id: String,
    /// Identifies the instance or volume: the same for all of its backups, and for no others.
    pub series: String,
    /// The member that has the volume, or had it at its last backup. Empty for instances, and if it is not known.
    pub location: String,
    /// Current name of the instance or volume. If it no longer exists, that of its last backup.
    pub name: String,
    pub project: String,
    /// `container`, `virtual-machine` or `custom`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Storage pool of the instance or volume.
    pub pool: String,
    /// The point in time that the backup captures.
    pub created_at: String,
    /// Size in the target in bytes, without the backup that it is based on.
    pub size: u64,
    /// Whether it builds on another backup.
    pub incremental: bool,
    /// Whether a restore has found damage in it, or in a backup that it builds on.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub damaged: bool,
    /// The storage volumes in the backup of an instance. `size` includes them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<AttachedVolume>,
    /// When any backup of the same instance or volume last passed a trial restore in this cluster.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub verified_at: String,
}

/// `POST …/backups`: creates a backup immediately.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "BackupRunPost"))]
#[serde(default)]
pub struct StartBackupPost {
    /// Name of the instance or volume.
    pub name: String,
    /// Storage pool of the volume; empty for an instance.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub pool: String,
}

/// `POST …/backups/{backup}`: restores the backup as a new instance or volume.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "BackupRestorePost"))]
#[serde(default)]
pub struct RestorePost {
    /// Empty for the name under which the backup is listed.
    pub name: String,
    /// Keeps the writable host paths and the existing storage volumes of an instance, even if others use them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub share_disks: bool,
    /// Restores an instance without the storage volumes in its backup.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub instance_only: bool,
    /// Empty for the pool with the original name, or else the default profile's pool.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub pool: String,
}

/// `POST …/verify`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "BackupVerifyPost"))]
#[serde(default)]
pub struct VerifyPost {
    /// Id of the backup; empty for the newest one of any instance or volume.
    pub backup: String,
    /// Storage pool for the trial restore; if empty, it is chosen as for a restore.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub pool: String,
}
