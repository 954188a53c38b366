//! Detects when QEMU has fully throttled a migrating VM. If a VM writes to its memory faster than it can be sent, QEMU
//! throttles it gradually (auto-converge), until the remaining memory can be sent within the allowed downtime.

use std::time::{Duration, Instant};

/// QEMU raises the throttle after two dirty bitmap syncs, which are at least a second apart. If the throttle is
/// unchanged for this many syncs and this time, it has reached its final value.
const STABLE_SYNCS: u64 = 4;
const STABLE_TIME: Duration = Duration::from_secs(5);

/// The CPU throttling of a migrating VM.
#[derive(Debug)]
pub(super) struct ThrottleTracker {
    percentage: Option<u64>,
    /// The number of dirty bitmap syncs, and the time, at the last change of `percentage`.
    last_change: (u64, Instant),
}

impl ThrottleTracker {
    pub(super) fn new(now: Instant) -> Self {
        ThrottleTracker { percentage: None, last_change: (0, now) }
    }

    /// Records the current throttle and number of dirty bitmap syncs. Returns whether the throttle has reached its
    /// final value. Until then, more throttling may still let the migration converge, so the caller should neither
    /// raise the allowed downtime nor abort the migration.
    pub(super) fn update_and_check_stable(&mut self, percentage: Option<u64>, syncs: u64, now: Instant) -> bool {
        if self.percentage != percentage {
            *self = ThrottleTracker { percentage, last_change: (syncs, now) };
        }
        let (syncs_at_change, changed_at) = self.last_change;
        syncs.saturating_sub(syncs_at_change) >= STABLE_SYNCS && now.duration_since(changed_at) >= STABLE_TIME
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_throttle_is_stable_only_after_enough_syncs_and_time() {
        let begun = Instant::now();
        let mut slowdown = ThrottleTracker::new(begun);
        let mut is_stable = |syncs, seconds, percentage| {
            slowdown.update_and_check_stable(percentage, syncs, begun + Duration::from_secs(seconds))
        };
        // First there are too few syncs, and then too little time has passed.
        assert!(!is_stable(3, 9, None), "QEMU has hardly looked");
        assert!(!is_stable(50, 3, None), "nor had it the time");
        // Over a slow link, the dirty bitmap syncs are far apart.
        assert!(!is_stable(52, 40, Some(20)) && !is_stable(54, 80, Some(30)) && !is_stable(57, 140, Some(30)));
        assert!(is_stable(58, 160, Some(30)));
        assert!(!is_stable(59, 180, Some(40)));
    }
}
