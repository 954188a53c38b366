//! Waits for guests to end: one task per guest, on a pidfd of its monitor (the engine's process that supervises the
//! guest).
//!
//! The monitor exits after its guest has ended and been cleaned up. It also exits when the guest reboots, after which a
//! new monitor starts. If the monitor was killed, the guest's init may survive, so the task waits for the init too.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::Event;
use basalt_model::InstanceId;
use basalt_runtime::{OnPanic, Supervisor};
use tokio::sync::mpsc;

use crate::host::process::Process;

/// A guest to watch.
#[derive(Debug, Clone, Copy)]
pub struct WatchTarget {
    pub id: InstanceId,
    /// The guest's monitor, or its init process if it has no monitor.
    pub process: Process,
    pub init: Option<Process>,
}

#[derive(Debug)]
pub struct Watcher {
    supervisor: Supervisor,
    events: mpsc::Sender<Event>,
    /// Processes that are already watched.
    watched_processes: Arc<Mutex<BTreeMap<InstanceId, Process>>>,
}

impl Watcher {
    pub fn new(supervisor: Supervisor, events: mpsc::Sender<Event>) -> Self {
        Watcher { supervisor, events, watched_processes: Arc::default() }
    }

    /// Sends an event when the guest has ended. Watching the same process again does nothing.
    pub fn watch(&self, target: WatchTarget) {
        let WatchTarget { id, process, init } = target;
        if self.watched_processes.lock().insert(id, process) == Some(process) {
            return;
        }
        let events = self.events.clone();
        let watched_processes = Arc::clone(&self.watched_processes);
        let shutdown = self.supervisor.shutdown().token();
        self.supervisor.spawn("guest watch", OnPanic::Log, async move {
            let wait_for_exits = async {
                process.wait_for_exit().await?;
                match init {
                    Some(init) => init.wait_for_exit().await,
                    None => Ok(()),
                }
            };
            // Both arms are cancel-safe.
            let result: std::io::Result<()> = tokio::select! {
                () = shutdown.cancelled() => return,
                result = wait_for_exits => result,
            };
            if let Err(error) = result {
                tracing::error!(instance = %id, %error, "cannot wait for the guest to exit");
            }
            forget(&watched_processes, id, process);
            // Sending fails only if the receiver is gone, and then nobody needs the event.
            let _ = events.send(Event { id }).await;
        });
    }
}

/// Stops tracking the process, unless another one has taken its place.
fn forget(watched_processes: &Mutex<BTreeMap<InstanceId, Process>>, id: InstanceId, process: Process) {
    let mut watched_processes = watched_processes.lock();
    if watched_processes.get(&id) == Some(&process) {
        watched_processes.remove(&id);
    }
}
