//! Tasks that each reconcile one object: an instance or a storage volume.
//!
//! ```text
//!   wake-up --> pass --Done--------> sleep until the next wake-up
//!                    --Again-------> the next pass, at once
//!                    --RetryLater--> the next pass, after a pause that grows each time
//!                    --Gone--------> the task ends, because the object no longer exists on this host
//! ```
//! A wake-up contains no data. One that arrives during a pass triggers another pass.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_model::{Command, ProposeError, Rejected};
use basalt_runtime::Backoff;
use basalt_step::{Pass, StepError};
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{Agent, Context};

/// How long a temporary problem may last before the user's request fails because of it.
const RETRY_PERIOD: Duration = Duration::from_secs(10);

/// The tasks of all objects of one kind, by id.
#[derive(Debug)]
pub(super) struct Tasks<K>(Mutex<BTreeMap<K, Arc<Notify>>>);

impl<K> Default for Tasks<K> {
    fn default() -> Self {
        Tasks(Mutex::default())
    }
}

impl<K: Ord + Copy> Tasks<K> {
    /// Wakes the task of `id`. If there is no such task, registers one and returns its wake-up signal, which the caller
    /// must pass to [`run`].
    pub(super) fn wake(&self, id: K) -> Option<Arc<Notify>> {
        let mut tasks = self.0.lock();
        if let Some(task) = tasks.get(&id) {
            task.notify_one();
            return None;
        }
        let notify = Arc::new(Notify::new());
        notify.notify_one();
        tasks.insert(id, Arc::clone(&notify));
        Some(notify)
    }

    /// Unregisters the task whose wake-up signal is `notify`, unless a newer task is registered for `id`. Returns
    /// `false` if the task was woken since its last pass: then it must continue.
    fn try_retire(&self, id: K, notify: &Arc<Notify>) -> bool {
        // The lock keeps others from waking the task between the check and the removal.
        let mut tasks = self.0.lock();
        if notify.notified().now_or_never().is_some() {
            return false;
        }
        if tasks.get(&id).is_some_and(|registered_signal| Arc::ptr_eq(registered_signal, notify)) {
            tasks.remove(&id);
        }
        true
    }
}

/// Reconciles one object until shutdown, or until it no longer exists on this host. The `bool` argument of `pass` says
/// whether a temporary failure may still be retried instead of being reported.
pub(super) async fn run<K, W, F>(
    agent: Arc<Agent>,
    select_tasks: fn(&Agent) -> &Tasks<K>,
    id: K,
    notify: Arc<Notify>,
    pass: W,
) where
    K: Ord + Copy + Display,
    W: Fn(Arc<Agent>, K, bool) -> F,
    F: Future<Output = Pass>,
{
    let shutdown = agent.ctx.supervisor.shutdown().clone();
    let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));
    // Start of the current temporary problem.
    let mut failing_since = None;
    // A repeated error is logged only once, because it may last long, such as until somebody mounts a missing disk.
    let mut last_logged_error: Option<StepError> = None;
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = notify.notified() => {}
        }
        loop {
            if shutdown.is_cancelled() {
                return;
            }
            let may_retry = failing_since.is_none_or(|since: Instant| since.elapsed() < RETRY_PERIOD);
            // Boxed, or each idle task would hold the memory of a pass's future: about 9 kB.
            match Box::pin(pass(Arc::clone(&agent), id, may_retry)).await {
                Pass::Again => {
                    (failing_since, last_logged_error) = (None, None);
                    backoff.reset();
                }
                Pass::Done => {
                    (failing_since, last_logged_error) = (None, None);
                    backoff.reset();
                    break;
                }
                Pass::Gone => {
                    if select_tasks(&agent).try_retire(id, &notify) {
                        return;
                    }
                }
                Pass::RetryLater(why) => {
                    if last_logged_error.as_ref() != Some(&why) {
                        tracing::warn!(%id, %why, "currently not possible; trying again");
                        last_logged_error = Some(why);
                    }
                    failing_since.get_or_insert_with(Instant::now);
                    agent.ctx.metrics.deferred_passes.inc();
                    tokio::select! {
                        () = shutdown.cancelled() => return,
                        () = tokio::time::sleep(backoff.next_delay()) => {}
                        () = notify.notified() => {}
                    }
                }
            }
        }
    }
}

/// Proposes a command. It is not an error if the command is rejected because the state has changed since the pass read
/// it: the next pass decides again from the new state.
pub(super) async fn propose_ignoring_stale(ctx: &Context, command: Command) -> Result<(), StepError> {
    match ctx.cluster.propose(command).await {
        Ok(_) | Err(ProposeError::Rejected(Rejected::Stale(_) | Rejected::NotFound { .. })) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
