//! Repeats failed S3 requests. During a transfer, which is a backup or a restore, a request is repeated for minutes.
//! Other requests are repeated only briefly, because a user waits for the answer.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use basalt_runtime::{Backoff, error_chain};
use basalt_storage::{Error, ErrorKind};
use tokio::time::Instant;

/// How long a request is repeated outside of a transfer, from its start.
const INTERACTIVE_RETRY_PERIOD: Duration = Duration::from_secs(2);
/// How long a request of a transfer is repeated, from its first failure: enough for an S3 server to restart.
const TRANSFER_RETRY_PERIOD: Duration = Duration::from_secs(600);

/// The retry policy of one open backup repository.
#[derive(Debug, Default)]
pub(super) struct Retry {
    in_transfer: AtomicBool,
}

impl Retry {
    pub(super) fn begin_transfer(&self) {
        self.in_transfer.store(true, Ordering::Relaxed);
    }

    /// Repeats a request while it fails with [`ErrorKind::Host`], the kind of error after which a retry may succeed.
    pub(super) async fn run<T, F: Future<Output = Result<T, Error>>>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<T, Error> {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(20));
        let started_at = Instant::now();
        let mut first_failure = None;
        loop {
            let error = match request().await {
                Err(error) if error.kind() == ErrorKind::Host => error,
                result => return result,
            };
            let failed_at = *first_failure.get_or_insert_with(Instant::now);
            let deadline = if self.in_transfer.load(Ordering::Relaxed) {
                failed_at + TRANSFER_RETRY_PERIOD
            } else {
                started_at + INTERACTIVE_RETRY_PERIOD
            };
            if Instant::now() >= deadline {
                // The transfer has failed. Switch to the short retry period, so that its other requests and its
                // clean-up do not each wait for `TRANSFER_RETRY_PERIOD` too.
                self.in_transfer.store(false, Ordering::Relaxed);
                return Err(error);
            }
            tracing::info!(error = error_chain(&error), "repeating a request to an S3 store");
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_transfer_outlasts_an_outage_of_minutes() {
        let retry = Retry::default();
        let survives = async |seconds| {
            let end = Instant::now() + Duration::from_secs(seconds);
            let down = || Error::io("bucket", "connect", std::io::ErrorKind::ConnectionRefused);
            retry.run(|| std::future::ready(if Instant::now() < end { Err(down()) } else { Ok(()) })).await.is_ok()
        };
        assert!(survives(1).await && !survives(10).await);
        retry.begin_transfer();
        assert!(survives(590).await && survives(590).await && !survives(700).await);
        assert!(!survives(10).await, "the clean-up does not wait");
    }
}
