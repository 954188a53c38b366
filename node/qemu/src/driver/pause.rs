//! Pausing VMs.
//!
//! Some VMs get their vsock device from a helper program, vhost-device-vsock. The helper stops serving its guest if a
//! connection is opened, written to or closed during a pause. This driver calls the guest agent of each VM over vsock
//! every few seconds, so a pause waits for those calls to end. A user's connection can still have traffic during a
//! pause. The task that monitors the guest agent (module `contact`) then finds the vsock device dead, and replaces it.

use std::time::Duration;

use basalt_driver::{Error, Migratable};
use basalt_model::InstanceId;
use basalt_runtime::KeyedLocks;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};

use super::{QemuDriver, qmp_error};
use crate::probe::Version;
use crate::qmp::{BlockdevSetActive, Stop};
use crate::vsock;

/// How long a pause waits for calls to the guest agent. It exceeds the time limit of such a call.
const AGENT_CALLS_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the vsock helper and the guest to close the last connection. The delay is fixed, because the driver cannot
/// observe when they have finished.
const CONNECTION_CLOSE_DELAY: Duration = Duration::from_millis(100);

/// Tracks the running periodic calls to guest agents.
#[derive(Debug, Default)]
pub(super) struct AgentCalls(KeyedLocks<InstanceId, RwLock<()>>);

impl AgentCalls {
    /// Delays pauses of a guest until the returned guard is dropped. The guest may be paused already.
    pub(super) async fn block_pauses(&self, id: InstanceId) -> OwnedRwLockReadGuard<()> {
        self.0.lock_for(id).read_owned().await
    }
}

impl QemuDriver {
    pub(super) async fn pause_guest(&self, id: InstanceId) -> Result<(), Error> {
        self.require_running(id).await?;
        if self.is_paused_by_migration(id, "pause").await? {
            // Abort the migration, and leave the VM paused.
            return self.abort_migration_paused(id).await;
        }
        // A VM that was migrated while paused needs active disks for snapshots. Since version 10.0, QEMU by itself
        // activates them only when the VM resumes. `awaits_first_resume` means that the VM has not run here since it
        // was migrated, or loaded from saved memory.
        if self.host.read_vm_record(id).is_ok_and(|record| record.awaits_first_resume)
            && self.version().await.is_ok_and(|Version(major, ..)| major >= 10)
        {
            let activate_disks = async { self.connect_qmp(id).await?.run(&BlockdevSetActive { active: true }).await };
            activate_disks.await.map_err(qmp_error(id, "take over its disks"))?;
        }
        let _agent_calls_lock = if vsock::uses_helper(self.directory(id).path()) {
            let lock_result =
                tokio::time::timeout(AGENT_CALLS_TIMEOUT, self.host.agent_calls.0.lock_for(id).write_owned()).await;
            tokio::time::sleep(CONNECTION_CLOSE_DELAY).await;
            lock_result.ok()
        } else {
            None
        };
        let stop_command = async { self.connect_qmp(id).await?.run(&Stop {}).await };
        stop_command.await.map(drop).map_err(qmp_error(id, "pause"))
    }
}
