//! Reports from the owner of a storage volume to the cluster.

use serde::{Deserialize, Serialize};

use crate::SnapshotId;

/// A result that the owner of a volume reports. The only exception is [`Report::Failed`], with which an API request
/// that waits for the volume also abandons it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Report {
    /// The volume was created, with the snapshots that arrived with it.
    Ready,
    /// The volume could not be made.
    Failed { reason: String },
    /// The job with this number has ended; `failed` says why it changed nothing.
    Ended { job: u64, failed: Option<String> },
    /// The volume is removed, with its snapshots.
    Gone,
    /// The snapshot is taken.
    Taken { snapshot: SnapshotId, size: u64 },
    /// The snapshot could not be taken.
    NotTaken { snapshot: SnapshotId, reason: String },
    /// The snapshot is removed.
    Removed(SnapshotId),
}
