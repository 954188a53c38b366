//! Instances.

use serde::{Deserialize, Serialize};

use super::backup::Backup;
use super::state::{Action, State};
use super::volume::Target;
use super::{Devices, Map};

/// One instance.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Instance {
    pub name: String,
    pub description: String,
    pub status: String,
    pub status_code: u16,
    pub created_at: String,
    pub last_used_at: String,
    /// The member that it is placed on, or `none` when there is a single member.
    pub location: String,
    /// `container` or `virtual-machine`.
    #[serde(rename = "type")]
    pub kind: String,
    pub project: String,
    pub architecture: String,
    pub config: Map,
    pub devices: Devices,
    pub ephemeral: bool,
    pub profiles: Vec<String>,
    /// Whether the instance has saved memory.
    pub stateful: bool,
    pub expanded_config: Map,
    pub expanded_devices: Devices,
}

/// One instance with its state and snapshots (`recursion=2`).
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "InstanceFull"))]
#[serde(default)]
pub struct Full {
    #[serde(flatten)]
    pub instance: Instance,
    pub backups: Vec<Backup>,
    /// Disks that its scheduled backups omit, each with the reason.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_backed_up: Vec<String>,
    /// A warning that is set if scheduled backups pause the instance for a long time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_warning: Option<String>,
    /// Why the instance is on its member. Only in the response for a single instance, and only if the reason is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub placement: Option<super::placement::Placement>,
    /// The state of the instance's failover, standby copies and backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protection: Option<super::protection::Protection>,
    pub state: State,
    pub snapshots: Vec<Snapshot>,
}

/// A snapshot of an instance.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "InstanceSnapshot"))]
#[serde(default)]
pub struct Snapshot {
    pub name: String,
    pub created_at: String,
    pub expires_at: String,
    pub last_used_at: String,
    /// Whether the snapshot includes saved memory.
    pub stateful: bool,
    /// Bytes that the snapshot used when it was taken, excluding shared data; 0 if unknown.
    pub size: i64,
    pub architecture: String,
    pub config: Map,
    pub devices: Devices,
    pub ephemeral: bool,
    pub expanded_config: Map,
    pub expanded_devices: Devices,
    pub profiles: Vec<String>,
}

/// `POST …/snapshots`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "InstanceSnapshotPost"))]
#[serde(default)]
pub struct SnapshotPost {
    /// Empty to let the server choose one.
    pub name: String,
    pub stateful: bool,
    /// Also takes a snapshot of this name of each attached storage volume, at the same moment.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub with_volumes: bool,
    /// When the snapshot expires. If absent, `snapshots.expiry` decides. `0001-01-01T00:00:00Z` means never.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
}

/// `PUT` and `PATCH` of a snapshot.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "InstanceSnapshotPut"))]
#[serde(default)]
pub struct SnapshotPut {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
}

/// Source of a new instance.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "InstanceSource"))]
#[serde(default)]
pub struct Source {
    /// `image`, `none`, `copy` or `migration`.
    #[serde(rename = "type")]
    pub kind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub alias: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub fingerprint: String,
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub properties: Map,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub server: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub protocol: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub certificate: String,
    /// The secret that gives access to a private image.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub secret: String,
    /// `pull` if this server connects to the other server, `push` if the other server connects to this one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub mode: String,
    /// What to copy: `INSTANCE` or `INSTANCE/SNAPSHOT`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub source: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub project: String,
    /// Copy the instance without its snapshots.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub instance_only: bool,
    /// The older name of `instance_only`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub container_only: bool,
    /// Update an existing copy.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub refresh: bool,
    /// In a refresh, skip the snapshots that are older than the newest snapshot that both sides have.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub refresh_exclude_older: bool,
    /// Attach the storage volumes and writable host paths of the source. By default, a copy gets copies of the volumes
    /// and none of these paths.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub share_disks: bool,
    /// URL of the operation of another server that sends the instance.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub operation: String,
    /// Secrets of the operation's websockets.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub secrets: Map,
}

/// `POST /1.0/instances`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "InstancePost"))]
#[serde(default)]
pub struct Post {
    pub name: String,
    #[serde(rename = "type", skip_serializing_if = "String::is_empty")]
    pub kind: String,
    pub source: Source,
    /// Size in one word: `c2-m4` sets `limits.cpu` to 2 and `limits.memory` to 4 GiB, unless `config` has them.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub instance_type: String,
    pub start: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub architecture: String,
    #[serde(alias = "Config")]
    pub config: Map,
    #[serde(alias = "Devices")]
    pub devices: Devices,
    pub ephemeral: bool,
    /// Absent for `["default"]`; an empty list means no profiles.
    #[serde(alias = "Profiles")]
    pub profiles: Option<Vec<String>>,
    pub stateful: bool,
    pub description: String,
}

