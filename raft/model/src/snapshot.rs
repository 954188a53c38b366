//! Snapshots of instances: the volume and the configuration at one point in time.
//!
//! ```text
//!  user Create -> Wanted -owner--> Ready --user Delete--> Deleting -owner--> gone
//!                    |                                      ^
//!                    +--owner--> Failed ----user Delete-----+        copied with an instance: Receiving -> Ready
//!
//!  while the root file system is rebuilt: Ready -> Former -> gone with the old one, or Ready again if that fails
//!  while it is refreshed, if its source does not have the snapshot: Ready -> Former -> Deleting, or Ready again
//! ```
//! The user requests a change; the owner makes it, and reports it under its epoch. A record is created before the data
//! on disk and deleted after it, so data on disk always has a record. On disk the snapshot is named by its id, so a
//! rename changes only the record.

use serde::{Deserialize, Serialize};

use crate::instance::Spec;
use crate::{InstanceId, SnapshotId, SnapshotName, Timestamp};

/// Stage in the life of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// Requested by the user; not yet taken by the owner.
    #[serde(rename = "Wanted")]
    Pending,
    /// Available.
    Ready,
    /// Could not be taken.
    Failed { reason: String },
    /// The user requested its deletion; not yet removed by the owner.
    #[serde(rename = "Doomed")]
    Deleting,
    /// Arrives with the volume of a copy that is being made.
    #[serde(rename = "Coming")]
    Receiving,
    /// Level 9: goes if the rebuild or refresh in progress succeeds.
    Former,
}

impl Stage {
    /// Whether a snapshot in this stage occupies its name.
    pub(crate) fn holds_name(&self) -> bool {
        match self {
            Stage::Pending | Stage::Ready | Stage::Receiving => true,
            Stage::Failed { .. } | Stage::Deleting | Stage::Former => false,
        }
    }
}

/// One snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    pub id: SnapshotId,
    pub instance: InstanceId,
    pub name: SnapshotName,
    pub created_at: Timestamp,
    /// Time of its automatic deletion.
    pub expires_at: Timestamp,
    /// The instance at the time of the snapshot.
    pub spec: Spec,
    pub stage: Stage,
    /// Bytes that the snapshot used when it was taken, excluding shared data; 0 if unknown.
    pub size: u64,
}

impl Snapshot {
    /// Whether users see the snapshot: it is available, and its deletion has not been requested.
    pub fn is_ready(&self) -> bool {
        self.stage == Stage::Ready
    }

    /// Whether the snapshot occupies its name.
    pub fn holds_name(&self) -> bool {
        self.stage.holds_name()
    }
}
