//! Tasks of the API and of long-running work: connections, operations, downloads. They are tracked so that shutdown can
//! wait for them. A panic is logged and ends only the task itself.
//!
//! `basalt_runtime::Supervisor` asks its tasks to stop. Most tasks here are dropped instead: they have nothing to clean
//! up, and an operation that waits for another member would delay the shutdown.

use std::any::Any;
use std::future::Future;
use std::panic::AssertUnwindSafe;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Spawns tasks with a common shutdown. Cheap to clone; all clones share their tasks.
#[derive(Debug, Clone)]
pub struct Spawner {
    tracker: TaskTracker,
    shutdown: CancellationToken,
}

impl Spawner {
    /// Creates a spawner without tasks.
    pub fn new(shutdown: CancellationToken) -> Self {
        Spawner { tracker: TaskTracker::new(), shutdown }
    }

    /// Runs `future` until it completes or shutdown drops it.
    pub fn spawn(&self, name: &'static str, future: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(name, Box::pin(future));
    }

    /// This function is not generic, so that it and tokio's task code are compiled once, not for each type of future.
    fn spawn_boxed(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        let shutdown = self.shutdown.clone();
        self.tracker.spawn(async move {
            tokio::select! {
                () = shutdown.cancelled() => {}
                result = AssertUnwindSafe(future).catch_unwind() => log_panic(name, &result),
            }
        });
    }

    /// Runs `future` to completion. Shutdown does not drop the future, so it must watch the shutdown token itself.
    pub fn spawn_to_end(&self, name: &'static str, future: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed_to_end(name, Box::pin(future));
    }

    fn spawn_boxed_to_end(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        self.tracker.spawn(async move { log_panic(name, &AssertUnwindSafe(future).catch_unwind().await) });
    }

    /// Returns the token that stops the tasks.
    pub fn shutdown(&self) -> &CancellationToken {
        &self.shutdown
    }

    /// Waits until all tasks have ended. Call this after shutdown.
    pub async fn wait_for_tasks(&self) {
        self.tracker.close();
        self.tracker.wait().await;
    }
}

fn log_panic(name: &'static str, result: &Result<(), Box<dyn Any + Send>>) {
    if let Err(panic) = result {
        let text = panic
            .downcast_ref::<&str>()
            .map(|s| (*s).to_owned())
            .or_else(|| panic.downcast_ref::<String>().cloned())
            .unwrap_or_default();
        tracing::error!(task = name, panic = text, "task lost");
    }
}

/// Runs a task that shutdown neither drops nor waits for. The task must end by itself, for example when the connection
/// that it reads is closed. A panic is logged.
pub fn spawn_detached(name: &'static str, future: impl Future<Output = ()> + Send + 'static) {
    let tracker = TaskTracker::new();
    tracker.spawn(async move { log_panic(name, &AssertUnwindSafe(future).catch_unwind().await) });
}
