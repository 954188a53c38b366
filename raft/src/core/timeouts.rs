//! Time limits for proposals and reads. A busy leader is slow, but will answer. A time limit is therefore measured from
//! the last contact with a working leader, which is a leader that has a quorum.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::Core;

/// Longest wait, even with leader contact. The API's own timeout for a proposal is slightly longer.
const LONGEST_WAIT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A time limit that is extended while there is a working leader.
#[derive(Debug)]
pub(crate) struct ContactTimeout {
    limit: Duration,
    started_at: Instant,
    last_contact: Instant,
}

impl ContactTimeout {
    pub(crate) fn new(limit: Duration) -> Self {
        let now = Instant::now();
        ContactTimeout { limit, started_at: now, last_contact: now }
    }

    /// Whether the time is up. Must be called at short intervals, because it learns of contact with a working leader
    /// only from `has_contact`.
    pub(crate) fn has_expired(&mut self, has_contact: bool) -> bool {
        if has_contact {
            self.last_contact = Instant::now();
        }
        self.last_contact.elapsed() >= self.limit || self.started_at.elapsed() >= LONGEST_WAIT.max(self.limit)
    }
}

impl Core {
    /// Whether waiting may help: there is a working leader, this member is not stopping, and its disk has space for the
    /// leader's log entries.
    pub(crate) fn expects_progress(&self) -> bool {
        self.has_working_leader() && !self.stopping.is_cancelled() && self.log.check_reserved_space().is_ok()
    }

    /// Waits for `work`. Returns `None` after `limit` without a working leader.
    pub(crate) async fn timeout_without_leader<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        let mut time_limit = ContactTimeout::new(limit);
        loop {
            if let Ok(output) = timeout(POLL_INTERVAL, &mut work).await {
                return Some(output);
            }
            if time_limit.has_expired(self.expects_progress()) {
                return None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_limit_counts_from_the_last_contact_with_a_leader() {
        for (contact_seconds, waited_seconds) in [(0, 3), (6, 9), (60, LONGEST_WAIT.as_secs())] {
            let begun = Instant::now();
            let mut time_limit = ContactTimeout::new(Duration::from_secs(3));
            while !time_limit.has_expired(begun.elapsed() <= Duration::from_secs(contact_seconds)) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            assert_eq!(begun.elapsed().as_secs(), waited_seconds);
        }
    }
}
