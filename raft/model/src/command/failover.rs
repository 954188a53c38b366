//! Commands that fail instances over to other members.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::failover::DecisionRound;
use crate::member::PlannedMembers;
use crate::{Epoch, InstanceId, NodeId, SnapshotId, Timestamp};

/// Commands of failover. All of them need at least feature level 9.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailoverCommand {
    /// The leader begins a round, a numbered series of failover decisions. Decisions of earlier rounds that are still
    /// in transit are refused from now on.
    #[serde(rename = "Begin")]
    BeginRound {
        round: DecisionRound,
        /// Longest lease that the leader will grant, in milliseconds. The first round of a term cannot lower the stored
        /// value, because leases of the former leader may still be running. A later round can lower it.
        #[serde(rename = "lease_ms")]
        max_lease_ms: u64,
    },
    /// Records in `is_guarded` whether the owner terminates the guest when the owner's lease ends. Only if it does may
    /// another member take over the instance automatically.
    #[serde(rename = "Guard")]
    SetLeaseGuard {
        id: InstanceId,
        epoch: Epoch,
        #[serde(rename = "on")]
        is_guarded: bool,
    },
    /// An operator declares that an offline member is powered off.
    Fence {
        node: NodeId,
        at: Timestamp,
        /// From feature level 11: the member that is to take over each instance, if the operator has confirmed a
        /// failover plan.
        #[serde(default, skip_serializing_if = "PlannedMembers::is_empty")]
        #[serde(rename = "planned")]
        planned_members: PlannedMembers,
    },
    /// A member with a standby copy takes over the instance, whose owner is lost. From feature level 10, it takes over
    /// the whole instance group.
    TakeOver {
        id: InstanceId,
        /// Epoch of the lost owner.
        epoch: Epoch,
        /// The member that takes over.
        to: NodeId,
        round: DecisionRound,
    },
    /// The new owner has created all volumes of the instance group from its standby copies.
    Complete {
        id: InstanceId,
        /// Epoch of the new owner.
        target_epoch: Epoch,
        /// The snapshots that the copies have. All others are lost.
        #[serde(rename = "snapshots")]
        kept_snapshots: BTreeSet<SnapshotId>,
        at: Timestamp,
    },
}
