//! The capacity of a pool, which is measured once a minute.

use std::time::{Duration, Instant};

use basalt_storage::{Error, Space};
use parking_lot::Mutex;

use crate::SharedPool;

/// How long a measurement is cached, normally and while the pool is full.
const CACHE_TIME: Duration = Duration::from_secs(60);
const CACHE_TIME_IF_FULL: Duration = Duration::from_secs(5);

/// The last measurement of a pool, with its expiry time.
#[derive(Debug, Default)]
pub(crate) struct Capacity {
    cached: Mutex<Option<(Space, Instant)>>,
    measure_lock: tokio::sync::Mutex<()>,
}

/// A total of 0 means unknown: Ceph reports no usage without a manager daemon.
fn is_full(space: Space) -> bool {
    space.total > 0 && space.used >= space.total
}

impl SharedPool {
    pub(crate) async fn measure_space(&self) -> Result<Space, Error> {
        let _guard = match self.capacity.measure_lock.try_lock() {
            Ok(guard) => guard,
            Err(_) => {
                // Another task is measuring. Do not wait for it if the connection (`link`) to the storage is down.
                self.backend.link().check_reachable()?;
                self.capacity.measure_lock.lock().await
            }
        };
        let cached_space = self.capacity.cached.lock().filter(|(_, expires_at)| Instant::now() < *expires_at);
        // Do not use the cached value during an outage of the storage (`fault`).
        if let Some((space, _)) = cached_space
            && self.backend.link().fault().is_none()
        {
            return Ok(space);
        }
        let space = self.backend.space().await?;
        let cache_time = if is_full(space) { CACHE_TIME_IF_FULL } else { CACHE_TIME };
        *self.capacity.cached.lock() = Some((space, Instant::now() + cache_time));
        Ok(space)
    }

    /// Refuses new data in a full pool, where writes to Ceph would hang.
    pub(crate) async fn check_space(&self) -> Result<(), Error> {
        self.backend.link().check_reachable()?;
        if !is_full(self.measure_space().await?) {
            return Ok(());
        }
        let source = "its storage is full or at its quota".into();
        Err(Error::NoSpace {
            location: self.backend.error_context().into(),
            step: "create image or snapshot".into(),
            source,
        })
    }
}
