//! Watches the core (the running consensus engine): publishes its status, and restarts it if it has stopped
//! because the disk was full.

use std::sync::Arc;
use std::time::Duration;

use basalt_model::ProposeError;
use tracing::{error, info, warn};

use super::{RaftCluster, State};
use crate::NodeIdentity;
use crate::core::Core;

impl RaftCluster {
    /// Publishes the core's status, and handles its failure.
    pub(super) async fn monitor(self: Arc<Self>) {
        let stop_token = self.supervisor.shutdown().token();
        let mut core_receiver = self.running_core.subscribe();
        loop {
            let core = core_receiver.borrow_and_update().clone();
            if let Some(core) = core
                // Runs the core's background tasks. Returns why the engine has stopped, or `None` after a requested
                // stop.
                && let Some(reason) = core.run_background_tasks().await
            {
                self.handle_core_failure(&core, reason).await;
                if core.log.is_out_of_space() {
                    self.restart_when_disk_has_space().await;
                    continue;
                }
            }
            // Both arms are cancel-safe. `changed` cannot fail, because `self` owns the sender of the channel.
            tokio::select! {
                () = stop_token.cancelled() => return,
                _ = core_receiver.changed() => {}
            }
        }
    }

    /// Handles a core whose engine has stopped by itself.
    async fn handle_core_failure(&self, core: &Arc<Core>, reason: String) {
        let _lock = self.state_change_lock.lock().await;
        let is_current_core =
            matches!(&*self.state.lock(), State::Running(running_core) if Arc::ptr_eq(running_core, core));
        if is_current_core {
            error!(why = reason, "this member no longer participates in the Raft group");
            let refusal = match core.log.write_failure() {
                Some(reason) => ProposeError::Storage(reason),
                None => ProposeError::NoLeader(reason),
            };
            self.stop(State::Stopped(Arc::clone(&core.identity), refusal)).await;
        }
    }

    /// Restarts the core once the disk has space for the log again. This is the only failure that leads to a restart:
    /// after any other error, the data on the disk cannot be trusted.
    async fn restart_when_disk_has_space(self: &Arc<Self>) {
        let stop_token = self.supervisor.shutdown().token();
        loop {
            // Both arms are cancel-safe.
            tokio::select! {
                () = stop_token.cancelled() => return,
                () = tokio::time::sleep(Duration::from_secs(1)) => {}
            }
            let _lock = self.state_change_lock.lock().await;
            let identity = match &*self.state.lock() {
                State::Stopped(identity, _) => NodeIdentity::clone(identity),
                // `Fresh`: this host is not a member.
                State::Fresh | State::Running(_) => return,
            };
            match self.start(identity).await {
                Ok(core) if core.log.check_space().is_ok() => {
                    info!("this member has rejoined the Raft group");
                    return;
                }
                Ok(core) => {
                    let refusal = ProposeError::Storage("no space for the next log segment".into());
                    self.stop(State::Stopped(Arc::clone(&core.identity), refusal)).await;
                }
                Err(error) => warn!(%error, "this member cannot rejoin the Raft group yet"),
            }
        }
    }
}
