//! Live migrations: moves during which the guest runs for as long as possible.
//!
//! The [`LiveStage`] is part of the replicated state. A member changes it with the command `AdvanceMove`, and the
//! target ends the move with `CommitMove`. A guest that is restarted by the move goes through these stages:
//!
//! 1. `Copying`: the guest runs on the source. The target fetches the volume, and then the changes to it.
//! 2. `Stopping`: the target sets this stage when few changes remain. The source stops the guest.
//! 3. `Stopped`: the source sets this stage when the guest is down. The target fetches the last changes.
//! 4. The target commits the move, becomes the owner and starts the guest. The source removes its copy.
//!
//! A VM that continues with its memory intact goes through these stages:
//!
//! 1. `Copying`: the VM runs on the source. The target fetches the volume, and then receives the memory.
//! 2. `Paused`: the source sets this stage when it has paused the VM, and little memory is left to send.
//! 3. `Sent`: the source sets this stage when the target has received everything.
//! 4. The target resumes the VM and becomes the owner by committing the move. The source removes its copy.
//!
//! If the guest stops by itself during the copy, the move continues as that of a stopped instance. If the move is
//! aborted later, the source starts or resumes the guest, unless it is still running.
//!
//! A VM that its user has paused takes the same steps, and stays paused whether the move succeeds or not.

use serde::{Deserialize, Serialize};

use super::{Instance, Intent, Kind, Phase};
use crate::ClusterState;
use crate::level::LEVEL_11;

/// A move of a running instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Live {
    pub stage: LiveStage,
    /// How long the last changes may take to copy, in milliseconds; `None` for as short as possible.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "budget_ms")]
    pub cutover_budget_ms: Option<u64>,
    /// Whether a virtual machine may be shut down and started again if its memory cannot be moved.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_restart: bool,
}

/// The state of the guest during a live migration or a failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LiveStage {
    /// The guest runs on the source.
    Copying,
    /// The source must stop the guest.
    Stopping,
    /// The guest is down until the move has ended.
    Stopped,
    /// The source has paused the VM, and is sending the rest of its memory.
    Paused,
    /// The VM is paused on both source and target, and may resume on one of them once the move has ended.
    Sent,
    /// The guest was lost with its former owner. The new owner starts it from its standby copy.
    Lost,
}

impl LiveStage {
    /// Whether a move may advance from this stage to `next`.
    pub fn leads_to(self, next: Self) -> bool {
        matches!(
            (self, next),
            (LiveStage::Copying, LiveStage::Stopping | LiveStage::Paused)
                | (LiveStage::Stopping, LiveStage::Stopped)
                | (LiveStage::Paused, LiveStage::Sent)
        )
    }

    /// Whether the move may be committed in this stage, which makes the target the owner.
    pub fn can_commit(self) -> bool {
        matches!(self, LiveStage::Stopped | LiveStage::Sent | LiveStage::Lost)
    }

    /// Whether the guest is down or paused until the move has ended.
    pub fn is_guest_halted(self) -> bool {
        matches!(self, LiveStage::Stopped | LiveStage::Paused | LiveStage::Sent)
    }
}

impl Instance {
    /// Whether the guest can keep running while the instance is moved to another member.
    pub fn can_move_live(&self) -> bool {
        let is_running = self.desired_run.intent == Intent::Running && self.phase() == Some(Phase::Running);
        is_running && self.is_settled()
    }
}

impl ClusterState {
    /// Whether the instance is a VM that its user has paused, and that can be moved with its memory.
    pub fn can_move_paused(&self, instance: &Instance) -> bool {
        let is_paused = instance.desired_run.intent == Intent::Frozen && instance.phase() == Some(Phase::Frozen);
        is_paused
            && instance.is_settled()
            && instance.spec.kind == Kind::VirtualMachine
            && self.feature_level >= LEVEL_11
    }

    /// Whether the instance can be moved to another member without being stopped first.
    pub fn can_move_unstopped(&self, instance: &Instance) -> bool {
        instance.can_move_live() || self.can_move_paused(instance)
    }
}

impl Live {
    /// Returns a live migration in its first stage.
    pub fn new(budget_ms: Option<u64>, may_restart: bool) -> Self {
        Live { stage: LiveStage::Copying, cutover_budget_ms: budget_ms, may_restart }
    }
}
