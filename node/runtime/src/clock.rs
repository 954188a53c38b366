//! The clock that timestamps the commands of agents and controllers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use basalt_model::Timestamp;

/// A clock that never goes backwards during the lifetime of one agent, even if the host's clock does.
#[derive(Debug, Clone, Default)]
pub struct Clock(Arc<AtomicU64>);

impl Clock {
    /// Returns the current time in microseconds. Each call returns a later time than the previous one.
    pub fn now(&self) -> Timestamp {
        let host_micros = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_micros() as u64);
        let previous_micros = self.0.fetch_max(host_micros, Ordering::SeqCst);
        if previous_micros < host_micros {
            Timestamp(host_micros)
        } else {
            Timestamp(self.0.fetch_add(1, Ordering::SeqCst) + 1)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_never_repeats() {
        let clock = Clock::default();
        let mut last = clock.now();
        for _ in 0..10_000 {
            let now = clock.now();
            assert!(now > last);
            last = now;
        }
    }
}
