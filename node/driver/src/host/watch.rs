//! Waits for guests to end: one task per guest, on a pidfd of its monitor.
//!
//! The monitor exits after its guest and its cleanup. That includes a reboot, after which a new monitor starts. If the
//! monitor was killed, the guest's init may survive, so the task waits for it too.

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
    /// The monitor, or the init if there is none.
    pub process: Process,
    pub init: Option<Process>,
}

#[derive(Debug)]
pub struct Watcher {
    supervisor: Supervisor,
    events: mpsc::Sender<Event>,
    /// Processes that are already watched.
    watched: Arc<Mutex<BTreeMap<InstanceId, Process>>>,
}

impl Watcher {
    pub fn new(supervisor: Supervisor, events: mpsc::Sender<Event>) -> Self {
        Watcher { supervisor, events, watched: Arc::default() }
    }

    /// Sends an event when the guest has ended. Watching the same process again does nothing.
    pub fn watch(&self, target: WatchTarget) {
        let WatchTarget { id, process, init } = target;
        if self.watched.lock().insert(id, process) == Some(process) {
            return;
        }
        let events = self.events.clone();
        let watched = Arc::clone(&self.watched);
        let shutdown = self.supervisor.shutdown().token();
        self.supervisor.spawn("guest watch", OnPanic::Log, async move {
            let ended = async {
                process.wait_for_exit().await?;
                match init {
                    Some(init) => init.wait_for_exit().await,
                    None => Ok(()),
                }
            };
            // Both arms are cancel-safe.
            let ended: std::io::Result<()> = tokio::select! {
                () = shutdown.cancelled() => return,
                ended = ended => ended,
            };
            if let Err(error) = ended {
                tracing::error!(instance = %id, %error, "cannot wait for the guest to exit");
            }
            forget(&watched, id, process);
            // Without a receiver, no one needs the event.
            let _ = events.send(Event { id }).await;
        });
    }
}

/// Stops tracking the process, unless another one has taken its place.
fn forget(watched: &Mutex<BTreeMap<InstanceId, Process>>, id: InstanceId, process: Process) {
    let mut watched = watched.lock();
    if watched.get(&id) == Some(&process) {
        watched.remove(&id);
    }
}
