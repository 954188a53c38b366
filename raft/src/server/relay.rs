//! Relays the log to a spare member: the other side of `core::follow`.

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

/// Shortest interval between two messages to a member that is up to date: a message costs more than many entries.
const MIN_INTERVAL: Duration = Duration::from_millis(20);
/// The interval grows by this much for each member that the relay serves, up to `MAX_INTERVAL`.
const INTERVAL_PER_MEMBER: Duration = Duration::from_micros(1500);
const MAX_INTERVAL: Duration = Duration::from_millis(200);

/// The replies to one request. `admit` is asked before each of them, as the member may be removed meanwhile.
pub(super) fn entry_stream(
    core: Arc<Core>,
    follow_request: FollowRequest,
    admit: impl Fn() -> Result<(), Status> + Send + Sync,
) -> impl Stream<Item = Result<FollowReply, Status>> + Send {
    let subscription =
        Subscription { relayable: core.relay_position.subscribe(), core, follow_request, admit, reply_times: None };
    stream::unfold(Some(subscription), async |subscription| {
        let mut subscription = subscription?;
        let reply = subscription.next().await;
        let until = subscription.follow_request.until;
        let continues = reply.as_ref().is_ok_and(|reply| until.is_none_or(|until| reply.last < until));
        Some((reply, continues.then_some(subscription)))
    })
}

struct Subscription<F> {
    core: Arc<Core>,
    relayable: watch::Receiver<Option<(Vote, LogId)>>,
    /// The member's request; its field `after` advances with each reply.
    follow_request: FollowRequest,
    admit: F,
    /// When the last reply was sent, and when the next entries may be; `None` if a reply is due at once.
    reply_times: Option<(Instant, Instant)>,
}

impl<F: Fn() -> Result<(), Status>> Subscription<F> {
    async fn next(&mut self) -> Result<FollowReply, Status> {
        if let Some((sent, due)) = self.reply_times {
            // A member counts its state as stale after an election timeout without a message.
            let heartbeat = sent + self.core.election_max * 2 / 5;
            if self.follow_request.until.is_none() {
                sleep_until(due.min(heartbeat)).await;
            }
            let after = self.follow_request.after;
            let more = self.relayable.wait_for(|now| now.is_some_and(|(_, last)| last.index() > after));
            let _ = timeout_at(heartbeat, more).await;
        }
        let begun = Instant::now();
        loop {
            // Read before the check, so that no entry after a member's removal is sent to it.
            let relayable = *self.relayable.borrow();
            self.check_may_relay()?;
            match relayable {
                Some((vote, last)) if self.core.has_working_leader() => return self.build_reply(vote, last.index()),
                // Wait briefly for a leader: otherwise all spare members would reconnect during each election.
                _ if begun.elapsed() < self.core.election_max * 2 => sleep(MIN_INTERVAL).await,
                _ => return Err(Status::unavailable("this member has no contact with a leader")),
            }
        }
    }

    fn check_may_relay(&self) -> Result<(), Status> {
        (self.admit)()?;
        let why = if self.core.stopping.is_cancelled() {
            "this member is stopping"
        } else if self.core.is_in_group(self.follow_request.from) {
            // A voter that followed a relay would not notice that it has lost its leader.
            "the caller is in the group: the leader sends it the entries"
        } else if self.core.is_relayed() && self.core.leader() != Some(self.core.identity.node_id.0) {
            // Spare members that relayed to each other in a cycle would keep confirming a leader that is gone.
            "this member is a spare member itself"
        } else {
            return Ok(());
        };
        Err(Status::failed_precondition(why))
    }

    fn build_reply(&mut self, vote: Vote, committed: u64) -> Result<FollowReply, Status> {
        let Some((previous, entries)) =
            self.core.log.entries_after(self.follow_request.after.min(committed), committed)
        else {
            self.core.lag_notices.add(self.follow_request.from);
            return Err(Status::out_of_range("the entries were purged"));
        };
        let last = entries.last().map_or(previous, |entry| entry.log_id);
        self.follow_request.after = self.follow_request.after.max(last.index());
        let served = u32::try_from(self.core.relay_position.receiver_count()).unwrap_or(u32::MAX);
        // An empty heartbeat must not delay the next entries.
        let pause = if entries.is_empty() {
            Duration::ZERO
        } else {
            (INTERVAL_PER_MEMBER * served).clamp(MIN_INTERVAL, MAX_INTERVAL)
        };
        let now = Instant::now();
        self.reply_times = (last.index() == committed).then_some((now, now + pause));
        let request = AppendRequest { vote, prev_log_id: Some(previous), entries, leader_commit: Some(last) };
        Ok(FollowReply { body: encode(&request)?, last: self.follow_request.after })
    }
}
