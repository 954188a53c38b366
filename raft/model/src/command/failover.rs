//! Failover.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::failover::Round;
use crate::member::PlannedMembers;
use crate::{Epoch, InstanceId, NodeId, SnapshotId, Timestamp};

/// Failover of instances to their standby copies. All of level 9.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailoverCommand {
    /// The leader begins a round of decisions. Those of earlier rounds are refused from now on.
    Begin {
        round: Round,
        /// Longest lease that it will grant, in milliseconds. The state keeps a former leader's longer one until the
        /// leader of the same term has recorded a shorter one.
        lease_ms: u64,
    },
    /// Whether the owner terminates the guest when its lease ends. Only then may others take over the instance
    /// automatically.
    Guard { id: InstanceId, epoch: Epoch, on: bool },
    /// An operator says that an offline member is off.
    Fence {
        node: NodeId,
        at: Timestamp,
        /// Level 11.
        #[serde(default, skip_serializing_if = "PlannedMembers::is_empty")]
        planned: PlannedMembers,
    },
    /// A member with a standby copy takes over the instance, whose owner is lost. From level 10 on, it takes the
    /// instance's whole group.
    TakeOver {
        id: InstanceId,
        /// Epoch of the lost owner.
        epoch: Epoch,
        to: NodeId,
        round: Round,
    },
    /// The new owner has created all volumes of the group from its copies.
    Complete {
        id: InstanceId,
        target_epoch: Epoch,
        /// The snapshots that the copies have. All others are lost.
        snapshots: BTreeSet<SnapshotId>,
        at: Timestamp,
    },
}
