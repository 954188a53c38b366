//! Decisions that only the leader makes. Each controller is one file with one decision; [`run`] is the loop they share.
//!
//! A member that is not the leader calls `reset_as_follower` every half second. A new leader makes a linearizable read,
//! calls `on_leadership`, and then calls `run_pass` repeatedly. Each pass returns a [`Wake`], which says when the next
//! pass starts: after a state change, another event or a timeout. When the member stops leading in that term, or loses
//! contact with the quorum, it returns to `reset_as_follower`.
//!
//! **Invariants.** Every controller runs on every member and acts only while that member leads. Two leaders acting at
//! once, around a change of leadership, are harmless: apply checks each decision against the current state. A pass does
//! the same work whatever triggered it, and does not retry internally: the next pass starts from the state at that
//! time.
//!
//! **Failure.** A pass may be cancelled at any await, as by a crash; everything done so far is in the replicated state.

pub mod backup_schedule;
pub mod evacuation;
pub mod failover;
pub mod health;
pub mod images;
pub mod metrics;
pub mod moves;
pub mod network;
pub mod placement;
mod schedule_warnings;
pub mod shared_volumes;
pub mod snapshot_expiry;
pub mod snapshot_schedule;
pub mod standby;
pub mod traffic;
pub mod warnings;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::{Cluster, StateView, Version};
use basalt_runtime::Shutdown;

/// How often a member checks whether it leads.
const LEADERSHIP_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a leader keeps deciding without an answer from a quorum, unless its election timeout is longer.
const QUORUM_CONTACT_TIMEOUT: Duration = Duration::from_secs(2);

/// One kind of decision.
#[async_trait]
pub trait Controller: Send + Sync {
    /// Compares `view` with the desired state, and proposes the missing changes. Returns when the next pass is due.
    async fn run_pass(&mut self, view: &StateView) -> Wake;

    /// Waits for an event other than a state change that should start the next pass. Cancel-safe.
    async fn wait_for_event(&self) {
        std::future::pending().await
    }

    /// Called when this member starts to lead in `term`, after it has applied every decision of earlier leaders. A
    /// leader that temporarily lost contact with the quorum may start again in the same term.
    fn on_leadership(&mut self, _term: u64) {}

    /// Discards all state of a leadership. Called when this member does not lead, leads in a new term, or has lost
    /// contact with the quorum; followers call it repeatedly.
    fn reset_as_follower(&mut self) {}
}

/// When the next pass is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Wake {
    /// Minimum delay: nothing wakes the controller earlier.
    minimum_delay: Duration,
    /// Maximum time to wait for a change or an event after the minimum delay.
    timeout: Duration,
    /// Changes up to this version of the state do not wake the controller. `None` stands for the version of the view
    /// that the pass was given.
    seen_version: Option<Version>,
}

impl Wake {
    /// Wakes at the next state change, or after `timeout`.
    pub const fn on_change(timeout: Duration) -> Self {
        Wake { minimum_delay: Duration::ZERO, timeout, seen_version: None }
    }

    /// Wakes after `pause`, whatever changes in the meantime.
    pub const fn after(pause: Duration) -> Self {
        Wake { minimum_delay: pause, timeout: Duration::ZERO, seen_version: None }
    }

    /// Adds a minimum delay of `pause`.
    pub const fn with_minimum_delay(self, pause: Duration) -> Self {
        Wake { minimum_delay: pause, ..self }
    }

    /// Ignores changes up to `version`.
    pub const fn ignoring_up_to(self, version: Version) -> Self {
        Wake { seen_version: Some(version), ..self }
    }
}

/// Runs a controller until shutdown.
pub async fn run(mut controller: impl Controller, cluster: Arc<dyn Cluster>, shutdown: Shutdown) {
    tokio::select! {
        () = shutdown.cancelled() => {}
        () = follow_and_lead(&mut controller, &*cluster) => {}
    }
}

async fn follow_and_lead(controller: &mut dyn Controller, cluster: &dyn Cluster) {
    loop {
        controller.reset_as_follower();
        match leadership_term(cluster) {
            // A new leader may not have applied the old leader's last decisions yet. The linearizable read waits for
            // them.
            Some(term) if cluster.linearizable().await.is_ok() => {
                controller.on_leadership(term);
                run_passes(controller, cluster, term).await;
            }
            Some(_) | None => tokio::time::sleep(LEADERSHIP_CHECK_INTERVAL).await,
        }
    }
}

/// Runs passes while this member leads in `term`.
async fn run_passes(controller: &mut dyn Controller, cluster: &dyn Cluster, term: u64) {
    while leadership_term(cluster) == Some(term) {
        let view = cluster.view();
        let pass = async {
            let wake = controller.run_pass(&view).await;
            // Even a sleep of zero lasts until the timer's next millisecond, which would delay the placement of every
            // new instance.
            if !wake.minimum_delay.is_zero() {
                tokio::time::sleep(wake.minimum_delay).await;
            }
            tokio::select! {
                _ = cluster.changed_since(wake.seen_version.unwrap_or(view.version)) => {}
                () = controller.wait_for_event() => {}
                () = tokio::time::sleep(wake.timeout) => {}
            }
        };
        tokio::select! {
            () = pass => {}
            // Cancel the pass: a pending proposal would otherwise be forwarded to the next leader, whose state is
            // newer.
            () = wait_until_leadership_ends(cluster, term) => {}
        }
    }
}

/// Returns the term in which this member leads. `None` also for a leader that has lost contact with the quorum.
fn leadership_term(cluster: &dyn Cluster) -> Option<u64> {
    let raft_status = cluster.raft_status();
    // `is_view_stale` is set after an election timeout without contact with the quorum. On the leader,
    // `since_leader_contact` is the time since a quorum last answered.
    let is_confirmed =
        !raft_status.is_view_stale || raft_status.since_leader_contact.is_some_and(|age| age < QUORUM_CONTACT_TIMEOUT);
    (is_confirmed && raft_status.leader == Some(raft_status.local_id)).then_some(raft_status.term)
}

async fn wait_until_leadership_ends(cluster: &dyn Cluster, term: u64) {
    while leadership_term(cluster) == Some(term) {
        tokio::time::sleep(LEADERSHIP_CHECK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests;
