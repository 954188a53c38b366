//! Rate limits of transfers.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Paces chunks so that a transfer keeps to a rate. Clones share the same limit.
#[derive(Debug, Clone, Default)]
pub(crate) struct RateLimit(Arc<Mutex<Pace>>);

#[derive(Debug, Default)]
struct Pace {
    /// Bytes per second; `None` is unlimited.
    rate: Option<u64>,
    /// The earliest time at which the next chunk may be sent.
    next_send_at: Option<Instant>,
}

impl RateLimit {
    pub(crate) fn set(&self, rate: Option<u64>) {
        self.0.lock().rate = rate.filter(|rate| *rate > 0);
    }

    /// Accounts for these bytes, and returns how long to wait before sending them.
    pub(crate) fn reserve(&self, bytes: usize) -> Duration {
        let mut pace = self.0.lock();
        let Some(rate) = pace.rate else { return Duration::ZERO };
        let now = Instant::now();
        let send_at = pace.next_send_at.map_or(now, |next_send_at| next_send_at.max(now));
        pace.next_send_at = Some(send_at + Duration::from_secs_f64(bytes as f64 / rate as f64));
        send_at - now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_transfer_keeps_to_its_rate() {
        let limit = RateLimit::default();
        let began = Instant::now();
        assert_eq!(limit.reserve(1 << 30), Duration::ZERO, "without a limit");
        limit.set(Some(1_000_000));
        for _ in 0..11 {
            tokio::time::sleep(limit.reserve(500_000)).await;
        }
        assert_eq!(began.elapsed().as_secs(), 5);
        // The transfer cannot exceed the rate afterwards to make up for a pause.
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(limit.reserve(1_000_000), Duration::ZERO);
        assert_eq!(limit.reserve(1).as_secs(), 1);
    }
}
