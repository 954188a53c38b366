//! Reports from the owner of a storage volume to the cluster.

use serde::{Deserialize, Serialize};

use crate::SnapshotId;

/// A result that the owner of a volume reports. `Report::Failed` is also sent by an API request that gives up waiting
/// for the volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Report {
    /// The volume was created, with the snapshots that arrived with it.
    Ready,
    /// The volume could not be created.
    Failed { reason: String },
    /// The job with this number has ended. If it failed, `failure` is the reason and the volume is unchanged.
    #[serde(rename = "Ended")]
    JobEnded {
        #[serde(rename = "job")]
        job_number: u64,
        #[serde(rename = "failed")]
        failure: Option<String>,
    },
    /// The volume was removed, with its snapshots.
    Gone,
    /// The snapshot was taken. `size` is in bytes.
    #[serde(rename = "Taken")]
    SnapshotTaken { snapshot: SnapshotId, size: u64 },
    /// The snapshot could not be taken.
    #[serde(rename = "NotTaken")]
    SnapshotFailed { snapshot: SnapshotId, reason: String },
    /// The snapshot was removed.
    #[serde(rename = "Removed")]
    SnapshotRemoved(SnapshotId),
}
