//! Decides when the consensus engine's requests are sent to a member. Waiting requests are merged into one message,
//! because each message costs both sides far more than a further log entry in it does.
//! This module does no I/O; the caller passes the current time.
//!
//! | recipient | content | when it is sent |
//! |---|---|---|
//! | any member | a full message (the member is catching up) | at once |
//! | a member on which a caller waits | anything | at once |
//! | a voter | entries | at once, unless [`MAX_UNANSWERED`] messages are unanswered |
//! | a voter | only the commit index | with the next entries, or after [`COMMIT_INDEX_DELAY`] |
//! | a learner | anything | once committed: [`LEARNER_BURST`] messages at once, then one per [`LEARNER_INTERVAL`] |

use std::time::Duration;

use tokio::time::Instant;

use super::MAX_ENTRIES_PER_MESSAGE;
use crate::types::{AppendRequest, MAX_BATCH_BYTES, entry_bytes};

/// Maximum number of unanswered messages: the message that the follower is syncing to disk, and the next one. Further
/// messages would only wait at the follower for the same sync to end.
const MAX_UNANSWERED: usize = 2;
/// How long a new commit index waits to be sent together with entries. A client that writes in a loop sends its next
/// command within this time, so the commit index needs no message of its own.
/// Timers round the delay up to at most 2 ms.
const COMMIT_INDEX_DELAY: Duration = Duration::from_millis(1);
const LEARNER_INTERVAL: Duration = Duration::from_millis(50);
/// Messages that a learner gets without delay: enough for the commits that create and start one instance in an
/// otherwise idle cluster.
const LEARNER_BURST: u32 = 8;

/// How soon a member needs the committed entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    /// The member has forwarded a command or a read, whose caller waits until the member has applied the result.
    CallerWaiting,
    Voter,
    Learner,
}

#[derive(Debug)]
pub(super) struct Outbox {
    /// The message that waits, and since when.
    pending: Option<(AppendRequest, Instant)>,
    /// State of the rate limit for learners. Each message that is sent advances this time by `LEARNER_INTERVAL`. The
    /// next message may be sent once this time is at most `LEARNER_BURST - 1` intervals in the future.
    budget_used_until: Instant,
}

impl Outbox {
    pub(super) fn new(now: Instant) -> Self {
        Outbox { pending: None, budget_used_until: now }
    }

    /// Merges a request into the waiting message. Its entries must directly follow those of the previous request, as
    /// they do within one replication stream of the consensus engine.
    pub(super) fn add(&mut self, request: AppendRequest, now: Instant) {
        match &mut self.pending {
            Some((message, _)) => {
                message.entries.extend(request.entries);
                message.leader_commit = request.leader_commit;
            }
            None => self.pending = Some((request, now)),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_none()
    }

    /// Whether the message is so large that nothing more should be added.
    pub(super) fn is_full(&self) -> bool {
        self.pending.as_ref().is_some_and(|(message, _)| {
            message.entries.len() as u64 >= MAX_ENTRIES_PER_MESSAGE
                || message.entries.iter().map(entry_bytes).sum::<u64>() >= MAX_BATCH_BYTES
        })
    }

    /// When to send the message; `None` if there is none, or if it waits for an answer to an earlier one.
    pub(super) fn send_time(&self, urgency: Urgency, unanswered_count: usize) -> Option<Instant> {
        let (message, queued_at) = self.pending.as_ref()?;
        let last_id = message.entries.last().map(|entry| entry.log_id);
        match urgency {
            _ if self.is_full() => Some(*queued_at),
            _ if unanswered_count >= MAX_UNANSWERED => None,
            Urgency::CallerWaiting => Some(*queued_at),
            Urgency::Voter if last_id.is_some() => Some(*queued_at),
            Urgency::Voter => Some(*queued_at + COMMIT_INDEX_DELAY),
            Urgency::Learner if last_id > message.leader_commit => Some(*queued_at + LEARNER_INTERVAL),
            Urgency::Learner => Some(
                self.budget_used_until
                    .checked_sub(LEARNER_INTERVAL * (LEARNER_BURST - 1))
                    .map_or(*queued_at, |allowed_at| allowed_at.max(*queued_at)),
            ),
        }
    }

    /// Takes the message, to send it now.
    pub(super) fn take(&mut self, now: Instant) -> Option<AppendRequest> {
        let (message, _) = self.pending.take()?;
        // Capped, so that the many messages of a catch-up do not delay later ones.
        self.budget_used_until =
            (self.budget_used_until.max(now) + LEARNER_INTERVAL).min(now + LEARNER_INTERVAL * LEARNER_BURST);
        Some(message)
    }
}

#[cfg(test)]
mod tests;
