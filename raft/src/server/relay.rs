//! Relays the Raft log to a spare member. The spare member's side is in `core::follow`.
//!
//! The relay is this member, and `Core` is its consensus engine. `election_max` is the longest election timeout.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, stream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::Status;

use crate::core::Core;
use crate::transport::convert::encode;
use crate::transport::proto::{FollowReply, FollowRequest};
use crate::types::{AppendRequest, LogId, Vote};

/// Shortest interval between two messages to a member that is up to date. Entries are batched, because each message has
/// a high fixed cost.
const MIN_INTERVAL: Duration = Duration::from_millis(20);
/// The interval grows by this much for each member that the relay serves, up to `MAX_INTERVAL`.
const INTERVAL_PER_MEMBER: Duration = Duration::from_micros(1500);
const MAX_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the stream of replies to one request. `check_access` is called before each reply, because the member may be
/// removed meanwhile.
pub(super) fn entry_stream(
    core: Arc<Core>,
    follow_request: FollowRequest,
    check_access: impl Fn() -> Result<(), Status> + Send + Sync,
) -> impl Stream<Item = Result<FollowReply, Status>> + Send {
    let subscription = Subscription {
        relay_position_changes: core.relay_position.subscribe(),
        core,
        follow_request,
        check_access,
        reply_times: None,
    };
    stream::unfold(Some(subscription), async |subscription| {
        let mut subscription = subscription?;
        let reply = subscription.next().await;
        let last_index = subscription.follow_request.until;
        let has_more = reply.as_ref().is_ok_and(|reply| last_index.is_none_or(|last_index| reply.last < last_index));
        Some((reply, has_more.then_some(subscription)))
    })
}

struct Subscription<F> {
    core: Arc<Core>,
    /// The relay position: the current leader's Raft vote, which each reply carries, and the last entry that this
    /// member has applied. The log is relayed only up to that entry.
    relay_position_changes: watch::Receiver<Option<(Vote, LogId)>>,
    /// The spare member's request. `from` is the member's id, `after` is the index of the last entry that it has and
    /// advances with each reply, and `until` is the optional index at which the stream ends.
    follow_request: FollowRequest,
    check_access: F,
    /// When the last reply was sent, and when the next entries may be sent; `None` if a reply is due at once.
    reply_times: Option<(Instant, Instant)>,
}

impl<F: Fn() -> Result<(), Status>> Subscription<F> {
    async fn next(&mut self) -> Result<FollowReply, Status> {
        if let Some((sent_at, due_at)) = self.reply_times {
            // A spare member considers its state stale after an election timeout without a message, so a heartbeat is
            // sent after less than half of that time.
            let heartbeat_at = sent_at + self.core.election_max * 2 / 5;
            if self.follow_request.until.is_none() {
                sleep_until(due_at.min(heartbeat_at)).await;
            }
            let sent_index = self.follow_request.after;
            let new_entries = self
                .relay_position_changes
                .wait_for(|position| position.is_some_and(|(_, last_entry)| last_entry.index() > sent_index));
            let _ = timeout_at(heartbeat_at, new_entries).await;
        }
        let started_at = Instant::now();
        loop {
            // The position is read before the access check, so that a removed member is never sent entries that follow
            // its removal.
            let relay_position = *self.relay_position_changes.borrow();
            self.check_may_relay()?;
            match relay_position {
                Some((vote, last_entry)) if self.core.has_working_leader() => {
                    return self.build_reply(vote, last_entry.index());
                }
                // Wait briefly for a leader: otherwise all spare members would reconnect during each election.
                _ if started_at.elapsed() < self.core.election_max * 2 => sleep(MIN_INTERVAL).await,
                _ => return Err(Status::unavailable("this member has no contact with a leader")),
            }
        }
    }

    fn check_may_relay(&self) -> Result<(), Status> {
        (self.check_access)()?;
        let reason = if self.core.stopping.is_cancelled() {
            "this member is stopping"
        } else if self.core.is_in_group(self.follow_request.from) {
            // A voter that followed a relay would not notice that it has lost its leader.
            "the caller is in the group: the leader sends it the entries"
        } else if self.core.is_relayed() && self.core.leader() != Some(self.core.identity.node_id.0) {
            // This member gets the log through a relay itself. Spare members that relayed to each other in a cycle
            // would keep confirming a leader that is gone.
            "this member is a spare member itself"
        } else {
            return Ok(());
        };
        Err(Status::failed_precondition(reason))
    }

    fn build_reply(&mut self, vote: Vote, committed_index: u64) -> Result<FollowReply, Status> {
        let Some((previous_id, entries)) =
            self.core.log.entries_after(self.follow_request.after.min(committed_index), committed_index)
        else {
            // Record that the member has asked for purged entries.
            self.core.lag_notices.add(self.follow_request.from);
            return Err(Status::out_of_range("the entries were purged"));
        };
        let last_id = entries.last().map_or(previous_id, |entry| entry.log_id);
        self.follow_request.after = self.follow_request.after.max(last_id.index());
        let subscriber_count = u32::try_from(self.core.relay_position.receiver_count()).unwrap_or(u32::MAX);
        // An empty heartbeat must not delay the next entries.
        let pause = if entries.is_empty() {
            Duration::ZERO
        } else {
            (INTERVAL_PER_MEMBER * subscriber_count).clamp(MIN_INTERVAL, MAX_INTERVAL)
        };
        let now = Instant::now();
        self.reply_times = (last_id.index() == committed_index).then_some((now, now + pause));
        let request = AppendRequest { vote, prev_log_id: Some(previous_id), entries, leader_commit: Some(last_id) };
        Ok(FollowReply { body: encode(&request)?, last: self.follow_request.after })
    }
}
