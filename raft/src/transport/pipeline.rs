//! Pipelined replication: the leader sends the next entries before the last ones are answered.
//!
//! ```text
//!   leader:   engine's requests --> outbox --> [limit on unanswered ones] --> connection
//!             engine's progress <-- a reply each ----------------------------- connection
//!   follower: connection --> check, decode --> engine (syncs its log meanwhile) --> replies, in order
//! ```
//! In this module, "engine" means the consensus engine, openraft. The outbox holds entries back briefly, to send them
//! in one message. A `Progress` is the follower's reply to one message: how far its log has advanced, or its refusal.
//!
//! This is the leader's side; the follower's is in [`crate::server`]. Dropping the [`Pipeline`] also drops the stream
//! of the engine's requests: no background task reads that stream.

use std::future::pending;

use futures_util::{Stream, StreamExt};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use super::convert::encode;
use super::dialer::Dialer;
use super::link::Connection;
use super::outbox::{Outbox, Urgency};
use super::{MAX_UNANSWERED_MESSAGES, Progress};
use crate::types::AppendRequest;

/// Sending pauses while this many bytes are unanswered.
const WINDOW_BYTES: usize = 8 << 20;

/// One stream of the consensus engine's requests to one member.
pub(super) struct Pipeline<'a, S> {
    dialer: &'a Dialer,
    /// The id of the receiving member in the Raft group.
    target: u64,
    address: &'a str,
    connection: &'a mut Connection,
    /// The engine's requests; `None` once the stream has ended.
    requests: Option<S>,
    outbox: Outbox,
    /// Until this time, entries are urgent: the member has forwarded a command or a read, whose caller is assumed to be
    /// waiting until the member has applied the result.
    urgent_until: watch::Receiver<Instant>,
    /// Number of outstanding answers that belong to an earlier, dropped stream.
    stale_replies: usize,
    /// The generation of the TLS settings, which increases when they are replaced. It is read once per iteration of
    /// `next`, so that all decisions in that iteration agree.
    tls_generation: u64,
}

impl<'a, S: Stream<Item = AppendRequest> + Unpin> Pipeline<'a, S> {
    /// Sends `first_request`, which precedes `requests`. It may be a heartbeat, so it bypasses the outbox if the
    /// connection can take a message.
    pub(super) fn start(
        dialer: &'a Dialer,
        target: u64,
        address: &'a str,
        connection: &'a mut Connection,
        first_request: AppendRequest,
        requests: S,
    ) -> Result<Self, Status> {
        let stale_replies = connection.unanswered_count();
        let tls_generation = connection.generation;
        let urgent_until = dialer.subscribe_urgent_until(target);
        let outbox = Outbox::new(Instant::now());
        let mut pipeline = Pipeline {
            dialer,
            target,
            address,
            connection,
            requests: Some(requests),
            outbox,
            urgent_until,
            stale_replies,
            tls_generation,
        };
        if pipeline.can_send() {
            pipeline.send(&first_request)?
        } else {
            pipeline.outbox.add(first_request, Instant::now())
        }
        Ok(pipeline)
    }

    /// The member's next answer; `None` when all requests have been answered.
    pub(super) async fn next(&mut self) -> Result<Option<Progress>, Status> {
        while self.requests.is_some() || !self.outbox.is_empty() || self.connection.unanswered_count() > 0 {
            self.tls_generation = self.dialer.tls_generation();
            if self.has_outdated_certificate() && self.connection.unanswered_count() == 0 {
                *self.connection = self.dialer.open_frame_connection(self.target, self.address).await?;
            }
            let send_at = self.send_if_due()?;
            let has_pending_message = send_at.is_some();
            // All arms are cancel-safe: a stream keeps the items that it has not yielded.
            tokio::select! {
                biased;
                reply = self.connection.receive_reply() => match (reply?, self.stale_replies) {
                    (progress, 0) => return Ok(Some(progress)),
                    (Ok(_), _) => self.stale_replies -= 1,
                    (Err(_), _) => return Err(Status::unavailable("an earlier message was rejected")),
                },
                request = next_of(&mut self.requests), if !self.outbox.is_full() => match request {
                    Some(request) => self.outbox.add(request, Instant::now()),
                    None => self.requests = None,
                },
                () = sleep_until_if_set(send_at) => {}
                Ok(()) = self.urgent_until.changed(), if has_pending_message => {}
            }
        }
        Ok(None)
    }

    /// Sends the message in the outbox if it is due. Otherwise returns the time at which it will be due.
    fn send_if_due(&mut self) -> Result<Option<Instant>, Status> {
        if self.outbox.is_empty() || !self.can_send() {
            return Ok(None);
        }
        let now = Instant::now();
        let urgency = match now < *self.urgent_until.borrow_and_update() {
            true => Urgency::CallerWaiting,
            false if self.dialer.learners.load().contains(&self.target) => Urgency::Learner,
            false => Urgency::Voter,
        };
        let send_at = self.outbox.send_time(urgency, self.connection.unanswered_count());
        if send_at.is_some_and(|send_at| send_at <= now)
            && let Some(request) = self.outbox.take(now)
        {
            return self.send(&request).map(|()| None);
        }
        Ok(send_at)
    }

    /// Whether the connection uses replaced TLS settings. Such a connection gets no more messages, and is reopened once
    /// all its messages are answered.
    fn has_outdated_certificate(&self) -> bool {
        self.connection.generation < self.tls_generation
    }

    fn can_send(&self) -> bool {
        !self.has_outdated_certificate()
            && self.connection.unanswered_count() < MAX_UNANSWERED_MESSAGES
            && self.connection.unanswered_bytes() < WINDOW_BYTES
    }

    fn send(&mut self, request: &AppendRequest) -> Result<(), Status> {
        self.connection.send(&self.dialer.message(self.target, encode(request)?))
    }
}

/// The next item; waits for ever if there is no stream.
async fn next_of<S: Stream + Unpin>(stream: &mut Option<S>) -> Option<S::Item> {
    match stream {
        Some(stream) => stream.next().await,
        None => pending().await,
    }
}

async fn sleep_until_if_set(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => pending().await,
    }
}
