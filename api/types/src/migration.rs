//! Instance moves between members: those in progress, and plans. LXD and Incus do not have these calls.

use serde::{Deserialize, Serialize};

/// A move in progress.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Migration {
    pub instance: String,
    pub project: String,
    /// Member that has the instance.
    pub from: String,
    /// Member that it moves to; empty until one is chosen.
    pub to: String,
    /// `waiting` for a target member, `copying`, `stopping` the instance, or `down` while its last changes are copied.
    pub status: String,
    /// Progress of the copy, as the move's operation shows it; empty if unknown.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub progress: String,
    /// When the current copy began; empty if unknown. Data that a running instance changes meanwhile is copied again.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub since: String,
}

/// What happens to the guest of an instance that is moved, or whose member is evacuated or fenced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "MigrationGuest"))]
#[serde(rename_all = "lowercase")]
pub enum Guest {
    /// The guest keeps running.
    Runs,
    /// The guest runs until its last changes are copied, and restarts on the target.
    Restarts,
    /// The guest has to be stopped, or was lost with its member.
    Stops,
    /// The guest is not running.
    #[default]
    Down,
}

/// What a move, an evacuation or a fence would do to an instance in the current state of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "MigrationPlan"))]
#[serde(default)]
pub struct Plan {
    pub instance: String,
    pub project: String,
    /// Member that has the instance.
    pub from: String,
    /// Member that it would move to; empty if it would stay.
    pub to: String,
    /// Why that member is chosen.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
    pub guest: Guest,
    /// Whether the guest is paused. Only set in the results of evacuating a member, or of restoring an evacuated
    /// member.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// What prevents the instance from moving, or its guest from running during the move.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub obstacles: Vec<String>,
    /// Estimated downtime in milliseconds, from the instance's last shutdown, start and move. Absent unless `guest` is
    /// `runs` or `restarts`, or if the downtime is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub downtime_ms: Option<u64>,
    /// Estimated bytes that the move would send: its volumes, their snapshots, and the memory of a VM that migrates live.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// Whether the volumes could not be measured, so that `size` counts only the last measured use of the root disk.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub size_is_fallback: bool,
}
