//! Evacuation of a member for maintenance, and the return of its instances.
//!
//! An operator gives a member an [`Order`] to evacuate or restore it. The leader executes the order, and clears it when
//! no work remains. Each instance's progress is stored in its [`Evacuation`], so the next leader can continue after any
//! failure.
//!
//! ```text
//!       Evacuate                                             Restore
//! on owner ---> Leaving: stop, move -> Arrived: start -> Idle ----> Returning: stop, move -> Arrived: start -> on owner
//!               (containers keep running while their data is copied)
//!                  |                                      ^            |
//!                  +-- stays on its member: stop ---------+            |
//!                  +-- not stopped or moved: `failure` ---+------------+
//! ```

use serde::{Deserialize, Serialize};

use crate::target::PlacementTarget;
use crate::{NodeId, Timestamp, keys};

/// Instance configuration key that shows clients the member from which the instance was evacuated.
pub const ORIGIN_KEY: &str = keys::instance::VOLATILE_EVACUATE_ORIGIN.name();

/// How to treat the guests of an evacuated member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// Follows each instance's `cluster.evacuate`.
    #[serde(rename = "Own")]
    PerInstance,
    /// Moves the guests; those that cannot be moved keep running and are reported by name.
    Migrate,
    /// Shuts the guests down, and leaves them on the member.
    Stop,
    /// Kills the guests, and leaves them on the member.
    Force,
}

/// Task for a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Task {
    /// Moves or stops the instances of the member.
    #[serde(rename = "Empty")]
    Evacuate(Mode),
    /// Brings the member's instances back.
    #[serde(rename = "Fill")]
    Restore,
}

/// A task, identified by the time at which it was given.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    pub task: Task,
    #[serde(rename = "at")]
    pub ordered_at: Timestamp,
}

/// Progress of an instance's evacuation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The guest is to be stopped on member `from`, and then moved away if `moves_away` is set.
    #[serde(rename = "Out")]
    Leaving {
        from: NodeId,
        #[serde(rename = "moves")]
        moves_away: bool,
    },
    /// The instance is to be moved back to its original member.
    #[serde(rename = "Back")]
    Returning,
    /// The instance is at its destination, and is being started.
    Arrived,
    /// Nothing to do until an order restores the instance's original member.
    #[serde(rename = "Rest")]
    Idle,
}

/// Evacuation of one instance, from the order that moves or stops it until the instance is back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evacuation {
    /// The member from which the instance was evacuated, and to which it returns.
    #[serde(rename = "origin")]
    pub origin_member: NodeId,
    /// The member or cluster group, if any, that the user had chosen for the instance before the evacuation.
    #[serde(rename = "target")]
    pub original_placement_target: PlacementTarget,
    /// Whether to start the instance at the end.
    #[serde(rename = "starts")]
    pub starts_afterwards: bool,
    #[serde(rename = "leg")]
    pub stage: Stage,
    /// The time of the last order that applied to the instance. The time serves as that order's id.
    #[serde(rename = "order")]
    pub ordered_at: Timestamp,
    /// Why that order could not be executed for the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "failed")]
    pub failure: Option<String>,
}

impl Evacuation {
    /// Whether steps remain before the next order.
    pub fn is_in_progress(&self) -> bool {
        self.stage != Stage::Idle
    }

    /// Whether the instance must be moved off its member.
    pub fn moves_away(&self) -> bool {
        matches!(self.stage, Stage::Leaving { moves_away: true, .. })
    }
}
