//! Keeps the recorded warnings in sync with the problems in the cluster. Each member raises the warnings about features
//! that its own host lacks: see `node/src/announce.rs`.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::decision::warning;
use basalt_model::warning::WarningKey;
use basalt_model::{Cluster, Command, StateView, WarningId};
use basalt_runtime::clock::Clock;
use tokio::sync::watch;

use crate::network::WarningMessages;
use crate::{Controller, Wake, schedule_warnings};

/// Time between two passes: a problem that lasts less than this is not worth a record.
const PERIOD: Duration = Duration::from_secs(2);

/// Records and resolves warnings.
#[derive(Debug)]
pub struct ClusterWarnings {
    pub cluster: Arc<dyn Cluster>,
    /// Problems found by the network controller.
    pub network_findings: watch::Receiver<WarningMessages>,
    /// Scheduled backups that are overdue.
    pub overdue_backups: watch::Receiver<WarningMessages>,
    pub clock: Clock,
}

#[async_trait]
impl Controller for ClusterWarnings {
    async fn run_pass(&mut self, view: &StateView) -> Wake {
        let now = self.clock.now();
        let mut problems = warning::find_problems(view, &self.cluster.raft_status().voters, now);
        problems.extend(schedule_warnings::warnings_by_cause(view, now));
        for (cause, message) in self.overdue_backups.borrow().iter() {
            // If the last backup has failed, the same warning already has a message. Keep both messages.
            let combined_message = problems.get(cause).map(|failure_message| format!("{failure_message}; {message}"));
            problems.insert(cause.clone(), combined_message.unwrap_or_else(|| message.clone()));
        }
        problems.extend(self.network_findings.borrow().clone());
        // A removed member cannot resolve its own warnings.
        let is_of_removed_member =
            |cause: &WarningKey| cause.node.is_some_and(|node| !view.members.contains_key(&node));
        // This controller raises and resolves the warnings that no member and no other controller reports.
        let is_managed_cause = |cause: &WarningKey| !cause.has_own_reporter() || is_of_removed_member(cause);
        for command in
            warning::update_commands(view, &problems, is_managed_cause, now, || WarningId(uuid::Uuid::new_v4()))
        {
            if let Err(error) = self.cluster.propose(Command::Warning(command)).await {
                tracing::debug!(%error, "cannot record a warning yet");
                break;
            }
        }
        Wake::after(PERIOD)
    }
}
