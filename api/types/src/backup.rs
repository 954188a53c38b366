//! Backups of instances and storage volumes that the server keeps.

use serde::{Deserialize, Serialize};

/// When the server aborts the download of a backup, it records the reason in a failed operation with this description.
pub const EXPORT_DESCRIPTION: &str = "Exporting backup";

/// A backup of an instance or a storage volume.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Backup {
    pub name: String,
    pub created_at: String,
    /// Time of its automatic deletion.
    pub expires_at: String,
    /// Without the snapshots of the instance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instance_only: Option<bool>,
    /// The older name of `instance_only`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container_only: Option<bool>,
    /// Without the snapshots of the volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume_only: Option<bool>,
    /// Whether the file is in the format of the pool's file system.
    pub optimized_storage: bool,
}

/// `POST …/backups`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "BackupPost"))]
#[serde(default)]
pub struct Post {
    /// Empty to let the server choose one.
    pub name: String,
    /// Absent, or the zero time, for never.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// Without the snapshots of the instance.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub instance_only: bool,
    /// The older name of `instance_only`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub container_only: bool,
    /// Without the snapshots of the volume.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub volume_only: bool,
    /// Uses the native format of the pool's file system, if it has one.
    pub optimized_storage: bool,
    /// `none`, `gzip`, `bzip2`, `xz` or `zstd`. Empty for the setting of the project, or of the cluster.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub compression_algorithm: String,
    /// Lists the backups of the instance's storage volumes as `volumes` in the metadata of the operation, for separate
    /// downloads. They are deleted together with the instance's backup.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub with_volumes: bool,
    /// Leaves out the storage volumes of the instance. By default, they are saved at the same moment.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub without_volumes: bool,
}

/// `POST` of a backup: renames it.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "BackupRename"))]
#[serde(default)]
pub struct Rename {
    pub name: String,
}
