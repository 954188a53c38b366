//! States of several volumes from one moment. The keeper of a group has them taken before it fetches the first one.

use basalt_model::{Epoch, InstanceId, NodeId, SnapshotId, VolumeId};
use serde::{Deserialize, Serialize};
use uuid::{Builder, Uuid, Version};

/// Request for the states of one round, sent to the owner of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoundRequest {
    pub keeper: NodeId,
    /// An instance of the group, and the epoch of its owner.
    pub instance: InstanceId,
    pub epoch: Epoch,
    /// In the order of the volumes' ids, in which they are locked.
    pub states: Vec<RoundState>,
}

/// The state of one volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoundState {
    pub volume: VolumeId,
    /// From [`RoundState::new_id`].
    pub state: SnapshotId,
    /// The snapshots of the copy. Other states of earlier rounds are not needed any more.
    pub have: Vec<SnapshotId>,
}

impl RoundState {
    /// Returns an id that marks a state as part of a round. A transfer never takes such a state itself: if it is missing,
    /// a new one would be from another moment.
    pub fn new_id() -> SnapshotId {
        SnapshotId(Builder::from_custom_bytes(Uuid::new_v4().into_bytes()).into_uuid())
    }

    pub(super) fn is_round_state(state: SnapshotId) -> bool {
        state.0.get_version() == Some(Version::Custom)
    }
}
