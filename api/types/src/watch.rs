//! Messages of `/1.0/instance-watch`. LXD and Incus do not have this call.

use serde::{Deserialize, Serialize};

/// One message of the stream.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "WatchMessage"))]
#[serde(default)]
pub struct Message {
    /// `snapshot` for the first message, which has all rows; then `changes`, or `heartbeat` after 5 seconds without any.
    #[serde(rename = "type")]
    pub kind: String,
    pub time: String,
    /// Whether the member's state may be out of date.
    pub stale: bool,
    /// Whether the member knows a leader that has a quorum. Changes are refused without one.
    pub quorum: bool,
    /// Seconds since the member last heard from such a leader.
    pub contact_age: Option<u64>,
    /// New and changed rows.
    pub rows: Vec<Row>,
    /// Ids of the rows that no longer exist, or that the caller no longer sees.
    pub removed: Vec<String>,
    /// Replaces all earlier usage. Sent with the snapshot, and then every 10 seconds.
    pub usage: Option<Vec<Usage>>,
}

/// An instance in a table.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "WatchRow"))]
#[serde(default)]
pub struct Row {
    /// Stays the same when the instance is renamed or moved.
    pub id: String,
    pub project: String,
    pub name: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub microvm: bool,
    /// The instance's status, or `Unknown` for the guests of other members while the answering member has no quorum.
    pub status: String,
    /// What is being done to the instance, such as `starting` or `moving`; empty if nothing is.
    pub activity: String,
    /// The instance's member; `none` when there is a single member, and empty before it is placed.
    pub location: String,
    /// Destination of the move in progress.
    pub moving_to: String,
    pub description: String,
    pub ephemeral: bool,
    pub created_at: String,
    /// Global addresses, IPv4 first; at most 16.
    pub addresses: Vec<String>,
    /// The words of `user.tags`.
    pub tags: Vec<String>,
    pub limits_cpu: String,
    pub limits_memory: String,
    /// Description of the image that it was created from.
    pub image: String,
    pub snapshots: usize,
    /// Members that keep a standby copy.
    pub standbys: Vec<String>,
    /// The requested number of standby copies: the value of `replication.targets`.
    pub wanted_standbys: usize,
    /// The value of `replication.failover`. `protection` says whether a failover would succeed.
    pub failover: bool,
    pub backup: Option<Backup>,
    pub protection: super::protection::Protection,
    /// The lost member from which the instance failed over, if that was its last move.
    pub taken_over_from: String,
    /// Why the instance is down, or why its last request failed.
    pub error: String,
}

/// Scheduled backups of an instance, in the backup target that `backups.target` names.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "WatchBackup"))]
#[serde(default)]
pub struct Backup {
    pub target: String,
    /// Time of the newest backup that is not known to be damaged or deleted.
    pub last_success: Option<String>,
    /// Why the last backup failed.
    pub error: String,
    /// When the last trial restore ended. A trial restore tests a backup by restoring it into a temporary instance.
    pub last_trial: Option<String>,
    pub trial_error: String,
}

/// Resource usage of an instance that runs or has a standby copy.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "WatchUsage"))]
#[serde(default)]
pub struct Usage {
    pub id: String,
    /// CPU usage, where 1 is one fully used CPU.
    pub cpu: Option<f32>,
    /// Bytes of memory used.
    pub memory: Option<u64>,
    /// Bytes of memory available to the guest.
    pub memory_total: Option<u64>,
    /// Bytes used on the root disk.
    pub disk: Option<u64>,
    /// Bytes per second received from networks.
    pub received: Option<f32>,
    /// Bytes per second sent to networks.
    pub sent: Option<f32>,
    /// Seconds since the newest standby copy.
    pub standby_age: Option<u64>,
}
