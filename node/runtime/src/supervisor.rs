//! Runs the program's tasks. The supervisor names and counts them, catches their panics, and waits for them at
//! shutdown.
//!
//! ```text
//!  spawn ------------> running --> done
//!                         '--panic--> logged; unless `OnPanic::Log`, the shutdown begins
//!  spawn_restarting -> running --> Ok: done
//!                         ^  | panic, Err --> wait (backoff) --.
//!                         '-------------------- unless stopping '
//! ```
//! `Shutdown::cancel` begins the shutdown: it asks the tasks to stop through a cancellation token, and aborts none.
//! Each task holds a guard, which marks work that the shutdown must wait for. The shutdown's gate is the set of these
//! guards. [`Supervisor::drain`] waits for the tasks, and names those that did not stop.

use std::future::Future;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tracing::{debug, error, warn};

use crate::task::{Panicked, catch_panic};
use crate::{Backoff, BoxError, Shutdown, error_chain};

const MIN_RESTART_DELAY: Duration = Duration::from_millis(100);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(30);

/// One run of a task that is restarted.
type Attempt = BoxFuture<'static, Result<(), BoxError>>;

/// Reaction to a task's panic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnPanic {
    /// The program cannot continue without the task, so all tasks are asked to stop.
    Fatal,
    /// The task must keep running. A one-shot future cannot be created again, so for [`Supervisor::spawn`] this is
    /// `Fatal` (the service manager then restarts the program); see [`Supervisor::spawn_restarting`].
    Restart,
    /// The panic is only logged.
    Log,
}

/// Starts tasks and waits for them. Cheap to clone; all clones share one supervisor.
#[derive(Clone, Debug)]
pub struct Supervisor {
    shutdown: Shutdown,
}

impl Supervisor {
    /// Creates a supervisor. `shutdown` waits for its tasks, and begins when a task with `OnPanic::Fatal` panics.
    pub fn new(shutdown: Shutdown) -> Self {
        Self { shutdown }
    }

    /// Creates a supervisor for a component that is stopped and waited for separately. A fatal panic of one of its
    /// tasks stops only that component.
    pub fn child(&self) -> Self {
        Self::new(self.shutdown.child())
    }

    /// Runs a task to its end. A panic is caught, logged, and handled as `on_panic` says. A normal return is never an
    /// error.
    pub fn spawn<F>(&self, name: &'static str, on_panic: OnPanic, future: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn_boxed(name, on_panic, Box::pin(future));
    }

    /// This function is not generic, so that it and tokio's task code are compiled once, not for each type of future.
    fn spawn_boxed(&self, name: &'static str, on_panic: OnPanic, future: BoxFuture<'static, ()>) {
        let guard = self.shutdown.guard(name);
        let shutdown = self.shutdown.clone();
        tokio::spawn(async move {
            let _guard = guard;
            let Err(panic) = catch_panic(name, future).await else {
                debug!(task = name, "task ended");
                return;
            };
            match on_panic {
                OnPanic::Fatal | OnPanic::Restart => {
                    error!(task = name, error = %panic, "fatal; shutting down");
                    shutdown.cancel();
                }
                OnPanic::Log => error!(task = name, error = %panic, "task lost"),
            }
        });
    }

    /// Runs a long-lived task. After each panic or error, `make_future` creates it again, with backoff, until a stop is
    /// requested. It ends when the future returns `Ok`.
    pub fn spawn_restarting<M, F>(&self, name: &'static str, mut make_future: M)
    where
        M: FnMut() -> F + Send + 'static,
        F: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        self.spawn_restarting_boxed(name, Box::new(move || Box::pin(make_future())));
    }

