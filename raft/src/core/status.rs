//! Status of a core: the leader, the metrics, and whether the cluster has removed this member.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use basalt_model::port::RaftStatus;
use basalt_model::{NodeId, StateView, Version};
use openraft::async_runtime::{Instant as _, WatchReceiver};
use tracing::{info, warn};

use super::{Core, Leadership};
use crate::Options;
use crate::types::StoredMembership;

impl Core {
    /// Publishes the leader, updates the metrics, and campaigns when the leader is silent. Returns why the engine stopped,
    /// or `None` if it was asked to.
    pub(crate) async fn watch(self: &Arc<Self>) -> Option<String> {
        let watcher = Arc::clone(self);
        let candidate = Arc::clone(self);
        let follower = Arc::clone(self);
        let _missed = basalt_runtime::spawn("raft-missed", async move { follower.track_catch_up_index().await });
        let spare = Arc::clone(self);
        let _follow = basalt_runtime::spawn("raft-follow", async move { spare.follow_relays().await });
        let pulsing = Arc::clone(self);
        let _pulse = basalt_runtime::spawn("raft-pulse", async move { pulsing.count_worker_ticks().await });
        let watchdog = Arc::clone(self);
        let _stalls = self.thread.spawn("raft-stalls", async move { watchdog.watch_stalls().await });
        // On the engine's thread, because its metrics change several times per commit.
        let _campaign = self.thread.spawn("raft-campaign", async move { candidate.campaign().await });
        let watching = self.thread.spawn("raft-status", async move { watcher.publish_engine_changes().await });
        watching.join().await.unwrap_or_else(|panicked| Some(panicked.to_string()))
    }

    async fn publish_engine_changes(&self) -> Option<String> {
        // A timer is needed, because the engine's metrics do not change when the other members stop answering.
        let mut tick = tokio::time::interval(self.election_max / 2);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut stopping = pin!(self.stopping.cancelled());
        let mut changes = self.raft.metrics();
        let mut settings = self.published.state.settings.subscribe();
        let mut group = None;
        loop {
            {
                // Borrowed rather than cloned: it changes several times per command, and is not small.
                let raft_metrics = changes.borrow_and_update();
                if let Err(fatal) = &raft_metrics.running_state {
                    let why = self.log.write_failure().unwrap_or_else(|| fatal.to_string());
                    return (!self.stopping.is_cancelled()).then_some(why);
                }
                self.publish(&raft_metrics);
                if group.as_ref().is_none_or(|group| !Arc::ptr_eq(group, &raft_metrics.membership_config)) {
                    self.publish_group(group.insert(Arc::clone(&raft_metrics.membership_config)));
                }
            }
            settings.mark_unchanged();
            let view = self.published.state.view.borrow().clone();
            self.check_removal(&view);
            // All arms are cancel-safe: they only signal a change.
            tokio::select! {
                () = &mut stopping => return None,
                changed = changes.changed() => if changed.is_err() {
                    return Some("the consensus engine has stopped".into());
                },
                changed = settings.changed() => if changed.is_err() {
                    return None;
                },
                _ = tick.tick() => {}
            }
        }
    }

    fn publish(&self, raft_metrics: &crate::types::Metrics) {
        let leads = raft_metrics.state.is_leader();
        let has_applied_own_term = raft_metrics
            .last_applied
            .as_ref()
            .is_some_and(|id| id.committed_leader_id().term == raft_metrics.current_term);
        // A leader that was frozen or partitioned still considers itself the leader, so check when its quorum last
        // answered.
        let has_quorum = quorum_age(raft_metrics).is_some_and(|age| age <= self.election_max);
        let current = Leadership {
            leader: raft_metrics.current_leader.map(NodeId),
            term: raft_metrics.current_term,
            is_mine: leads && has_applied_own_term && has_quorum,
        };
        let changed = self.published.leadership.send_if_modified(|before| {
            let changed = *before != current;
            if changed && before.leader != current.leader {
                self.metrics.leader_changes.inc();
                info!(leader = ?current.leader.map(|id| id.0), term = current.term, "leader changed");
            }
            *before = current;
            changed
        });
        if changed {
            self.metrics.leader.set(gauge_value(raft_metrics.current_leader.unwrap_or(0)));
            self.metrics.is_leader.set(i64::from(current.is_mine));
        }
        let relayable = if raft_metrics.vote.is_committed() {
            raft_metrics.last_applied.map(|last| (raft_metrics.vote, last))
        } else {
            None
        };
        self.relay_position.send_if_modified(|before| std::mem::replace(before, relayable) != relayable);
        self.metrics.term.set(gauge_value(raft_metrics.current_term));
        self.metrics.last_log_index.set(gauge_value(raft_metrics.last_log_index.unwrap_or(0)));
    }

    fn publish_group(&self, group: &StoredMembership) {
        let membership = group.membership();
        self.dialer.learners.store(Arc::new(membership.non_write_voter_ids().collect()));
        self.metrics.voters.set(gauge_value(membership.voter_ids().count() as u64));
        self.metrics.learners.set(gauge_value(membership.non_write_voter_ids().count() as u64));
    }

    /// A member that was removed must not disturb the others with elections.
    fn check_removal(&self, view: &StateView) {
        let me = self.identity.node_id;
        let is_removed = view.is_initialised() && me.0 < view.next_node && !view.members.contains_key(&me);
        if is_removed && !self.published.removed.send_replace(true) {
            warn!("this member was removed from the cluster");
        }
        if *self.published.removed.borrow() {
            self.raft.runtime_config().elect(false);
        }
    }

    pub(crate) fn standing(&self, options: &Options, applied: Version) -> RaftStatus {
        let metrics = self.raft.metrics();
        let raft_metrics = metrics.borrow_watched();
        // During a membership change (joint consensus) there are two sets of voters. Only members of both count as
        // voters.
        let membership = raft_metrics.committed_membership_config.membership();
        let sets = membership.get_joint_config();
        let votes = |id: &u64| !sets.is_empty() && sets.iter().all(|set| set.contains(id));
        let (voters, learners): (Vec<u64>, Vec<u64>) = membership.nodes().map(|(id, _)| *id).partition(votes);
        let last_contact = if raft_metrics.state.is_leader() {
            quorum_age(&raft_metrics)
        } else {
            self.leader_contact().map(|at| at.elapsed())
        };
        let silent = last_contact.is_none_or(|age| age > options.election_max);
        RaftStatus {
            me: self.identity.node_id,
            leader: raft_metrics.current_leader.map(NodeId),
            term: raft_metrics.current_term,
            voters: voters.into_iter().map(NodeId).collect(),
            learners: learners.into_iter().map(NodeId).collect(),
            last_contact,
            stale: raft_metrics.current_leader.is_none()
                || silent
                || !raft_metrics.state.is_leader() && self.is_catching_up(),
            last_log: raft_metrics.last_log_index.unwrap_or(0),
            applied,
        }
    }
}

/// On a leader: time since a quorum, itself included, last answered.
fn quorum_age(raft_metrics: &crate::types::Metrics) -> Option<Duration> {
    let alone = raft_metrics.membership_config.membership().voter_ids().eq([raft_metrics.id]);
    if alone { Some(Duration::ZERO) } else { raft_metrics.last_quorum_acked.map(|at| at.into_inner().elapsed()) }
}

fn gauge_value(n: u64) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}
