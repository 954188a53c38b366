//! Records why an instance is on its member (from feature level 10).

use serde::{Deserialize, Serialize};

use super::{Instance, LiveStage, Move};
use crate::NodeId;
use crate::evacuation::Stage;
use crate::target::PlacementTarget;

/// The event that placed an instance on its member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlacementEvent {
    Creation,
    /// The user named the member.
    Target,
    Move,
    Evacuation,
    /// The instance moved back to the member from which it was evacuated, because that member was restored.
    Return,
    Rebalancing,
    Failover,
}

/// The last change of an instance's owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placed {
    pub cause: PlacementEvent,
    /// The previous owner.
    #[serde(rename = "from")]
    pub previous_owner: Option<NodeId>,
    /// The scheduler's explanation, if it gave one. It may include the load of members.
    pub why: String,
}

impl Placed {
    pub(crate) fn at_creation(instance: &Instance, why: &str) -> Box<Self> {
        let cause = if matches!(instance.placement_target, PlacementTarget::Member(_)) {
            PlacementEvent::Target
        } else {
            PlacementEvent::Creation
        };
        Box::new(Placed { cause, previous_owner: None, why: why.to_owned() })
    }

    pub(crate) fn after_move(instance: &Instance, current_move: &Move) -> Box<Self> {
        // The leader's reason for choosing the destination, if it gave one.
        let explanation = &instance.pending.move_target_explanation;
        let cause = match instance.pending.evacuation.as_ref().map(|evacuation| evacuation.stage) {
            // `Lost` means that the guest was lost with its former owner.
            _ if current_move.stage() == Some(LiveStage::Lost) => PlacementEvent::Failover,
            Some(Stage::Leaving { .. }) => PlacementEvent::Evacuation,
            Some(Stage::Returning) => PlacementEvent::Return,
            _ if matches!(current_move.plan.placement_target, PlacementTarget::Member(_)) => PlacementEvent::Target,
            // If a user starts a move without naming a member, the leader chooses the destination and records an
            // explanation. A move of a running guest (`live`) without an explanation therefore had its destination from
            // the start, which leaves only rebalancing.
            _ if explanation.is_none() && current_move.live.is_some() => PlacementEvent::Rebalancing,
            _ => PlacementEvent::Move,
        };
        let why =
            if cause == PlacementEvent::Failover { String::new() } else { explanation.clone().unwrap_or_default() };
        Box::new(Placed { cause, previous_owner: Some(current_move.from), why })
    }
}