    fn spawn_restarting_boxed(&self, name: &'static str, mut make_future: Box<dyn FnMut() -> Attempt + Send>) {
        let guard = self.shutdown.guard(name);
        let token = self.shutdown.token();
        tokio::spawn(async move {
            let _guard = guard;
            let mut backoff = Backoff::new(MIN_RESTART_DELAY, MAX_RESTART_DELAY);
            while !token.is_cancelled() {
                let started_at = Instant::now();
                // `make_future` is called inside `catch_panic`, so that its own panic is caught as well.
                let result = catch_panic(name, async { make_future().await }).await;
                let reason = match result {
                    Ok(Ok(())) => break,
                    Ok(Err(error)) => error_chain(&*error),
                    Err(Panicked { message, .. }) => format!("panicked: {message}"),
                };
                if started_at.elapsed() > MAX_RESTART_DELAY {
                    backoff.reset();
                }
                let delay = backoff.next_delay();
                warn!(task = name, reason, ?delay, "task failed; restarting it");
                // Both arms are cancel-safe.
                tokio::select! {
                    () = token.cancelled() => {}
                    () = tokio::time::sleep(delay) => {}
                }
            }
            debug!(task = name, "task ended");
        });
    }

    /// The shutdown that stops these tasks.
    pub fn shutdown(&self) -> &Shutdown {
        &self.shutdown
    }

    /// Waits until all tasks and guards are gone. It does not ask them to stop: call `Shutdown::cancel` first. The
    /// error names the tasks and guards that remain at the deadline.
    pub async fn drain(&self, deadline: Duration) -> Result<(), Vec<&'static str>> {
        self.shutdown.wait_until_finished(deadline).await
    }

    /// Returns the number of guards that are held, by running tasks or by other work.
    pub fn running_count(&self) -> usize {
        self.shutdown.gate().len()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    fn supervisor() -> Supervisor {
        Supervisor::new(Shutdown::new())
    }

    #[tokio::test]
    async fn a_fatal_panic_cancels_everything() {
        let s = supervisor();
        let waiting = s.shutdown().clone();
        s.spawn("waits", OnPanic::Log, async move { waiting.cancelled().await });
        s.spawn("dies", OnPanic::Fatal, async { panic!("boom") });
        s.shutdown().cancelled().await;
        s.drain(Duration::from_secs(5)).await.unwrap();
        assert_eq!(s.running_count(), 0);
    }

    #[tokio::test]
    async fn a_logged_panic_stops_nothing_else() {
        let s = supervisor();
        s.spawn("dies", OnPanic::Log, async { panic!("boom") });
        s.drain(Duration::from_secs(5)).await.unwrap();
        assert!(!s.shutdown().is_cancelled());
    }

    #[tokio::test(start_paused = true)]
    async fn restarts_after_error_and_panic_until_ok() {
        let s = supervisor();
        let tries = Arc::new(AtomicUsize::new(0));
        let seen = Arc::clone(&tries);
        s.spawn_restarting("flaky", move || {
            let n = seen.fetch_add(1, Ordering::SeqCst);
            async move {
                match n {
                    0 => Err("no".into()),
                    1 => panic!("boom"),
                    _ => Ok(()),
                }
            }
        });
        s.drain(Duration::from_secs(5)).await.unwrap();
        assert_eq!(tries.load(Ordering::SeqCst), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn no_restart_while_stopping_and_stuck_tasks_are_named() {
        let s = supervisor();
        s.spawn_restarting("flaky", || async { Err("always".into()) });
        s.spawn("stuck", OnPanic::Log, std::future::pending());
        tokio::time::sleep(Duration::from_secs(1)).await;
        s.shutdown().cancel();
        assert_eq!(s.drain(Duration::from_secs(60)).await, Err(vec!["stuck"]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_child_drains_alone() {
        let s = supervisor();
        let child = s.child();
        let token = child.shutdown().token();
        child.spawn("inner", OnPanic::Log, async move { token.cancelled().await });
        s.spawn("outer", OnPanic::Log, std::future::pending());
        assert_eq!((s.running_count(), child.running_count()), (2, 1));
        child.shutdown().cancel();
        child.drain(Duration::from_secs(1)).await.unwrap();
        assert!(!s.shutdown().is_cancelled());
        assert_eq!(s.running_count(), 1);
    }
}
