//! The capacity of a pool, which is measured once a minute.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use basalt_storage::{Error, Space};

use crate::{SharedPool, lock};

/// How long the figures of a pool are valid, and those of a full one.
const VALID: Duration = Duration::from_secs(60);
const VALID_IF_FULL: Duration = Duration::from_secs(5);

/// The last figures of a pool, and when they expire.
#[derive(Debug, Default)]
pub(crate) struct Capacity {
    known: Mutex<Option<(Space, Instant)>>,
    measuring: tokio::sync::Mutex<()>,
}

/// Without a manager daemon, Ceph has no figures.
fn is_full(space: Space) -> bool {
    space.total > 0 && space.used >= space.total
}

impl SharedPool {
    pub(crate) async fn measure(&self) -> Result<Space, Error> {
        let _alone = match self.capacity.measuring.try_lock() {
            Ok(alone) => alone,
            Err(_) => {
                self.backend.link().check_reachable()?;
                self.capacity.measuring.lock().await
            }
        };
        let known = lock(&self.capacity.known).filter(|(_, until)| Instant::now() < *until);
        if let Some((space, _)) = known.filter(|_| self.backend.link().fault().is_none()) {
            return Ok(space);
        }
        let space = self.backend.space().await?;
        let valid = if is_full(space) { VALID_IF_FULL } else { VALID };
        *lock(&self.capacity.known) = Some((space, Instant::now() + valid));
        Ok(space)
    }

    /// Refuses new data in a full pool, where writes to Ceph would hang.
    pub(crate) async fn check_space(&self) -> Result<(), Error> {
        self.backend.link().check_reachable()?;
        if !is_full(self.measure().await?) {
            return Ok(());
        }
        let source = "its storage is full or at its quota".into();
        Err(Error::NoSpace { place: self.backend.place().into(), step: "create image or snapshot".into(), source })
    }
}
