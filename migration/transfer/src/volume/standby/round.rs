//! The request for a round, which is one update of the standby copies of an instance group. The member that keeps the
//! copies first asks the owner to take snapshots of all volumes at the same point in time, and then fetches them.

use basalt_model::{Epoch, InstanceId, NodeId, SnapshotId, VolumeId};
use serde::{Deserialize, Serialize};
use uuid::{Builder, Uuid, Version};

/// Request for the snapshots of one round, sent to the owner of an instance group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoundRequest {
    /// The member that keeps the standby copies.
    #[serde(rename = "keeper")]
    pub standby_member: NodeId,
    /// An instance of the group, and the epoch of its owner.
    pub instance: InstanceId,
    pub epoch: Epoch,
    /// The snapshots to take, sorted by volume id. The owner locks the volumes in this order.
    pub states: Vec<RoundSnapshot>,
}

/// The requested snapshot of one volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoundSnapshot {
    pub volume: VolumeId,
    /// The id for the new snapshot, from [`RoundSnapshot::new_snapshot_id`].
    #[serde(rename = "state")]
    pub new_snapshot: SnapshotId,
    /// The snapshots that the standby copy has. The owner may remove all other snapshots of earlier rounds.
    #[serde(rename = "have")]
    pub standby_snapshots: Vec<SnapshotId>,
}

impl RoundSnapshot {
    /// Returns a random id whose UUID version (`Custom`) marks the snapshot as part of a round. If a transfer asks for
    /// such a snapshot and it is missing, the owner does not take it then, because it would be from a later point in
    /// time than the other snapshots of the round.
    pub fn new_snapshot_id() -> SnapshotId {
        SnapshotId(Builder::from_custom_bytes(Uuid::new_v4().into_bytes()).into_uuid())
    }

    /// Whether a snapshot id was made by `new_snapshot_id`.
    pub(super) fn is_round_snapshot(snapshot: SnapshotId) -> bool {
        snapshot.0.get_version() == Some(Version::Custom)
    }
}
