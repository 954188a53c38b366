//! Publishes the status of the consensus engine: the leader, the metrics, and whether the cluster has removed this
//! member. In this file, "engine" means the consensus engine, openraft, which runs on a thread of its own.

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
    /// Runs the background tasks of the core, such as publishing the leader, updating the metrics, and campaigning when
    /// the leader is silent. Returns why the engine stopped, or `None` after a requested stop.
    pub(crate) async fn run_background_tasks(self: &Arc<Self>) -> Option<String> {
        // After a time without leader contact, find the log index that this member must reach to be current again.
        let core = Arc::clone(self);
        let _catch_up_task = basalt_runtime::spawn("raft-missed", async move { core.track_catch_up_index().await });
        // Relays are members that pass the log on. This member gets the log from a relay while the leader sends it
        // nothing.
        let core = Arc::clone(self);
        let _follow_task = basalt_runtime::spawn("raft-follow", async move { core.follow_relays().await });
        // The next two tasks are a watchdog. The first counts ticks on the worker threads, and the second makes a
        // leader resign if those threads or its disk stall.
        let core = Arc::clone(self);
        let _tick_task = basalt_runtime::spawn("raft-pulse", async move { core.count_worker_ticks().await });
        let core = Arc::clone(self);
        let _stall_task = self.engine_thread.spawn("raft-stalls", async move { core.watch_stalls().await });
        // The next two tasks read the engine's metrics. They run on the engine's thread, because the metrics change
        // several times per commit, and each change wakes the status task.
        let core = Arc::clone(self);
        let _campaign_task = self.engine_thread.spawn("raft-campaign", async move { core.campaign().await });
        let core = Arc::clone(self);
        let status_task = self.engine_thread.spawn("raft-status", async move { core.publish_engine_changes().await });
        status_task.join().await.unwrap_or_else(|panic| Some(panic.to_string()))
    }

    async fn publish_engine_changes(&self) -> Option<String> {
        // A timer is needed, because the engine's metrics do not change when the other members stop answering.
        let mut tick = tokio::time::interval(self.election_max / 2);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut stop_requested = pin!(self.stopping.cancelled());
        let mut metrics_receiver = self.raft.metrics();
        // Signals each change of the replicated state that is not about a single instance, such as a member's removal.
        let mut settings_receiver = self.status_channels.state.settings_version.subscribe();
        let mut membership = None;
        loop {
            {
                // The metrics are borrowed rather than cloned: they are large, and change several times per command.
                let raft_metrics = metrics_receiver.borrow_and_update();
                if let Err(fatal) = &raft_metrics.running_state {
                    let reason = self.log.write_failure().unwrap_or_else(|| fatal.to_string());
                    return (!self.stopping.is_cancelled()).then_some(reason);
                }
                self.publish(&raft_metrics);
                if membership
                    .as_ref()
                    .is_none_or(|membership| !Arc::ptr_eq(membership, &raft_metrics.membership_config))
                {
                    self.publish_group(membership.insert(Arc::clone(&raft_metrics.membership_config)));
                }
            }
            settings_receiver.mark_unchanged();
            let view = self.status_channels.state.view.borrow().clone();
            self.check_removal(&view);
            // All arms are cancel-safe: they only signal a change.
            tokio::select! {
                () = &mut stop_requested => return None,
                result = metrics_receiver.changed() => if result.is_err() {
                    return Some("the consensus engine has stopped".into());
                },
                result = settings_receiver.changed() => if result.is_err() {
                    return None;
                },
                _ = tick.tick() => {}
            }
        }
    }

    /// Publishes the leadership and the position for relaying the log, and updates the gauges.
    fn publish(&self, raft_metrics: &crate::types::Metrics) {
        let is_leader = raft_metrics.state.is_leader();
        let has_applied_own_term = raft_metrics
            .last_applied
            .as_ref()
            .is_some_and(|id| id.committed_leader_id().term == raft_metrics.current_term);
        // A leader that was frozen or partitioned still considers itself the leader, so check when its quorum last
        // answered.
        let has_quorum = quorum_age(raft_metrics).is_some_and(|age| age <= self.election_max);
        let leadership = Leadership {
            leader: raft_metrics.current_leader.map(NodeId),
            term: raft_metrics.current_term,
            is_local_leader: is_leader && has_applied_own_term && has_quorum,
        };
        let has_changed = self.status_channels.leadership.send_if_modified(|old_value| {
            let has_changed = *old_value != leadership;
            if has_changed && old_value.leader != leadership.leader {
                self.metrics.leader_changes.inc();
                info!(leader = ?leadership.leader.map(|id| id.0), term = leadership.term, "leader changed");
            }
            *old_value = leadership;
            has_changed
        });
        if has_changed {
            self.metrics.leader.set(gauge_value(raft_metrics.current_leader.unwrap_or(0)));
            self.metrics.is_leader.set(i64::from(leadership.is_local_leader));
        }
        // The vote and the last applied entry, which this member uses when it relays the log to spare members.
        let relay_position = if raft_metrics.vote.is_committed() {
            raft_metrics.last_applied.map(|last_applied| (raft_metrics.vote, last_applied))
        } else {
            None
        };
        self.relay_position
            .send_if_modified(|old_value| std::mem::replace(old_value, relay_position) != relay_position);
        self.metrics.term.set(gauge_value(raft_metrics.current_term));
        self.metrics.last_log_index.set(gauge_value(raft_metrics.last_log_index.unwrap_or(0)));
    }

    /// Publishes the voters and learners of the Raft group.
    fn publish_group(&self, stored_membership: &StoredMembership) {
        let membership = stored_membership.membership();
        // `non_write_voter_ids` is openraft's name for the learners.
        self.dialer.learners.store(Arc::new(membership.non_write_voter_ids().collect()));
        self.metrics.voters.set(gauge_value(membership.voter_ids().count() as u64));
        self.metrics.learners.set(gauge_value(membership.non_write_voter_ids().count() as u64));
    }

    /// Detects that this member was removed, and disables its elections, which would disturb the other members.
    fn check_removal(&self, view: &StateView) {
        let local_id = self.identity.node_id;
        // `next_node_id` is the id of the next member to join, so a lower id has been given out already.
        let is_removed =
            view.is_initialised() && local_id.0 < view.next_node_id && !view.members.contains_key(&local_id);
        if is_removed && !self.status_channels.removed.send_replace(true) {
            warn!("this member was removed from the cluster");
        }
        if *self.status_channels.removed.borrow() {
            self.raft.runtime_config().elect(false);
        }
    }

    /// Returns this member's view of the Raft group.
    pub(crate) fn status(&self, options: &Options, applied: Version) -> RaftStatus {
        let metrics = self.raft.metrics();
        let raft_metrics = metrics.borrow_watched();
        // During a membership change (joint consensus) there are two sets of voters. Only members of both count as
        // voters.
        let membership = raft_metrics.committed_membership_config.membership();
        let voter_sets = membership.get_joint_config();
        let is_voter = |id: &u64| !voter_sets.is_empty() && voter_sets.iter().all(|set| set.contains(id));
        let (voters, learners): (Vec<u64>, Vec<u64>) = membership.nodes().map(|(id, _)| *id).partition(is_voter);
        let last_contact = if raft_metrics.state.is_leader() {
            quorum_age(&raft_metrics)
        } else {
            self.leader_contact().map(|contact_at| contact_at.elapsed())
        };
        let is_silent = last_contact.is_none_or(|age| age > options.election_max);
        RaftStatus {
            local_id: self.identity.node_id,
            leader: raft_metrics.current_leader.map(NodeId),
            term: raft_metrics.current_term,
            voters: voters.into_iter().map(NodeId).collect(),
            learners: learners.into_iter().map(NodeId).collect(),
            since_leader_contact: last_contact,
            is_view_stale: raft_metrics.current_leader.is_none()
                || is_silent
                || !raft_metrics.state.is_leader() && self.is_catching_up(),
            last_log_index: raft_metrics.last_log_index.unwrap_or(0),
            applied_index: applied,
        }
    }
}

/// On a leader: time since a quorum, itself included, last answered.
fn quorum_age(raft_metrics: &crate::types::Metrics) -> Option<Duration> {
    let is_only_voter = raft_metrics.membership_config.membership().voter_ids().eq([raft_metrics.id]);
    if is_only_voter {
        Some(Duration::ZERO)
    } else {
        raft_metrics.last_quorum_acked.map(|acked_at| acked_at.into_inner().elapsed())
    }
}

fn gauge_value(n: u64) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}
