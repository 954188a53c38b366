//! Turns: make changes to the same object wait for each other on one member.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;

use crate::error::Error;

/// Time that a change may wait for its turn.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Locks of objects that are being changed on this member, by name.
#[derive(Debug, Default)]
pub(crate) struct Turns(Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>);

impl Turns {
    /// Waits until no other request changes `what`. Do not hold the turn while calling a member that may need it.
    ///
    /// # Errors
    /// Other changes take too long.
    pub(crate) async fn take(&self, what: String) -> Result<OwnedMutexGuard<()>, Error> {
        let turn = {
            let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            all.retain(|_, turn| Arc::strong_count(turn) > 1);
            all.entry(what).or_default().clone()
        };
        let late = |_| Error::Unavailable("timed out waiting for other changes: try again".into());
        tokio::time::timeout(TIMEOUT, turn.lock_owned()).await.map_err(late)
    }
}
