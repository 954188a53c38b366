//! Makes a stalled leader resign.
//!
//! The consensus engine has a thread of its own, and keeps sending heartbeats while the disk hangs or all other threads
//! of the program are blocked. No member would start an election then, but this leader could not renew their leases,
//! so all members would stop their guests. The watchdog in this module runs on the engine's thread, where it keeps
//! working during such a stall.
//!
//! The watchdog counts its own ticks instead of reading a clock, so that a pause of the whole program does not count as
//! a stall.

use std::sync::atomic::Ordering;
use std::time::Duration;

use basalt_model::keys::cluster::OFFLINE_THRESHOLD;
use tokio::time::sleep;
use tracing::warn;

use super::Core;
use super::followers::TICK;

/// The stall limit is the length of a lease divided by this number. It must be short, because members stop their guests
/// after two thirds of a lease, and the next leader needs time to take over.
const LEASE_DIVISOR: u32 = 5;
const SHORTEST_LIMIT: Duration = Duration::from_millis(1500);
const LONGEST_LIMIT: Duration = Duration::from_secs(4);

/// Returns how long a leader may stall. The limit is at least `election_max`, the longest election timeout, which an
/// operator raises for slow hosts.
fn stall_limit(lease: Duration, election_max: Duration) -> Duration {
    (lease / LEASE_DIVISOR).clamp(SHORTEST_LIMIT, LONGEST_LIMIT).max(election_max)
}

/// Measures how long a counter has stood still while it should have advanced.
#[derive(Debug, Default)]
struct StallTimer {
    count: u64,
    duration: Duration,
}

impl StallTimer {
    fn tick(&mut self, count: u64, should_advance: bool) -> Duration {
        self.duration = if should_advance && count == self.count { self.duration + TICK } else { Duration::ZERO };
        self.count = count;
        self.duration
    }
}

impl Core {
    /// Advances `worker_ticks`, which shows that the worker threads of the calling Tokio runtime are not blocked. Runs
    /// until the future is dropped.
    pub(super) async fn count_worker_ticks(&self) {
        loop {
            sleep(TICK).await;
            self.worker_ticks.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Watches this member and, while it leads, its followers. Runs until the future is dropped.
    pub(super) async fn watch_stalls(&self) {
        let mut worker_timer = StallTimer::default();
        let mut disk_timer = StallTimer::default();
        let mut has_resigned = false;
        loop {
            sleep(TICK).await;
            // Record which followers have answered.
            self.followers.tick(&self.raft_metrics(), self.election_max);
            let should_advance = true;
            let blocked_time = worker_timer.tick(self.worker_ticks.load(Ordering::Relaxed), should_advance);
            let write_progress = self.log.write_progress();
            let disk_hang_time = disk_timer.tick(write_progress.completed_count, write_progress.is_writing);
            let view = self.status_channels.state.view.borrow().clone();
            // The lease lasts as long as the offline threshold.
            let lease = Duration::from_secs(OFFLINE_THRESHOLD.of(&view.config));
            if blocked_time.max(disk_hang_time) < stall_limit(lease, self.election_max) {
                if std::mem::take(&mut has_resigned) {
                    self.raft.runtime_config().heartbeat(true);
                }
            } else if !has_resigned
                && self.others_can_elect()
                && let Some(target) = self.transfer_target(&view)
            {
                has_resigned = true;
                warn!(
                    blocked = ?blocked_time,
                    hanging = ?disk_hang_time,
                    target,
                    "this leader is stalled: transferring leadership; check its state disk"
                );
                // The leadership transfer can fail if its connection is served by a blocked thread. So also stop the
                // heartbeats, which makes the followers start an election.
                self.raft.runtime_config().heartbeat(false);
                // If the engine has stopped, `Core::run_background_tasks` reports it.
                let _ = self.raft.trigger().transfer_leader(target).await;
            }
        }
    }

    /// Whether the other voters that are responsive and up to date form a majority. If they do not, they cannot elect a
    /// successor, and a stalled leader is better than none.
    fn others_can_elect(&self) -> bool {
        let raft_metrics = self.raft_metrics();
        let voters = || raft_metrics.membership_config.membership().voter_ids();
        voters().filter(|id| *id != raft_metrics.id && self.is_caught_up(*id)).count() * 2 > voters().count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stall_limit_is_clamped_but_at_least_the_election_timeout() {
        let limit = |lease, election_max| stall_limit(Duration::from_secs(lease), Duration::from_millis(election_max));
        assert_eq!(limit(5, 500), SHORTEST_LIMIT);
        assert_eq!(limit(60, 500), LONGEST_LIMIT);
        assert_eq!(limit(20, 15_000), Duration::from_secs(15));
    }
}
