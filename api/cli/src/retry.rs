//! Retries read-modify-write changes that conflict with a concurrent change.

use std::time::Duration;

use anyhow::Result;

/// Maximum number of attempts. In every conflict one client succeeds, so this many clients can change the same object
/// at the same time.
const MAX_ATTEMPTS: usize = 10;
/// Time for the member to apply the concurrent change before the next attempt.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Runs `change`, which reads, modifies and writes back an object, and repeats it on an `ETag` conflict. Do not use
/// this function when the user has edited a whole object: a retry would overwrite a change that the user has not seen.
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

/// Whether the server has answered 412 (Precondition Failed), because the object has changed since it was read.
fn is_etag_conflict(error: &anyhow::Error) -> bool {
    error.downcast_ref::<basalt_client::Error>().is_some_and(|error| error.code() == Some(412))
}
