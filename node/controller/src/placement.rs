//! Places every instance without an owner, or records why no member can take it.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::command::InstanceCommand;
use basalt_model::instance::Placement;
use basalt_model::{Cluster, Command, Epoch, InstanceId, ProposeError, StateView, Timestamp};
use basalt_runtime::clock::Clock;
use basalt_scheduler::{Decision, Ledger};
use futures_util::future::join_all;

use crate::health::Heartbeats;
use crate::metrics::SchedulerMetrics;
use crate::{Controller, Wake};

/// Maximum number of instances placed in one pass; their proposals share a few disk writes.
const BATCH: usize = 256;

/// Seconds after its creation during which an instance is not refused for a temporary reason, such as a pool that is
/// being created or a member that has just fallen silent.
const TIMEOUT: u64 = 8;
/// How long a new leader waits for the first heartbeats before it places anything: it does not know yet who is offline.
const LISTEN: Duration = Duration::from_millis(2500);

/// Places instances.
#[derive(Debug)]
pub struct InstancePlacement {
    pub cluster: Arc<dyn Cluster>,
    pub heartbeats: Arc<Heartbeats>,
    pub clock: Clock,
    pub metrics: SchedulerMetrics,
    pub ledger: Ledger,
}

#[async_trait]
impl Controller for InstancePlacement {
    async fn pass(&mut self, view: &StateView) -> Wake {
        if !waits(view) {
            return Wake::on_change(Duration::from_secs(2));
        }
        if knows(&self.heartbeats, view) {
            let _timer = self.metrics.pass_seconds.start_timer();
            self.metrics.passes.inc();
            self.place(view).await;
        }
        Wake::on_change(Duration::from_millis(200))
    }

    fn follow(&mut self) {
        self.ledger = Ledger::default();
    }
}

fn waits(view: &StateView) -> bool {
    view.instances.unsettled().any(|i| matches!(i.placement, Placement::Unplaced { refused: None }))
}

/// Whether the leader knows which members are up: all have sent a heartbeat, or have had time to.
pub(super) fn knows(heartbeats: &Heartbeats, view: &StateView) -> bool {
    let all_heard = || view.members.keys().all(|node| !view.online(*node) || heartbeats.heard(*node));
    heartbeats.leading_for().is_some_and(|time| time > LISTEN || all_heard())
}

/// Returns at most one decision per waiting instance. Refusals for temporary reasons are held back while the instance
/// is new.
fn decisions(ledger: &mut Ledger, view: &StateView, heartbeats: &Heartbeats, now: Timestamp) -> Vec<Decision> {
    let mut decisions = basalt_scheduler::next_placements_with(ledger, view, heartbeats, BATCH);
    let young = |id: &InstanceId| view.instances.get(id).is_some_and(|i| now < i.created_at.plus_secs(TIMEOUT));
    decisions.retain(|decision| match decision {
        Decision::Place { .. } => true,
        Decision::Refuse { id, passing, .. } => !(*passing && young(id)),
    });
    decisions
}

impl InstancePlacement {
    async fn place(&mut self, view: &StateView) {
        let decisions = decisions(&mut self.ledger, view, &self.heartbeats, self.clock.now());
        let (metrics, cluster) = (&self.metrics, &self.cluster);
        let outcomes = join_all(decisions.into_iter().map(|decision| async {
            let (command, count) = match decision {
                Decision::Place { id, node, why } => {
                    (InstanceCommand::Choose { id, epoch: Epoch(1), node, why }, &metrics.placed)
                }
                Decision::Refuse { id, reason, .. } => {
                    (InstanceCommand::RefusePlacement { id, reason }, &metrics.refused)
                }
            };
            let outcome = cluster.propose(Command::Instance(command)).await;
            if outcome.is_ok() { count } else { &metrics.failures }.inc();
            outcome
        }))
        .await;
        for error in outcomes.into_iter().filter_map(Result::err) {
            match error {
                // Lost a race: the next pass sees the current state.
                ProposeError::Rejected(why) => tracing::debug!(%why, "placement refused"),
                ProposeError::NoLeader(_) | ProposeError::Unknown(_) | ProposeError::Storage(_) => {
                    tracing::warn!(%error, "cannot propose a placement; trying again");
                }
            }
        }
    }
}
