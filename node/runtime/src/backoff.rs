//! Exponential backoff with jitter, so that many retries after the same failure do not arrive together.

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::SmallRng};

/// Delays whose upper bound doubles from `min` to `max`. Each delay is random, between half of that bound and the
/// bound.
#[derive(Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    /// The upper bound of the next delay.
    upper_bound: Duration,
    rng: SmallRng,
}

impl Backoff {
    /// A backoff that starts at `min` and never exceeds `max`.
    pub fn new(min: Duration, max: Duration) -> Self {
        Self::with_rng(min, max, rand::make_rng())
    }

    /// Like [`Backoff::new`], with a fixed seed for reproducible simulations.
    pub fn seeded(min: Duration, max: Duration, seed: u64) -> Self {
        Self::with_rng(min, max, SmallRng::seed_from_u64(seed))
    }

    fn with_rng(min: Duration, max: Duration, rng: SmallRng) -> Self {
        let max = max.max(min);
        Self { min, max, upper_bound: min, rng }
    }

    /// How long to wait before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let upper_bound = self.upper_bound;
        self.upper_bound = upper_bound.saturating_mul(2).min(self.max);
        upper_bound.mul_f64(self.rng.random_range(0.5..=1.0))
    }

    /// Starts again with the shortest delay. Called after a success.
    pub fn reset(&mut self) {
        self.upper_bound = self.min;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_to_the_limit_and_resets() {
        let min = Duration::from_millis(100);
        let max = Duration::from_secs(1);
        let mut backoff = Backoff::seeded(min, max, 7);
        for upper_bound in [100u64, 200, 400, 800, 1000, 1000, 1000] {
            let delay = backoff.next_delay();
            let upper_bound = Duration::from_millis(upper_bound);
            assert!(delay <= upper_bound && delay >= upper_bound / 2, "{delay:?} for {upper_bound:?}");
        }
        backoff.reset();
        assert!(backoff.next_delay() <= min);
    }

    #[test]
    fn one_seed_one_sequence() {
        let make = || Backoff::seeded(Duration::from_millis(3), Duration::from_secs(9), 42);
        let mut a = make();
        let mut b = make();
        assert!((0..20).all(|_| a.next_delay() == b.next_delay()));
    }
}
