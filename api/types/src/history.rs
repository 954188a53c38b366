//! Past resource usage of instances, members and pools. LXD and Incus do not have these calls.

use serde::{Deserialize, Serialize};

/// Time series of equal length, oldest point first. A point is null if nothing was measured.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct History {
    /// Beginning of the first point, in seconds since 1970.
    pub start: u64,
    /// Seconds per point.
    pub step: u64,
    /// Average number of busy CPUs.
    pub cpu: Vec<Option<f32>>,
    /// Number of busy CPUs in the busiest 10 seconds.
    pub cpu_peak: Vec<Option<f32>>,
    /// Bytes of memory used.
    pub memory: Vec<Option<f32>>,
    /// Bytes of disk space used.
    pub disk: Vec<Option<f32>>,
    /// Bytes per second read from disks.
    pub read: Vec<Option<f32>>,
    /// Bytes per second written to disks.
    pub written: Vec<Option<f32>>,
    /// Bytes per second received from networks.
    pub received: Vec<Option<f32>>,
    /// Bytes per second sent to networks.
    pub sent: Vec<Option<f32>>,
}
