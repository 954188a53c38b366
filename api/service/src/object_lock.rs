//! Locks that serialize changes to the same object on one member.

use std::time::Duration;

use basalt_runtime::KeyedLocks;
use tokio::sync::OwnedMutexGuard;

use crate::error::Error;

/// How long a change may wait for the lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// Locks of objects that are being changed on this member, by name.
#[derive(Debug, Default)]
pub struct ObjectLocks(KeyedLocks<String>);

impl ObjectLocks {
    /// Waits until no other request is changing `object`. Do not hold the lock while calling a member that may need it.
    ///
    /// # Errors
    /// Other changes take too long.
    pub async fn acquire(&self, object: String) -> Result<OwnedMutexGuard<()>, Error> {
        let timeout_error = |_| Error::Unavailable("timed out waiting for other changes: try again".into());
        tokio::time::timeout(LOCK_TIMEOUT, self.0.lock(object)).await.map_err(timeout_error)
    }
}
