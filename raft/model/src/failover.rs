//! Failover: another member takes over the instances of one that is lost, with their standby copies.
//!
//! ```text
//!  owner                         leader                            member with a copy
//!  Guard: ends the guest with
//!    the member's lease
//!  lost . . . . . . . . . . . .  the lease is over: TakeOver ----> makes the root volume of the copy
//!                                                    <--Complete-- is the owner, and starts the guest
//!  back: sets its volume aside
//! ```
//! Leases are granted and counted outside of the log: see `basalt_migration::lease::rules`. An operator who knows that a member is off
//! can [fence](crate::command::FailoverCommand::Fence) it: then others also take over what nobody guards there.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::instance::{Instance, Intent};
use crate::{ClusterState, NodeId, Timestamp, keys};

/// Identifies the decisions of one leader. It begins a new round whenever the outcome of a decision is unknown, so that
/// decisions still in transit are refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Round {
    /// Of the Raft group.
    pub term: u64,
    pub number: u64,
}

/// What the cluster has decided about lost members.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Failover {
    /// Only decisions of this round are executed.
    pub round: Round,
    /// Longest lease that any leader may have granted before this round or grants now, in milliseconds.
    pub lease_ms: u64,
    /// Members that are off, according to an operator, and since when. One that comes back is not among them any more.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub fenced: BTreeMap<NodeId, Timestamp>,
}

impl Failover {
    pub(crate) fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}

impl Instance {
    /// Whether the owner terminates the guest when its lease ends.
    pub fn is_guarded(&self) -> bool {
        self.placement.owner().is_some_and(|(_, epoch)| self.pending.guarded == Some(epoch))
    }

    /// Whether its user wants the guest to run now. An evacuation may have stopped it, but only for its way to another member.
    pub fn is_to_run(&self) -> bool {
        let evacuation = self.pending.evacuation.as_ref();
        match self.run.intent {
            Intent::Running | Intent::Frozen => true,
            Intent::Stopped => evacuation.is_some_and(|evacuation| evacuation.starts && evacuation.moves_away()),
            Intent::Deleted => false,
        }
    }

    /// Whether the guest starts at once when another member takes over. So does one that was paused, as what it had in memory
    /// is lost, and one that an evacuation had stopped.
    pub fn starts_after_loss(&self) -> bool {
        let was_running = self.pending.evacuation.as_ref().is_some_and(|evacuation| evacuation.starts);
        matches!(self.run.intent, Intent::Running | Intent::Frozen) || self.held() && was_running
    }
}

impl ClusterState {
    /// Says why no other member could take over an instance, whatever happens to its own one.
    pub fn stays_with_member(&self, instance: &Instance) -> Option<String> {
        if self.standbys_of(instance.id).next().is_none() {
            return Some("no other member is to have a copy: see replication.targets".to_owned());
        }
        let (device, disk) = self.volume_disks(&instance.project, &instance.spec).into_iter().next()?;
        Some(format!("storage volume {} (device {device}) is not copied", disk.volume))
    }

    /// Whether the expanded configuration asks for other members to take over the instance.
    pub fn wants_failover(&self, instance: &Instance) -> bool {
        let key = keys::instance::REPLICATION_FAILOVER;
        key.read(self.config_value(&instance.project, &instance.spec, key.name()))
    }

    /// Whether an operator has said that the member of the instance is off.
    pub fn is_off(&self, instance: &Instance) -> bool {
        instance.placement.owner().is_some_and(|(owner, _)| self.is_fenced(owner))
    }

    /// Whether an operator has said that the member is off.
    pub fn is_fenced(&self, node: NodeId) -> bool {
        self.failover.fenced.contains_key(&node)
    }
}
