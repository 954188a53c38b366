//! Retries read-modify-write changes that conflict with a concurrent change.

use std::time::Duration;

use anyhow::Result;

/// Maximum number of attempts. Each time that clients compete, one of them succeeds.
const MAX_ATTEMPTS: usize = 10;
/// Time for the member to apply the concurrent change before the next attempt.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Runs `change`, which reads, modifies and writes back an object, and repeats it on an `ETag` conflict. Not for edits
/// of a whole object, which would overwrite a change that the user has not seen.
pub(crate) async fn retry_on_conflict<T>(change: impl AsyncFn() -> Result<T>) -> Result<T> {
    let mut remaining_attempts = MAX_ATTEMPTS;
    loop {
        let result = change().await;
        remaining_attempts -= 1;
        match result {
            Err(error) if remaining_attempts > 0 && is_etag_conflict(&error) => tokio::time::sleep(RETRY_DELAY).await,
            result => return result,
        }
    }
}

fn is_etag_conflict(error: &anyhow::Error) -> bool {
    error.downcast_ref::<basalt_client::Error>().is_some_and(|error| error.code() == Some(412))
}
