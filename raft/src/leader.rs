//! The leader's housekeeping for the Raft group. In each round, the leader reconciles the group's membership with the
//! state ([`crate::membership`]), raises the feature level once all members support it, and transfers leadership if its
//! disk is full.

use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_model::command::ClusterCommand;
use basalt_model::level::FEATURE_LEVEL;
use basalt_model::{Cluster, Command, StateView};
use basalt_runtime::BoxError;
use tracing::{info, warn};

use crate::core::Core;
use crate::membership;

/// Shortest interval between leadership transfers, so that several members with full disks do not keep passing
/// leadership around.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(10);

/// How often a follower makes sure that it has connections to the other followers.
const PRECONNECT_INTERVAL: Duration = Duration::from_secs(5);

/// Longest interval between two rounds after a member has announced its shutdown. Replacing that member as a voter may
/// take several rounds, because a new leader must first hear from the learners.
const SHUTDOWN_INTERVAL: Duration = Duration::from_millis(100);

/// Runs the leader's tasks. It exists on every member, and is idle while the member does not lead.
#[derive(Debug, Clone)]
pub(crate) struct LeaderTasks {
    /// The handle through which the leader proposes its own commands.
    pub(crate) cluster: Arc<dyn Cluster>,
    /// This member's Raft node, with its log and its connections.
    pub(crate) core: Arc<Core>,
    /// Longest interval between two rounds.
    pub(crate) interval: Duration,
}

impl LeaderTasks {
    pub(crate) async fn run(self) -> Result<(), BoxError> {
        let mut leadership = self.core.status_channels.leadership.subscribe();
        // The settings version changes with every command that is not about a single instance.
        let mut settings = self.core.status_channels.state.settings_version.subscribe();
        let mut shutdown_notices = self.core.shutdown_notices.subscribe();
        let mut last_transfer = None;
        let mut last_preconnect = None::<Instant>;
        loop {
            if last_preconnect.is_none_or(|preconnected_at| preconnected_at.elapsed() > PRECONNECT_INTERVAL) {
                last_preconnect = Some(Instant::now());
                // A follower connects to the other followers, so that an election need not wait for connections.
                self.core.preconnect().await;
            }
            if leadership.borrow_and_update().is_local_leader {
                settings.mark_unchanged();
                let view = self.core.status_channels.state.view.borrow().clone();
                // Errors are logged where they happen. The next round starts again from the current state.
                self.run_round(&view, &mut last_transfer).await;
            }
            let is_urgent = !self.core.shutdown_notices.current().is_empty();
            let interval = if is_urgent { self.interval.min(SHUTDOWN_INTERVAL) } else { self.interval };
            // All arms are cancel-safe: they only signal that another round is due.
            tokio::select! {
                () = self.core.stopping.cancelled() => return Ok(()),
                result = leadership.changed() => result?,
                result = settings.changed() => result?,
                result = shutdown_notices.changed() => result?,
                () = tokio::time::sleep(interval) => {}
            }
        }
    }

    async fn run_round(&self, view: &StateView, last_transfer: &mut Option<Instant>) {
        membership::reconcile(&self.core, view).await;
        self.raise_feature_level(view).await;
        if let Err(reason) = self.core.log.check_space()
            && last_transfer.is_none_or(|transferred_at| transferred_at.elapsed() > TRANSFER_INTERVAL)
            && let Some(target) = self.core.transfer_target(view)
        {
            *last_transfer = Some(Instant::now());
            warn!(why = reason, target, "this leader cannot write its log: transferring leadership");
            if let Err(error) = self.core.raft.trigger().transfer_leader(target).await {
                warn!(%error, "cannot transfer leadership");
            }
        }
    }

    async fn raise_feature_level(&self, view: &StateView) {
        let Some(level) = reachable_level(view) else { return };
        info!(level, "all members support a higher feature level");
        let command = Command::Cluster(ClusterCommand::RaiseFeatureLevel { level });
        if let Err(error) = self.cluster.propose(command).await {
            warn!(%error, "cannot raise the feature level");
        }
    }
}

/// Returns the highest feature level that all members and this program support, if it is above the current one.
fn reachable_level(view: &StateView) -> Option<u32> {
    let lowest_announced_level = view.members.values().map(|m| m.announced.feature_level).min()?;
    let level = lowest_announced_level.min(FEATURE_LEVEL);
    (level > view.feature_level).then_some(level)
}
