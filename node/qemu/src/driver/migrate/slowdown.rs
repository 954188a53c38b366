//! VMs that write to their memory faster than it can be sent. QEMU throttles them gradually (auto-converge), until the
//! remainder fits into the allowed downtime.

use std::time::{Duration, Instant};

/// A step takes QEMU two looks for changed memory, which are a second apart or more. Without one after this many looks, and
/// this time, none will follow.
const LOOKS: u64 = 4;
const TIME: Duration = Duration::from_secs(5);

/// How far a VM is slowed down.
#[derive(Debug)]
pub(super) struct Slowdown {
    percentage: Option<u64>,
    /// When that was new: the number of looks, and the time.
    since: (u64, Instant),
}

impl Slowdown {
    pub(super) fn new(now: Instant) -> Self {
        Slowdown { percentage: None, since: (0, now) }
    }

    /// Whether QEMU has taken its last step. Before that, it is too early to allow a longer pause, or to give up.
    pub(super) fn is_complete(&mut self, percentage: Option<u64>, looks: u64, now: Instant) -> bool {
        if self.percentage != percentage {
            *self = Slowdown { percentage, since: (looks, now) };
        }
        let (first_look, begun) = self.since;
        looks.saturating_sub(first_look) >= LOOKS && now.duration_since(begun) >= TIME
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_gets_its_time() {
        let begun = Instant::now();
        let mut slowdown = Slowdown::new(begun);
        let mut at =
            |looks, seconds, percentage| slowdown.is_complete(percentage, looks, begun + Duration::from_secs(seconds));
        assert!(!at(3, 9, None), "QEMU has hardly looked");
        assert!(!at(50, 3, None), "nor had it the time");
        // Over a slow link, much time lies between two looks.
        assert!(!at(52, 40, Some(20)) && !at(54, 80, Some(30)) && !at(57, 140, Some(30)));
        assert!(at(58, 160, Some(30)));
        assert!(!at(59, 180, Some(40)));
    }
}
