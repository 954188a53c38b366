//! Storage volumes and their snapshots.

use serde::{Deserialize, Serialize};

use super::Map;

/// One volume: a custom volume, which a user has created, or the volume of an instance or an image.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Volume {
    /// In lists, each snapshot is a separate entry, named `volume/snapshot`.
    pub name: String,
    /// `custom`, `container`, `virtual-machine` or `image`.
    #[serde(rename = "type")]
    pub kind: String,
    /// `filesystem`, `block` or `iso`.
    pub content_type: String,
    pub description: String,
    pub config: Map,
    pub used_by: Vec<String>,
    /// The member that has it, or `none` when there is a single member.
    pub location: String,
    pub project: String,
    pub created_at: String,
}

/// `POST …/volumes` and `POST …/volumes/custom`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "VolumePost"))]
#[serde(default)]
pub struct Post {
    pub name: String,
    /// `custom`, which is also the default.
    #[serde(rename = "type")]
    pub kind: String,
    /// `filesystem`, the default, or `block`.
    pub content_type: String,
    pub description: String,
    pub config: Map,
    pub source: Source,
}

/// Source of a new volume.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "VolumeSource"))]
#[serde(default)]
pub struct Source {
    /// `copy`, or `migration` for a volume of another server. Empty for an empty volume.
    #[serde(rename = "type")]
    pub kind: String,
    /// A volume, or `volume/snapshot`.
    pub name: String,
    pub pool: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub project: String,
    /// The member that has the volume, if several have one of this name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub location: String,
    /// Without snapshots.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub volume_only: bool,
    /// Update an existing copy.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub refresh: bool,
    /// In a refresh, omit the snapshots that are older than the newest snapshot that both volumes have.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub refresh_exclude_older: bool,
    /// `pull` or `push`, for a migration.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub mode: String,
    /// URL of the operation that sends the volume.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub operation: String,
    /// The certificate of the other server.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub certificate: String,
    /// Secrets of the operation's websockets.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub secrets: Map,
}

/// `PUT` of a volume; `PATCH` leaves missing fields unchanged.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "VolumePut"))]
#[serde(default)]
pub struct Put {
    pub description: Option<String>,
    pub config: Option<Map>,
    /// Name of the snapshot to restore. If it is set, the other fields are ignored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore: Option<String>,
}

/// `POST` of a volume: renames or moves it, or sends it to another server. If both `migration` and `source.location`
/// are set, the volume moves to the member in the query parameter `target`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "VolumeChange"))]
#[serde(default)]
pub struct Change {
    pub name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub pool: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub project: String,
    /// Send the volume to another server.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub migration: bool,
    /// Without snapshots.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub volume_only: bool,
    /// Where the volume is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<Source>,
    /// The receiving server, if this server connects to it (push mode).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<Target>,
}

/// Another server that waits for an instance or a volume.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "MigrationTarget"))]
#[serde(default)]
pub struct Target {
    /// URL of the receiving operation.
    pub operation: String,
    /// The certificate of the other server.
    pub certificate: String,
    /// Secrets of the operation's websockets.
    pub secrets: Map,
}

/// `GET …/state`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "VolumeState"))]
#[serde(default)]
pub struct State {
    /// `null` if the usage is unknown.
    pub usage: Option<Usage>,
}

/// Space of a volume, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "VolumeUsage"))]
#[serde(default)]
pub struct Usage {
    pub used: u64,
    /// The size of a disk, or the size limit of a file system; 0 if there is no limit.
    pub total: u64,
}

/// A snapshot of a volume.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "VolumeSnapshot"))]
#[serde(default)]
pub struct Snapshot {
    /// In lists, `volume/snapshot`.
    pub name: String,
    pub description: String,
    pub content_type: String,
    pub config: Map,
    pub created_at: String,
    /// When the snapshot expires. If it never does, the field has no value in lists, and is the zero time
    /// (`0001-01-01T00:00:00Z`) elsewhere.
    pub expires_at: Option<String>,
}

/// `POST …/snapshots`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "VolumeSnapshotPost"))]
#[serde(default)]
pub struct SnapshotPost {
    /// Empty to let the server choose one.
    pub name: String,
    pub description: String,
    /// When the snapshot expires. If absent, `snapshots.expiry` decides. The zero time (`0001-01-01T00:00:00Z`) means
    /// never.
    pub expires_at: Option<String>,
}

/// `PUT` of a snapshot; `PATCH` leaves missing fields unchanged.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "VolumeSnapshotPut"))]
#[serde(default)]
pub struct SnapshotPut {
    pub description: Option<String>,
    pub expires_at: Option<String>,
}

/// `POST` of a snapshot: renames it, or sends it to another server.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "VolumeSnapshotChange"))]
#[serde(default)]
pub struct SnapshotChange {
    pub name: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub migration: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<Target>,
}
