//! The dedicated thread for the tasks of the Raft implementation (the "consensus engine").
//!
//! Committing a log entry involves about six tasks. On one thread they wake each other without a system call. Also, a
//! member whose other threads are busy still sends and answers heartbeats in time.

use std::io;

use basalt_runtime::Task;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tracing::debug;

/// The nice value of the thread. It has priority over the agent's other threads and its host commands, because the
/// other members replace a leader that gets no CPU time.
const NICE: i32 = -10;

/// A Tokio runtime on a thread of its own. Dropping this value ends the thread and its tasks.
#[derive(Debug)]
pub(crate) struct EngineThread {
    handle: Handle,
    _stop_on_drop: oneshot::Sender<()>,
}

impl EngineThread {
    pub(crate) async fn start() -> io::Result<Self> {
        let (stop_sender, stop_receiver) = oneshot::channel::<()>();
        let (handle_sender, handle) = oneshot::channel();
        std::thread::Builder::new().name("raft-engine".into()).spawn(move || {
            // On Linux this is the priority of the calling thread, not of the process (setpriority(2)).
            if let Err(error) = rustix::process::setpriority_process(None, NICE) {
                debug!(%error, "the consensus engine runs at normal priority");
            }
            match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    drop(handle_sender.send(Ok(runtime.handle().clone())));
                    // Nothing is ever sent: `block_on` returns when `stop_sender` is dropped.
                    let _ = runtime.block_on(stop_receiver);
                }
                Err(error) => drop(handle_sender.send(Err(error))),
            }
        })?;
        Ok(EngineThread { handle: handle.await.map_err(io::Error::other)??, _stop_on_drop: stop_sender })
    }

    /// Starts a task on this thread. The tasks and sockets that it creates belong to this thread too.
    pub(crate) fn spawn<F>(&self, name: &'static str, future: F) -> Task<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let _runtime_guard = self.handle.enter();
        basalt_runtime::spawn(name, future)
    }
}
