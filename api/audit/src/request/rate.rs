//! Limits the rate of a tenant's audited requests. The audit log has a limited size, so a flood of new records could
//! otherwise quickly displace the older records.
//!
//! Requests above the rate are delayed rather than refused, since existing clients do not repeat a refused request. A
//! request is refused only if its delay would exceed `MAX_DELAY`, which never happens to a single client that waits for
//! each response.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Sustained rate, in requests per second.
pub const REQUESTS_PER_SECOND: u32 = 20;
const REQUEST_INTERVAL: Duration = Duration::from_millis(1000 / REQUESTS_PER_SECOND as u64);
/// Requests that a tenant who has been idle may send at once.
const BURST_REQUESTS: u32 = 1000;
const MAX_DELAY: Duration = Duration::from_secs(10);

/// What to do with a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// Run it after this delay.
    RunAfter(Duration),
    /// Refuse it. After this many seconds, it would run without a delay.
    RefusedForSeconds(u64),
}

/// For each tenant, the time from which it may again send `BURST_REQUESTS` requests without a delay. Each admitted
/// request moves that time forward by `REQUEST_INTERVAL`.
#[derive(Debug, Default)]
pub(crate) struct RateLimiter(BTreeMap<String, Instant>);

impl RateLimiter {
    pub(crate) fn admit(&mut self, tenant: &str, now: Instant) -> Admission {
        if !self.0.contains_key(tenant) {
            self.0.retain(|_, burst_restored_at| *burst_restored_at > now);
        }
        let burst_restored_at = self.0.entry(tenant.to_owned()).or_insert(now);
        let new_restored_at = now.max(*burst_restored_at) + REQUEST_INTERVAL;
        let delay = (new_restored_at - now).saturating_sub(REQUEST_INTERVAL * BURST_REQUESTS);
        if delay > MAX_DELAY {
            return Admission::RefusedForSeconds(delay.as_secs() + 1);
        }
        *burst_restored_at = new_restored_at;
        Admission::RunAfter(delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT_ONCE: Admission = Admission::RunAfter(Duration::ZERO);

    #[test]
    fn a_flood_is_delayed_and_then_refused() {
        let mut rate = RateLimiter::default();
        let now = Instant::now();
        let answers: Vec<Admission> = (0..1300).map(|_| rate.admit("shop", now)).collect();
        assert_eq!(answers[999..=1000], [AT_ONCE, Admission::RunAfter(REQUEST_INTERVAL)]);
        assert_eq!(answers[1199..=1200], [Admission::RunAfter(MAX_DELAY), Admission::RefusedForSeconds(11)]);
        assert_eq!(rate.admit("other", now), AT_ONCE);
        assert_eq!(rate.admit("shop", now + Duration::from_secs(11)), AT_ONCE);
        rate.admit("third", now + Duration::from_secs(100));
        assert_eq!(rate.0.len(), 1);
    }

    #[test]
    fn a_client_that_waits_for_each_response_is_never_refused() {
        let mut rate = RateLimiter::default();
        let begun = Instant::now();
        let mut now = begun;
        for _ in 0..5000 {
            let Admission::RunAfter(delay) = rate.admit("shop", now) else { panic!("refused") };
            now += delay;
        }
        assert_eq!(now - begun, Duration::from_secs(4000 / 20));
    }
}
