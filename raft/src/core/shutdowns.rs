//! Shutdown notices. A member that shuts down notifies all voters, because any of them may lead next. The leader then
//! gives that member's vote to a learner (see [`crate::membership`]); the member does not wait for the change.

use std::time::Duration;

use bytes::Bytes;
use tracing::debug;

use super::Core;
use crate::transport::Purpose;

/// Longest time for which an unresponsive voter delays the shutdown.
const TIMEOUT: Duration = Duration::from_millis(500);

impl Core {
    /// Notifies the other voters that this member is shutting down, if it is in a Raft group that has a learner.
    pub(crate) async fn announce_shutdown(&self) {
        let raft_metrics = self.raft_metrics();
        let membership = raft_metrics.membership_config.membership();
        // The consensus engine's "non-write voters" are the learners.
        if membership.non_write_voter_ids().next().is_none() || !self.is_in_group(raft_metrics.id) {
            return;
        }
        let other_voters: Vec<u64> = membership.voter_ids().filter(|id| *id != raft_metrics.id).collect();
        let calls = other_voters.into_iter().map(|id| async move {
            let mut client = self.dialer.client(id, &self.address(id), Purpose::Heartbeat)?;
            // `depart` is the call that carries the notice; it has no body.
            client.depart(self.dialer.message(id, Bytes::new())).await
        });
        // A lost notice is harmless: the leader then reassigns the vote once it detects that this member is offline.
        let answers = tokio::time::timeout(TIMEOUT, futures_util::future::join_all(calls)).await;
        debug!(?answers, "notified the voters of the shutdown");
    }
}
