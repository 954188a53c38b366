//! Tasks that are owned by a handle and whose panics are caught, and helpers for blocking work.

use std::{any::Any, future::Future, marker::PhantomData, panic::AssertUnwindSafe};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::JoinHandle;

/// A task that panicked.
#[derive(thiserror::Error, Debug, Clone, PartialEq, Eq)]
#[error("task {name} panicked: {message}")]
pub struct Panicked {
    /// The task's name.
    pub name: &'static str,
    /// The panic's text.
    pub message: String,
}

impl Panicked {
    fn new(name: &'static str, payload: &(dyn Any + Send)) -> Self {
        let message = payload
            .downcast_ref::<&str>()
            .map(|text| (*text).to_owned())
            .or_else(|| payload.downcast_ref::<String>().cloned())
            .unwrap_or_else(|| "not a text".to_owned());
        Self { name, message }
    }
}

/// Runs `future` in the calling task, and turns a panic into an error.
pub(crate) async fn catch_panic<T>(name: &'static str, future: impl Future<Output = T>) -> Result<T, Panicked> {
    // Unwind safety: the future is dropped after a panic and never polled again.
    AssertUnwindSafe(future).catch_unwind().await.map_err(|payload| Panicked::new(name, &*payload))
}

/// The result of a task. Tokio generates several kilobytes of code for each type of task, so the types of the results
/// are erased to give all tasks the same type.
type ErasedOutput = Box<dyn Any + Send>;

fn erase<T: Send + 'static>(value: T) -> ErasedOutput {
    Box::new(value)
}

fn downcast_output<T: 'static>(value: ErasedOutput) -> T {
    *value.downcast().expect("a task returns the type that it was started with")
}

/// A task owned by its handle: dropping the handle aborts it.
#[derive(Debug)]
pub struct Task<T> {
    name: &'static str,
    handle: JoinHandle<Result<ErasedOutput, Panicked>>,
    output: PhantomData<fn() -> T>,
}

/// Starts a task that lives as long as the returned handle. For tasks that belong to the program rather than to one
/// caller, use [`crate::Supervisor`].
pub fn spawn<F>(name: &'static str, future: F) -> Task<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    Task { name, handle: spawn_erased(name, Box::pin(future.map(erase))), output: PhantomData }
}

fn spawn_erased(
    name: &'static str,
    future: BoxFuture<'static, ErasedOutput>,
) -> JoinHandle<Result<ErasedOutput, Panicked>> {
    tokio::spawn(catch_panic(name, future))
}

/// Runs blocking work off the async threads. A panic becomes an error. The work cannot be interrupted: it continues
/// when the future is dropped.
pub fn spawn_blocking<T, F>(name: &'static str, work: F) -> impl Future<Output = Result<T, Panicked>>
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    run_blocking(name, Box::new(move || erase(work())))
}

async fn run_blocking<T: 'static>(
    name: &'static str,
    work: Box<dyn FnOnce() -> ErasedOutput + Send>,
) -> Result<T, Panicked> {
    tokio::task::spawn_blocking(work).await.map(downcast_output).map_err(|error| join_error(name, error))
}

/// Runs short blocking work, such as a few file calls, on the calling thread. If that is an async worker, its other
/// tasks move to another thread first, so a hanging disk stops only the calling task.
///
/// All futures of the calling task wait, including its timeouts. Use [`spawn_blocking`] for work that must not delay
/// them.
pub fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    let mut result = None;
    block_in_place_erased(Box::new(|| result = Some(work())));
    result.expect("the work has run")
}

fn block_in_place_erased(work: Box<dyn FnOnce() + '_>) {
    let has_workers = Handle::try_current().is_ok_and(|handle| handle.runtime_flavor() == RuntimeFlavor::MultiThread);
    if has_workers {
        tokio::task::block_in_place(work);
    } else {
        work();
    }
}

impl<T> Task<T> {
    /// The task's name.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Whether the task has ended.
    pub fn is_finished(&self) -> bool {
        self.handle.is_finished()
    }

    /// Aborts the task at its next suspension point.
    pub fn abort(&self) {
        self.handle.abort();
    }

    /// Waits for the task to end. Dropping this future aborts the task.
    pub async fn join(mut self) -> Result<T, Panicked>
    where
        T: 'static,
    {
        let name = self.name;
        (&mut self.handle).await.unwrap_or_else(|error| Err(join_error(name, error))).map(downcast_output)
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

fn join_error(name: &'static str, error: tokio::task::JoinError) -> Panicked {
    match error.try_into_panic() {
        Ok(payload) => Panicked::new(name, &*payload),
        Err(error) => Panicked { name, message: error.to_string() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn joins_with_value_or_panic() {
        assert_eq!(spawn("ok", async { 7 }).join().await, Ok(7));
        let panicked = spawn("bad", async { panic!("boom {}", 1) }).join().await;
        assert_eq!(panicked, Err::<(), _>(Panicked { name: "bad", message: "boom 1".into() }));
        let panicked = spawn_blocking("bad", || panic!("thud")).await;
        assert_eq!(panicked, Err::<(), _>(Panicked { name: "bad", message: "thud".into() }));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_one_blocks_in_place() {
        let (sender, receiver) = std::sync::mpsc::channel();
        let blocked = spawn("blocked", async move {
            let _other = spawn("other", async move { sender.send(7) });
            block_in_place(|| receiver.recv_timeout(std::time::Duration::from_secs(10)))
        });
        assert_eq!(blocked.join().await, Ok(Ok(7)));
    }

    #[tokio::test]
    async fn dropping_the_handle_aborts() {
        let (alive, mut gone) = tokio::sync::mpsc::channel::<()>(1);
        let task = spawn("held", async move {
            let _alive = alive;
            std::future::pending::<()>().await;
        });
        drop(task);
        assert_eq!(gone.recv().await, None);
    }
}
