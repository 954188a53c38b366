//! Lets a spare member follow the log through a relay: a learner or voter that passes on committed entries.
//! [`basalt_model::member::voting`] decides which members are spare.
//!
//! ```text
//!   leader --> voters
//!          '-> learners --> spare members     committed entries and heartbeats, with the leader's term and id
//! ```
//! A relay sends only messages that the leader could have sent itself. So the consensus engine treats them like the
//! leader's, and they may arrive late, twice, or while the leader sends its own.
//!
//! A member may miss the entry that removes it from the Raft group. So every member without leader contact requests the
//! log, and the relay decides whether that member is spare.
//!
//! **Failure.** If a relay fails, the member asks the other learners, then the voters, and the leader last. The leader
//! temporarily makes the member a learner if the member needs a snapshot, or goes offline because it reaches no relay.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use basalt_model::level::FEATURE_LEVEL;
use basalt_model::member::voting::{MAX_LEARNERS, is_confirmed_online};
use basalt_model::{ClusterState, NodeId, Version};
use tokio::time::sleep;
use tonic::{Code, Status};

use super::Core;
use crate::transport::Purpose;
use crate::transport::proto::FollowRequest;
use crate::types::Metrics;

/// Maximum number of entries that a spare member fetches directly from the leader. Sending more would cost the leader
/// as much as replicating to a learner does.
pub(crate) const MAX_FETCHED_ENTRIES: u64 = 32;
/// Delay between attempts to follow a relay if, in this member's copy of the state, the cluster is too small to have
/// spare members.
const SMALL_CLUSTER_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How often a member checks whether it could use the relay that it prefers.
const RELAY_REVIEW_INTERVAL: Duration = Duration::from_secs(10);

/// Returns the relays that the member `member_id` asks for the log, in order of preference. Rendezvous hashing spreads
/// the members evenly over the relays, and a new learner takes over only its own share of them.
pub(crate) fn relays(member_id: u64, raft_metrics: &Metrics, state: &ClusterState) -> Vec<u64> {
    let membership = raft_metrics.membership_config.membership();
    let is_healthy = |id: &u64| state.members.get(&NodeId(*id)).is_some_and(is_confirmed_online);
    // The consensus engine's "non-write voters" are the learners.
    let mut relays: Vec<u64> =
        membership.non_write_voter_ids().filter(is_healthy).chain(membership.voter_ids()).collect();
    // A member that is far behind may have heard of a leader that is missing from its outdated Raft membership.
    relays.extend(raft_metrics.current_leader.filter(|leader| !relays.contains(leader)));
    relays.retain(|id| *id != member_id);
    relays.sort_by_cached_key(|id| {
        let mut hasher = DefaultHasher::new();
        (member_id, id).hash(&mut hasher);
        (raft_metrics.current_leader == Some(*id), membership.voter_ids().any(|voter| voter == *id), hasher.finish())
    });
    relays
}

impl Core {
    /// Follows a relay whenever the leader sends nothing. Runs until it is dropped.
    pub(super) async fn follow_relays(&self) {
        let mut last_attempt = Instant::now();
        loop {
            sleep(self.election_max / 4).await;
            let is_small_cluster = self.status_channels.state.view.borrow().members.len() <= MAX_LEARNERS;
            if is_small_cluster
                && !self.is_relayed()
                && self
                    .leader_contact()
                    .max(Some(last_attempt))
                    .is_some_and(|time| time.elapsed() < SMALL_CLUSTER_RETRY_INTERVAL)
            {
                continue;
            }
            if self.needs_relay() {
                self.follow_relays_in_turn().await;
                last_attempt = Instant::now();
            }
        }
    }

    fn needs_relay(&self) -> bool {
        let is_leader_silent =
            self.leader_contact().is_none_or(|contact_at| contact_at.elapsed() >= self.election_max / 2);
        (is_leader_silent || self.is_relayed())
            && self.leader() != Some(self.identity.node_id.0)
            && !*self.status_channels.removed.borrow()
    }

    /// Follows one relay after the other, each until it fails.
    async fn follow_relays_in_turn(&self) {
        let mut relays = self.relays().into_iter();
        while let Some(relay) = relays.next()
            && self.needs_relay()
        {
            // Both futures are safe to cancel, because the next request resumes after the last applied entry.
            let result = tokio::select! {
                result = self.follow(relay, Purpose::Follow, None) => result,
                () = self.wait_for_better_relay(relay) => Ok(()),
            };
            self.dialer.close(relay, Purpose::Follow);
            match result {
                Ok(()) => return,
                // The relay has purged the missing entries from its log. The others purge at about the same time, so
                // skip to the last relay in the list, which is the leader if one is known.
                Err(status) if status.code() == Code::OutOfRange => {
                    relays = Vec::from_iter(relays.next_back()).into_iter()
                }
                Err(status) => self.dialer.report_failure(relay, &status),
            }
        }
    }

    fn relays(&self) -> Vec<u64> {
        let view = self.status_channels.state.view.borrow().clone();
        relays(self.identity.node_id.0, &self.raft_metrics(), &view)
    }

    /// Returns once a relay other than `relay` is the preferred one, and answers.
    async fn wait_for_better_relay(&self, relay: u64) {
        loop {
            sleep(RELAY_REVIEW_INTERVAL).await;
            if let Some(preferred_relay) = self.relays().first().filter(|preferred_relay| **preferred_relay != relay)
                // A stream that ends at index 0 only tests that the relay answers.
                && self.follow(*preferred_relay, Purpose::Follow, Some(0)).await.is_ok()
            {
                return;
            }
        }
    }

    /// On a spare member: fetches the entries up to `version` from the leader, for a caller that should not wait for
    /// the relay.
    pub(crate) async fn fetch_from_leader(&self, version: Version) {
        let missing_count = version.0.saturating_sub(self.applied_index().0);
        if self.is_relayed()
            && (1..=MAX_FETCHED_ENTRIES).contains(&missing_count)
            && let Some(leader) = self.leader()
            && let Err(status) = self.follow(leader, Purpose::Proposal, Some(version.0)).await
        {
            self.dialer.report_failure(leader, &status);
        }
    }

    /// Appends the entries that `relay` sends, up to `last_index` if one is given.
    async fn follow(&self, relay: u64, purpose: Purpose, last_index: Option<u64>) -> Result<(), Status> {
        let follow_request = FollowRequest {
            from: self.identity.node_id.0,
            after: self.applied_index().0,
            until: last_index,
            sender_level: FEATURE_LEVEL,
        };
        let mut client = self.dialer.client(relay, &self.address(relay), purpose)?;
        let mut replies = client.follow(follow_request).await?.into_inner();
        while let Some(reply) = replies.message().await? {
            match self.raft.append_entries(self.decode_append_request(&reply.body)?).await {
                Ok(Ok(_)) => {
                    let is_relayed = true;
                    self.record_contact(is_relayed);
                }
                refusal => return Err(Status::aborted(format!("the relayed entries were refused: {refusal:?}"))),
            }
        }
        Ok(())
    }
}
