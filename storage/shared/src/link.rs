//! Limits concurrent calls to a pool's storage, and fails calls immediately while the storage is unreachable.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use basalt_model::PoolName;
use basalt_runtime::{CommandRunner, ExecError, Invocation};
use basalt_storage::{Error, StorageHost};
use tokio::sync::{Semaphore, SemaphorePermit};

/// Time limit for a long call, which processes all data of a disk image. A call is one run of a host command.
pub(crate) const LONG_CALL_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of concurrent calls, for short and for long calls separately.
const MAX_CONCURRENT_CALLS: usize = 8;

/// The messages that are reported while the storage does not respond.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Outage {
    /// What is wrong.
    pub(crate) fault: &'static str,
    /// What the operator should do about it.
    pub(crate) advice: &'static str,
}

/// A pool's connection to its storage: whether the storage is reachable, and the limits on concurrent calls.
#[derive(Debug)]
pub(crate) struct StorageLink {
    pub(crate) runner: Arc<dyn CommandRunner>,
    /// Names the pool in errors.
    pub(crate) error_context: String,
    outage: Outage,
    is_unreachable: AtomicBool,
    short_calls: Semaphore,
    long_calls: Semaphore,
}

impl StorageLink {
    pub(crate) fn new(host: &StorageHost, name: &PoolName, outage: Outage) -> Self {
        StorageLink {
            runner: Arc::clone(&host.runner),
            error_context: format!("pool {name}"),
            outage,
            is_unreachable: AtomicBool::new(false),
            short_calls: Semaphore::new(MAX_CONCURRENT_CALLS),
            long_calls: Semaphore::new(MAX_CONCURRENT_CALLS),
        }
    }

    /// Describes the outage, if the storage is marked as unreachable.
    pub(crate) fn fault(&self) -> Option<&'static str> {
        self.is_unreachable.load(Ordering::Relaxed).then_some(self.outage.fault)
    }

    pub(crate) fn check_reachable(&self) -> Result<(), Error> {
        self.fault().map_or(Ok(()), |_| Err(self.unreachable_error()))
    }

    /// Waits until a command may run.
    pub(crate) async fn acquire_permit(&self, command: &Invocation) -> Result<Option<SemaphorePermit<'_>>, Error> {
        let semaphore = if command.time_limit == LONG_CALL_TIMEOUT { &self.long_calls } else { &self.short_calls };
        self.check_reachable()?;
        let permit = semaphore.acquire().await.ok();
        self.check_reachable().map(|()| permit)
    }

    /// Marks the storage as reachable again.
    pub(crate) fn mark_reachable(&self) {
        self.is_unreachable.store(false, Ordering::Relaxed);
    }

    /// Marks the storage as unreachable, because the command for `step` has failed. Returns the error for the caller.
    pub(crate) fn mark_unreachable(&self, step: &str, error: &ExecError) -> Error {
        tracing::warn!(place = self.error_context, step, %error, "{}", self.outage.fault);
        self.is_unreachable.store(true, Ordering::Relaxed);
        self.unreachable_error()
    }

    fn unreachable_error(&self) -> Error {
        Error::Host {
            location: self.error_context.clone(),
            step: self.outage.fault.into(),
            source: self.outage.advice.into(),
        }
    }

    pub(crate) fn parse_json<T: serde::de::DeserializeOwned>(&self, step: &str, json: &[u8]) -> Result<T, Error> {
        serde_json::from_slice(json).map_err(|error| Error::io(&self.error_context, step, error))
    }
}
