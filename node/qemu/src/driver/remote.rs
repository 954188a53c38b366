//! Root disks on network storage, which QEMU opens with its built-in storage client. The pool provides a description of
//! such a disk ([`RemoteDisk`]) in place of the disk itself.
//!
//! The pool records the identity of QEMU's client, so that it can fence the client later. To fence a client means here
//! to make sure that it can no longer write to the storage.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use basalt_driver::host::process::Process;
use basalt_driver::host::step_error;
use basalt_driver::{DiskClients, Error, RemoteDisk};
use basalt_model::InstanceId;

use super::QemuDriver;
use crate::hardware::{Devices, Drive};

/// How long QEMU may take to close its client before it is killed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the description of a VM's root disk, if the disk is on network storage.
pub(super) fn read_remote_root(id: InstanceId, devices: &Devices) -> Result<Option<RemoteDisk>, Error> {
    devices
        .root_drive()
        .map_or(Ok(None), Drive::read_remote)
        .map_err(step_error(id, "read the description of its root disk"))
}

impl QemuDriver {
    /// Sets the interface through which the pools record the clients of remote disks. Until it is set, no VM with a
    /// remote disk can start.
    pub fn set_disk_clients(&self, clients: Arc<dyn DiskClients>) {
        self.disk_clients.get_or_init(|| clients);
    }

    /// Runs `launch`, which starts QEMU with the guest paused. If the root disk is remote, the pool then records the
    /// storage client of that QEMU.
    pub(super) async fn with_client_recorded<T>(
        &self,
        id: InstanceId,
        devices: &Devices,
        launch: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        if read_remote_root(id, devices)?.is_none() {
            return launch.await;
        }
        let open_error = |error| step_error(id, "open its root disk")(io::Error::other(error));
        let clients = self.disk_clients.get().ok_or_else(|| open_error("this process has no pools".into()))?;
        // The pool fences the clients of earlier guests on this host, and returns the clients that still have the disk
        // open. After the launch, the client that is not in this list is QEMU's.
        let clients_before = clients.before_open(id.into()).await.map_err(open_error)?;
        let launch_output = launch.await?;
        clients.after_open(id.into(), &clients_before).await.map_err(open_error)?;
        Ok(launch_output)
    }

    /// Sends SIGTERM to a QEMU that is about to be killed, so that it closes its remote disk. A killed client would
    /// keep its lock on the disk, and the next writer would have to wait until that client is fenced.
    pub(super) async fn terminate_if_remote_root(&self, id: InstanceId, process: Process) {
        let devices = self.host.read_vm_record(id).ok().and_then(|record| record.devices);
        // `terminate` returns whether the process has exited within the time limit.
        if devices.is_some_and(|devices| matches!(read_remote_root(id, &devices), Ok(Some(_))))
            && !matches!(process.terminate(CLOSE_TIMEOUT).await, Ok(true))
        {
            tracing::warn!(instance = %id, "QEMU does not close its root disk; killing it");
        }
    }
}
