//! Limits the requests to the OpenID Connect provider that callers without valid credentials can cause.

use std::time::Duration;

use basalt_service::Error;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Attempts that may fail in each `PERIOD`.
pub(super) const MAX_FAILED_ATTEMPTS: u32 = 20;
const PERIOD: Duration = Duration::from_secs(10);

/// A limit on failed attempts per period. Holds the start of the current period, and the number of its attempts that
/// have not succeeded.
#[derive(Default)]
pub(super) struct FailureBudget(Mutex<Option<(Instant, u32)>>);

impl FailureBudget {
    /// Runs `attempt` if the budget allows it. The attempt counts as failed until it has succeeded, because this future
    /// is dropped if the caller disconnects, and could not count a failure afterwards.
    pub(super) async fn run_counted<T>(&self, attempt: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        if self.update_count(|count| count.saturating_add(1)) > MAX_FAILED_ATTEMPTS {
            let why = "too many logins have failed at the OpenID Connect provider: try again in 10 seconds";
            return Err(Error::Unavailable(why.into()));
        }
        let result = attempt.await?;
        self.update_count(|count| count.saturating_sub(1));
        Ok(result)
    }

    /// Applies `adjust` to the count of the current period and returns the result. The stored count is capped at
    /// `MAX_FAILED_ATTEMPTS`, but the returned count is not.
    fn update_count(&self, adjust: fn(u32) -> u32) -> u32 {
        let mut period = self.0.lock();
        let (period_start, count) =
            period.filter(|(period_start, _)| period_start.elapsed() < PERIOD).unwrap_or((Instant::now(), 0));
        *period = Some((period_start, adjust(count).min(MAX_FAILED_ATTEMPTS)));
        adjust(count)
    }
}
