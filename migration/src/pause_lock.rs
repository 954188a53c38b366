//! Locks that let one task at a time pause and resume a guest, for a snapshot, a disk copy or a live migration.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_driver::Error;
use basalt_model::InstanceId;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// Limits the wait for a paused guest, so that a command does not run long after its user has given up.
const MAX_WAIT: Duration = Duration::from_secs(120);

/// The set of guests whose pause lock is held.
#[derive(Debug, Default)]
pub struct PauseLocks(watch::Sender<BTreeSet<InstanceId>>);

impl PauseLocks {
    pub fn is_locked(&self, id: InstanceId) -> bool {
        self.0.borrow().contains(&id)
    }

    pub async fn lock(&self, id: InstanceId) -> PauseGuard<'_> {
        let mut receiver = self.0.subscribe();
        while !self.0.send_if_modified(|locked_ids| locked_ids.insert(id)) {
            // The sender lives as long as this value, so this cannot fail.
            let _ = receiver.wait_for(|locked_ids| !locked_ids.contains(&id)).await;
        }
        PauseGuard { locks: self, id }
    }

    /// Runs `attempt`, which needs a running guest, for example to execute a command. If it fails because this member
    /// has paused the guest, repeats it after the pause. Does not wait for the lock before the first attempt, because a
    /// migration also holds the lock while its guest is still running.
    pub async fn retry_after_pause<T, F>(&self, id: InstanceId, attempt: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut receiver = self.0.subscribe();
        let deadline = Instant::now() + MAX_WAIT;
        loop {
            receiver.mark_unchanged();
            let result = attempt().await;
            let is_frozen = matches!(result, Err(Error::Frozen { .. }));
            // The pause was this member's if the lock is held, or may have been released during the attempt.
            if !is_frozen || !(self.is_locked(id) || receiver.has_changed().unwrap_or(false)) {
                return result;
            }
            let wait_until_unlocked = async { receiver.wait_for(|locked_ids| !locked_ids.contains(&id)).await.is_ok() };
            if Instant::now() >= deadline || timeout_at(deadline, wait_until_unlocked).await.is_err() {
                let detail = "it is still paused for a snapshot, backup or migration; try again later".into();
                return Err(Error::StepFailed { id, action: "enter", detail, source: None });
            }
        }
    }
}

/// Prevents others from pausing and resuming a VM until dropped.
#[derive(Debug)]
pub struct PauseGuard<'a> {
    locks: &'a PauseLocks,
    id: InstanceId,
}

impl Drop for PauseGuard<'_> {
    fn drop(&mut self) {
        self.locks.0.send_if_modified(|locked_ids| locked_ids.remove(&self.id));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use uuid::Uuid;

    use super::*;

    #[tokio::test]
    async fn the_lock_is_exclusive_per_guest() {
        let paused = PauseLocks::default();
        let [one, other] = [1, 2].map(|id| InstanceId(Uuid::from_u128(id)));
        let first = paused.lock(one).await;
        assert!(paused.is_locked(one) && !paused.is_locked(other));
        assert!(paused.lock(one).now_or_never().is_none() && paused.lock(other).now_or_never().is_some());
        drop(first);
        assert!(!paused.is_locked(one) && paused.lock(one).now_or_never().is_some());
    }
}
