//! Root disks on network storage, which QEMU opens with its built-in client: see [`RemoteDisk`]. The pool records that
//! client, so that it can be fenced.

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

/// Returns the description of a VM's root disk, if that is remote.
pub(super) fn read_remote_root(id: InstanceId, devices: &Devices) -> Result<Option<RemoteDisk>, Error> {
    devices
        .root_drive()
        .map_or(Ok(None), Drive::read_remote)
        .map_err(step_error(id, "read the description of its root disk"))
}

impl QemuDriver {
    /// Sets the pools that record the clients of remote disks. Without them, no VM with such a disk starts.
    pub fn set_disk_clients(&self, clients: Arc<dyn DiskClients>) {
        self.disk_clients.get_or_init(|| clients);
    }

    /// Runs `launch`, which leaves QEMU paused, and has the pool record its client.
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
        // The pool fences the clients of earlier guests, and returns those that have the disk open before the launch.
        let clients_before = clients.before_open(id.into()).await.map_err(open_error)?;
        let launch_output = launch.await?;
        clients.after_open(id.into(), &clients_before).await.map_err(open_error)?;
        Ok(launch_output)
    }

    /// Lets a QEMU that is about to be killed close its remote disk. A killed client keeps its lock, and the next writer
    /// waits until it is fenced.
    pub(super) async fn terminate_if_remote_root(&self, id: InstanceId, process: Process) {
        let devices = self.host.read_vm_record(id).ok().and_then(|record| record.devices);
        if devices.is_some_and(|devices| matches!(read_remote_root(id, &devices), Ok(Some(_))))
            && !matches!(process.terminate(CLOSE_TIMEOUT).await, Ok(true))
        {
            tracing::warn!(instance = %id, "QEMU does not close its root disk; killing it");
        }
    }
}
