//! What the owner of a storage volume reports to the cluster.

use serde::{Deserialize, Serialize};

use crate::SnapshotId;

/// What the owner of a volume has done. Only its agent reports this, except that a request waiting for the volume
/// abandons it with [`Report::Failed`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Report {
    /// The volume is there, with the snapshots that came along.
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