/// `POST …/rebuild`; the source is an image or `none`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "InstanceRebuild"))]
#[serde(default)]
pub struct Rebuild {
    pub source: Source,
}

/// `PUT` of an instance; `PATCH` leaves missing fields unchanged.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "InstancePut"))]
#[serde(default)]
pub struct Put {
    pub architecture: Option<String>,
    #[serde(alias = "Config")]
    pub config: Option<Map>,
    #[serde(alias = "Devices")]
    pub devices: Option<Devices>,
    pub ephemeral: Option<bool>,
    #[serde(alias = "Profiles")]
    pub profiles: Option<Vec<String>>,
    pub stateful: Option<bool>,
    pub description: Option<String>,
    /// Name of the snapshot to restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore: Option<String>,
}

/// `POST` of an instance: rename or move.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "InstanceRename"))]
#[serde(default)]
pub struct Rename {
    pub name: String,
    /// Whether the request is a move or a transfer to another server, and not only a rename.
    pub migration: bool,
    pub live: bool,
    pub pool: String,
    pub project: String,
    /// Move the instance without its snapshots, which are deleted when it has moved.
    pub instance_only: bool,
    /// The older name of `instance_only`.
    pub container_only: bool,
    /// Maximum downtime of a running instance, in milliseconds. The instance is not moved if its shutdown and start, or
    /// the copy of its last changes, would take longer. If absent, the downtime is kept as short as possible.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_downtime_ms: Option<u64>,
    /// The target member that an earlier request for the plan of this move has returned. The instance is moved there,
    /// or the request is refused. Unlike a member in `?target=`, it does not prevent a later rebalancing from moving
    /// the instance.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub planned_member: String,
    /// The receiving server, if this server connects to it (push mode).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<Target>,
    /// Incus sends this field and the two below with capital letters.
    #[serde(alias = "Config", skip_serializing_if = "Option::is_none")]
    pub config: Option<Map>,
    #[serde(alias = "Devices", skip_serializing_if = "Option::is_none")]
    pub devices: Option<Devices>,
    #[serde(alias = "Profiles", skip_serializing_if = "Option::is_none")]
    pub profiles: Option<Vec<String>>,
}

/// `PUT …/state`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "InstanceStatePut"))]
#[serde(default)]
pub struct StatePut {
    pub action: Option<Action>,
    /// Seconds to wait for a clean shutdown; negative waits forever, absent or 0 kills the guest.
    pub timeout: i64,
    pub force: bool,
    /// With `stop`, save the memory of the VM. With `start`, resume from saved memory instead of discarding it.
    pub stateful: bool,
}

/// `PUT /1.0/instances`: changes the state of all instances of a project.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "InstancesStatePut"))]
#[serde(default)]
pub struct BulkState {
    pub state: StatePut,
}

/// `POST …/exec`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "InstanceExec"))]
#[serde(default)]
pub struct Exec {
    pub command: Vec<String>,
    #[serde(rename = "wait-for-websocket")]
    pub wait_for_websocket: bool,
    pub interactive: bool,
    pub environment: Map,
    pub width: u16,
    pub height: u16,
    #[serde(rename = "record-output")]
    pub record_output: bool,
    pub user: u32,
    pub group: u32,
    pub cwd: String,
}

/// `POST …/console`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "InstanceConsole"))]
#[serde(default)]
pub struct Console {
    pub width: u16,
    pub height: u16,
    /// `console` (text), `vga` (SPICE) or `vnc`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Take the console over from another session.
    pub force: bool,
}

/// A message on the control websocket of an exec or console session.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Control {
    /// `window-resize` or `signal`.
    pub command: String,
    /// `width` and `height`, as text.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub args: Map,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signal: Option<i32>,
}

/// Error messages of requests that need a stopped instance, as LXD and Incus word them. Members check everything else
/// first, so a client that gets one of these may stop the instance and repeat the request.
pub mod running {
    pub const DELETE: &str = "Instance is running";
    pub const PUBLISH: &str = "Cannot export a running instance as an image";
    pub const REBUILD: &str = "Instance must be stopped to be rebuilt";
}
