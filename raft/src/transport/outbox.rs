//! Decides when the engine's requests go to a member. Those that wait are merged into one message, because a message
//! costs both sides far more than an entry does. No I/O; the caller passes the time.
//!
//! | to | what | goes |
//! |---|---|---|
//! | any member | much (it catches up) | at once |
//! | a member with a caller who waits | anything | at once |
//! | a voter | entries | at once, unless [`AHEAD`] messages are unanswered |
//! | a voter | only the commit index | with the next entries, or after [`HOLD`] |
//! | a learner | anything | once committed: [`BURST`] messages at once, then one per [`INTERVAL`] |

use std::time::Duration;

use tokio::time::Instant;

use super::MAX_ENTRIES;
use crate::types::{AppendRequest, MAX_BYTES, entry_bytes};

/// One message is being synced and the next is there. More would only wait for the same sync.
const AHEAD: usize = 2;
/// A client that writes in a loop needs less for its next command. Timers round it up to at most 2 ms.
const HOLD: Duration = Duration::from_millis(1);
const INTERVAL: Duration = Duration::from_millis(50);
/// Enough for the commits of a launch in an otherwise idle cluster.
const BURST: u32 = 8;

/// How soon a member needs what is committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// It has forwarded a command or a read, whose caller waits until it has applied the result.
    Waiting,
    Voter,
    Learner,
}

#[derive(Debug)]
pub(super) struct Outbox {
    /// The message that waits, and since when.
    held: Option<(AppendRequest, Instant)>,
    /// The messages sent so far, at one per `INTERVAL`, would last until then.
    spent: Instant,
}

impl Outbox {
    pub(super) fn new(now: Instant) -> Self {
        Outbox { held: None, spent: now }
    }

    /// Adds the request that follows the previous one, as those of one stream of the engine do.
    pub(super) fn add(&mut self, request: AppendRequest, now: Instant) {
        match &mut self.held {
            Some((held, _)) => {
                held.entries.extend(request.entries);
                held.leader_commit = request.leader_commit;
            }
            None => self.held = Some((request, now)),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held.is_none()
    }

    /// Whether the message is so large that nothing more should be added.
    pub(super) fn is_full(&self) -> bool {
        self.held.as_ref().is_some_and(|(held, _)| {
            held.entries.len() as u64 >= MAX_ENTRIES || held.entries.iter().map(entry_bytes).sum::<u64>() >= MAX_BYTES
        })
    }

    /// When to send the message; `None` if there is none, or if it waits for an answer to an earlier one.
    pub(super) fn due(&self, need: Need, unanswered: usize) -> Option<Instant> {
        let (held, since) = self.held.as_ref()?;
        let last = held.entries.last().map(|entry| entry.log_id);
        match need {
            _ if self.is_full() => Some(*since),
            _ if unanswered >= AHEAD => None,
            Need::Waiting => Some(*since),
            Need::Voter if last.is_some() => Some(*since),
            Need::Voter => Some(*since + HOLD),
            Need::Learner if last > held.leader_commit => Some(*since + INTERVAL),
            Need::Learner => Some(self.spent.checked_sub(INTERVAL * (BURST - 1)).map_or(*since, |at| at.max(*since))),
        }
    }

    /// Takes the message, to send it now.
    pub(super) fn take(&mut self, now: Instant) -> Option<AppendRequest> {
        let (held, _) = self.held.take()?;
        // Capped, so that a member that has just caught up does not pay for that.
        self.spent = (self.spent.max(now) + INTERVAL).min(now + INTERVAL * BURST);
        Some(held)
    }
}

#[cfg(test)]
mod tests;
