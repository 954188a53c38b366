//! Evacuates members for maintenance, and restores them by moving their instances back. The steps come from
//! [`basalt_scheduler::next_evacuation_commands`].
//!
//! **Failure.** All progress is in the replicated state, so a new leader continues from there. It chooses new
//! destinations for the remaining instances.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::command::InstanceCommand;
use basalt_model::{Cluster, Command, ProposeError, Rejected, StateView};
use basalt_runtime::clock::Clock;
use basalt_scheduler::Destinations;
use futures_util::future::join_all;

use crate::health::Heartbeats;
use crate::placement::knows_which_members_are_up;
use crate::{Controller, Wake};

/// Delay after a rejected proposal. The obstacle, such as a snapshot being taken, usually clears quickly.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Shortest time between two passes while nothing is evacuated.
const IDLE_PAUSE: Duration = Duration::from_millis(50);

/// Moves instances off members and back.
#[derive(Debug)]
pub struct Evacuations {
    pub cluster: Arc<dyn Cluster>,
    pub heartbeats: Arc<Heartbeats>,
    pub clock: Clock,
    /// The members to which the evacuated instances are planned to move.
    pub destinations: Destinations,
}

#[async_trait]
impl Controller for Evacuations {
    /// Proposes the next steps, and returns when the next pass is due. `Wake::on_change` waits for the next change of
    /// the state, but no longer than the given time.
    async fn run_pass(&mut self, view: &StateView) -> Wake {
        if !has_evacuations(view) {
            // `has_evacuations` reads all members, which is too expensive to repeat at every commit of a large cluster.
            return Wake::on_change(Duration::from_secs(2)).with_minimum_delay(IDLE_PAUSE);
        }
        if knows_which_members_are_up(&self.heartbeats, view) {
            let now = self.clock.now();
            let commands =
                basalt_scheduler::next_evacuation_commands(view, &*self.heartbeats, &mut self.destinations, now);
            let accepted_flags =
                join_all(commands.into_iter().map(|c| propose(&*self.cluster, view, &self.clock, c))).await;
            if accepted_flags.contains(&false) {
                return Wake::after(RETRY_DELAY);
            }
        }
        Wake::on_change(Duration::from_secs(2))
    }

    fn reset_as_follower(&mut self) {
        self.destinations = Destinations::default();
    }
}

/// Whether a member has a pending order to be evacuated or restored, or an instance is still being evacuated.
fn has_evacuations(view: &StateView) -> bool {
    view.members.values().any(|m| m.evacuation_order.is_some())
        || view.instances.needing_controller().any(|i| i.pending.evacuation.is_some())
}

/// Proposes one command. Returns whether it was accepted.
async fn propose(cluster: &dyn Cluster, view: &StateView, clock: &Clock, command: Command) -> bool {
    let moved_instance = match &command {
        Command::Instance(InstanceCommand::Move { id, .. } | InstanceCommand::MoveRunning { id, .. }) => Some(*id),
        _ => None,
    };
    match (cluster.propose(command).await, moved_instance) {
        (Ok(_), _) => true,
        // The obstacle is temporary, or a concurrent change came first. The next pass plans from the current state.
        (Err(ProposeError::Rejected(why @ (Rejected::Busy(_) | Rejected::Stale(_) | Rejected::Changed { .. }))), _) => {
            tracing::debug!(%why, "evacuation step refused");
            false
        }
        (Err(ProposeError::Rejected(why)), Some(id)) => {
            tracing::warn!(instance = %id, %why, "cannot move the instance");
            if let Some(command) = basalt_scheduler::give_up_move(view, id, &why.to_string(), clock.now()) {
                let _ = cluster.propose(command).await;
            }
            false
        }
        (Err(error), _) => {
            tracing::warn!(%error, "cannot propose an evacuation step; trying again");
            false
        }
    }
}
