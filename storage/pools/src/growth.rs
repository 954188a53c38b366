//! Estimates how fast a pool fills and decides when to warn about free space. Does no I/O.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Interval between samples, and how long samples are kept.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5 * 60);
const WINDOW: Duration = Duration::from_secs(6 * 3600);
/// Shortest period from which a growth rate is computed.
const MIN_RATE_PERIOD: Duration = Duration::from_secs(3600);
const DAY_SECS: u64 = 24 * 3600;
/// Warning thresholds in percent of free space. Crossing each one produces a new warning.
const LOW_SPACE_PERCENTS: [u64; 3] = [10, 5, 2];
/// Hysteresis in percentage points, so that the warning does not flap when free space is near a threshold.
const HYSTERESIS_PERCENT: u64 = 2;

/// Free space of one pool over time.
#[derive(Debug, Default)]
pub(super) struct Growth {
    /// Free bytes, oldest first.
    samples: VecDeque<(Instant, u64)>,
    /// The lowest threshold that free space has fallen below, in percent.
    crossed_threshold: Option<u64>,
    /// Whether the pool will be full soon at the current rate.
    is_full_soon: bool,
}

impl Growth {
    /// Records a measurement and updates the warning state.
    pub(super) fn record_sample(&mut self, measured_at: Instant, free_bytes: u64, total_bytes: u64) {
        if self
            .samples
            .back()
            .is_none_or(|(last_sample_at, _)| measured_at.duration_since(*last_sample_at) >= SAMPLE_INTERVAL)
        {
            self.samples.push_back((measured_at, free_bytes));
            self.samples.retain(|(sample_at, _)| measured_at.duration_since(*sample_at) <= WINDOW);
        }
        let is_below = |percent: u64| u128::from(free_bytes) * 100 < u128::from(total_bytes) * u128::from(percent);
        let lowest_threshold = LOW_SPACE_PERCENTS.into_iter().rev().find(|threshold| is_below(*threshold));
        self.crossed_threshold = match self.crossed_threshold {
            Some(previous_threshold)
                if lowest_threshold.is_none_or(|lowest_threshold| lowest_threshold > previous_threshold)
                    && is_below(previous_threshold + HYSTERESIS_PERCENT) =>
            {
                Some(previous_threshold)
            }
            Some(_) | None => lowest_threshold,
        };
        // Hysteresis: the warning begins when the pool would be full within one day, and ends when it would last for
        // two days. It is given only while less than 50% of the pool is free.
        let days = if self.is_full_soon { 2 } else { 1 };
        let rate = self.fill_rate();
        self.is_full_soon = rate > 0 && is_below(50) && free_bytes / rate < days * DAY_SECS;
    }

    /// Returns the fill rate in bytes per second: the lower of the recent and the overall rate, so that a single large
    /// write does not count as growth for long.
    pub(super) fn fill_rate(&self) -> u64 {
        let Some((now, free_bytes)) = self.samples.back() else { return 0 };
        let rate_since = |(sample_at, earlier_free_bytes): &(Instant, u64)| {
            let seconds = now.duration_since(*sample_at).as_secs();
            earlier_free_bytes.saturating_sub(*free_bytes) / seconds.max(1)
        };
        let is_old_enough = |sample: &&(Instant, u64)| now.duration_since(sample.0) >= MIN_RATE_PERIOD;
        let recent_rate = self.samples.iter().rev().find(is_old_enough).map(rate_since);
        let overall_rate = self.samples.front().map(rate_since);
        recent_rate.and_then(|recent_rate| overall_rate.map(|overall_rate| overall_rate.min(recent_rate))).unwrap_or(0)
    }

    /// Returns the warning about low space, if any. The text has no exact figures, so it rarely changes.
    pub(super) fn space_warning(&self) -> Option<String> {
        let full_soon_text = "it will be full within a day at the current rate";
        match (self.crossed_threshold, self.is_full_soon) {
            (Some(threshold), true) => Some(format!("Less than {threshold}% is free, and {full_soon_text}")),
            (Some(threshold), false) => Some(format!("Less than {threshold}% is free")),
            (None, true) => Some(format!("It is more than half full, and {full_soon_text}")),
            (None, false) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    /// Adds samples of a pool of 1000 GiB, one every five minutes. `free` is in GiB. Returns the time of the next
    /// sample.
    fn fill(growth: &mut Growth, start: Instant, free: impl IntoIterator<Item = u64>) -> Instant {
        let mut at = start;
        for free in free {
            growth.record_sample(at, free * GIB, 1000 * GIB);
            at += SAMPLE_INTERVAL;
        }
        at
    }

    #[test]
    fn low_space_is_reported_at_each_threshold_with_hysteresis() {
        let mut growth = Growth::default();
        let now = Instant::now();
        for (free, reported) in [
            (100, None),
            (99, Some(10)),
            (119, Some(10)),
            (49, Some(5)),
            (60, Some(5)),
            (70, Some(10)),
            (120, None),
            (19, Some(2)),
        ] {
            growth.record_sample(now, free * GIB, 1000 * GIB);
            assert_eq!(
                growth.space_warning(),
                reported.map(|percent| format!("Less than {percent}% is free")),
                "{free}"
            );
        }
    }

    #[test]
    fn a_pool_that_fills_steadily_is_reported_before_it_is_full() {
        let mut growth = Growth::default();
        let start = Instant::now();
        // The pool fills at 24 GiB an hour, so its initial 600 GiB last for 25 hours.
        let at = fill(&mut growth, start, (0..=12).map(|step| 600 - 2 * step));
        assert_eq!((growth.fill_rate(), growth.space_warning()), (24 * GIB / 3600, None));
        let at = fill(&mut growth, at, (13..=72).map(|step| 600 - 2 * step));
        assert!(growth.space_warning().unwrap().contains("within a day"));
        // Space has been freed.
        fill(&mut growth, at, [700; 13]);
        assert_eq!((growth.fill_rate(), growth.space_warning()), (0, None));
    }

    #[test]
    fn one_large_file_is_no_growth() {
        let mut growth = Growth::default();
        let start = Instant::now();
        let at = fill(&mut growth, start, [450; 60]);
        fill(&mut growth, at, [350; 14]);
        assert_eq!((growth.fill_rate(), growth.space_warning()), (0, None));
    }
}
