//! Limits the calls to a pool's storage, and fails them at once while that does not respond.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use basalt_model::PoolName;
use basalt_runtime::{CommandRunner, ExecError, Invocation};
use basalt_storage::{Error, StorageHost};
use tokio::sync::{Semaphore, SemaphorePermit};

/// Limit for a call that visits all data of an image.
pub(crate) const LONG: Duration = Duration::from_secs(24 * 3600);
/// Number of calls of each kind that run at once.
const AT_ONCE: usize = 8;

/// What is reported while the storage does not respond.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Outage {
    pub(crate) fault: &'static str,
    pub(crate) advice: &'static str,
}

#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) runner: Arc<dyn CommandRunner>,
    /// Names the pool in errors.
    pub(crate) place: String,
    outage: Outage,
    is_unreachable: AtomicBool,
    short_calls: Semaphore,
    long_calls: Semaphore,
}

impl Link {
    pub(crate) fn new(host: &StorageHost, name: &PoolName, outage: Outage) -> Self {
        Link {
            runner: Arc::clone(&host.runner),
            place: format!("pool {name}"),
            outage,
            is_unreachable: AtomicBool::new(false),
            short_calls: Semaphore::new(AT_ONCE),
            long_calls: Semaphore::new(AT_ONCE),
        }
    }

    /// Says what is wrong, if the last call has timed out.
    pub(crate) fn fault(&self) -> Option<&'static str> {
        self.is_unreachable.load(Ordering::Relaxed).then_some(self.outage.fault)
    }

    pub(crate) fn check_reachable(&self) -> Result<(), Error> {
        self.fault().map_or(Ok(()), |_| Err(self.unreachable()))
    }

    /// Waits until a command may run.
    pub(crate) async fn admit(&self, command: &Invocation) -> Result<Option<SemaphorePermit<'_>>, Error> {
        let calls = if command.deadline == LONG { &self.long_calls } else { &self.short_calls };
        self.check_reachable()?;
        let permit = calls.acquire().await.ok();
        self.check_reachable().map(|()| permit)
    }

    /// Lets calls through again.
    pub(crate) fn note_answer(&self) {
        self.is_unreachable.store(false, Ordering::Relaxed);
    }

    pub(crate) fn note_timeout(&self, step: &str, error: &ExecError) -> Error {
        tracing::warn!(place = self.place, step, %error, "{}", self.outage.fault);
        self.is_unreachable.store(true, Ordering::Relaxed);
        self.unreachable()
    }

    fn unreachable(&self) -> Error {
        Error::Host { place: self.place.clone(), step: self.outage.fault.into(), source: self.outage.advice.into() }
    }

    pub(crate) fn parse<T: serde::de::DeserializeOwned>(&self, step: &str, json: &[u8]) -> Result<T, Error> {
        serde_json::from_slice(json).map_err(|error| Error::io(&self.place, step, error))
    }
}
