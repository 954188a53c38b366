//! Limits the requests to the provider that callers without valid credentials can cause.

use std::time::Duration;

use basalt_service::Error;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Attempts that may fail in each `PERIOD`.
pub(super) const ATTEMPTS: u32 = 20;
const PERIOD: Duration = Duration::from_secs(10);

/// The start of the current period, and its attempts that have not succeeded.
#[derive(Default)]
pub(super) struct Budget(Mutex<Option<(Instant, u32)>>);

impl Budget {
    /// Runs `attempt` if the budget allows it. It is counted in advance, because a caller may disconnect.
    pub(super) async fn spend<T>(&self, attempt: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        if self.count(|spent| spent.saturating_add(1)) > ATTEMPTS {
            let why = "too many logins have failed at the OpenID Connect provider: try again in 10 seconds";
            return Err(Error::Unavailable(why.into()));
        }
        let result = attempt.await?;
        self.count(|spent| spent.saturating_sub(1));
        Ok(result)
    }

    fn count(&self, change: fn(u32) -> u32) -> u32 {
        let mut period = self.0.lock();
        let (start, spent) = period.filter(|(start, _)| start.elapsed() < PERIOD).unwrap_or((Instant::now(), 0));
        *period = Some((start, change(spent).min(ATTEMPTS)));
        change(spent)
    }
}
