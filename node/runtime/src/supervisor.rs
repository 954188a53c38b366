//! Runs the program's tasks. The supervisor names and counts them, catches their panics, and waits for them at
//! shutdown.
//!
//! ```text
//!  spawn ------------> running --> done                     (guard dropped)
//!                         | panic --> Log: logged | Fatal, Restart: shutdown cancelled
//!  spawn_restarting -> running --> Ok: done
//!                         ^  | panic, Err --> wait (backoff) --.
//!                         '-------------------- unless stopping '
//! ```
//! Tasks are asked to stop through the shutdown's cancellation token; none is aborted. Each holds a guard, which marks
//! work that the shutdown must wait for. [`Supervisor::drain`] waits, and names those that did not stop.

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
    /// The program cannot continue without it: everything is asked to stop.
    Fatal,
    /// The task must keep running. A one-shot future cannot be created again, so for [`Supervisor::spawn`] this is
    /// `Fatal` (the service manager then restarts the program); see [`Supervisor::spawn_restarting`].
    Restart,
    /// Log it, and nothing else.
    Log,
}

/// Starts tasks and waits for them. Cheap to clone; all clones share one supervisor.
#[derive(Clone, Debug)]
pub struct Supervisor {
    shutdown: Shutdown,
}

impl Supervisor {
    /// A supervisor whose tasks `shutdown` waits for, and whose fatal tasks cancel it.
    pub fn new(shutdown: Shutdown) -> Self {
        Self { shutdown }
    }

    /// A supervisor for a component that is stopped and waited for separately. Its fatal tasks stop only that
    /// component.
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

    /// Not generic, so that its code and that of tokio's task exist once.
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
                // Nothing is lost when either arm is dropped.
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

    /// Waits until all tasks and guards are gone. It does not ask them to stop: cancel the shutdown first. The error
    /// names the tasks and guards that remain at the deadline.
    pub async fn drain(&self, deadline: Duration) -> Result<(), Vec<&'static str>> {
        self.shutdown.wait_until_finished(deadline).await
    }

    /// Number of tasks and guards.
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
