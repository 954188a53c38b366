//! Host resources of a microVM: its runtime directory, cgroup, monitor and sockets.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use basalt_driver::Error;
use basalt_driver::host::cgroup::{Group, Layout};
use basalt_driver::host::record::{Directory, Stamp};
use basalt_driver::host::step_error;
use basalt_model::InstanceId;
use basalt_runtime::{CommandRunner, fs, spawn_blocking};
use basalt_vm::agent::{Agent, Keys, Transport};
use basalt_vmm::protocol::{VSOCK_DIRECTORY, VSOCK_SOCKET};
use serde::{Deserialize, Serialize};

use crate::hardware::Hardware;
use crate::monitor::Monitor;
use crate::saved::SharedMemoryFiles;

const RECORD_FILE: &str = "machine.json";

/// Facts about a started VM that must survive a restart of `basaltd`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct VmRecord {
    pub(super) hardware: Hardware,
    /// The VM's state directory, on its volume.
    #[serde(rename = "state")]
    pub(super) state_directory: PathBuf,
    /// If true, the driver does not ask the guest agent for metrics.
    #[serde(rename = "ignores_agent")]
    pub(super) skips_agent_metrics: bool,
    /// Whether the VM resumes from a migration or from saved memory, but has not run here yet. Its interfaces may be
    /// down.
    #[serde(rename = "arrives")]
    pub(super) awaits_first_resume: bool,
}

/// The paths and services of the host that the driver shares with its tasks.
#[derive(Debug)]
pub(super) struct Host {
    /// The subdirectory `micro` of the state directory of `basaltd`. It holds the runtime directory of each microVM.
    pub(super) engine_directory: PathBuf,
    pub(super) cgroup_prefix: String,
    pub(super) runner: Arc<dyn CommandRunner>,
    pub(super) cgroup_layout: Layout,
    /// Saved memory that copies of one VM map together, so that the host holds it only once.
    pub(super) shared_memory: Arc<SharedMemoryFiles>,
}

/// Runs disk I/O on a blocking thread.
pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking("files of a microVM", work).await.unwrap_or_else(|panic| Err(io::Error::other(panic)))
}

impl Host {
    pub(super) fn directory(&self, id: InstanceId) -> Directory {
        Directory::for_instance(&self.engine_directory, id)
    }

    pub(super) fn cgroup(&self, id: InstanceId) -> Group<'_> {
        Group::new(&self.cgroup_layout, &self.cgroup_prefix, &id.to_string())
    }

    pub(super) fn monitor(&self, id: InstanceId) -> Monitor {
        Monitor { id, directory: self.directory(id) }
    }

    pub(super) fn read_stamp(&self, id: InstanceId) -> Result<Option<Stamp>, Error> {
        self.directory(id).read_stamp().map_err(step_error(id, "read the record"))
    }

    pub(super) fn read_record(&self, id: InstanceId) -> Result<VmRecord, Error> {
        let result =
            fs::read(self.directory(id).file(RECORD_FILE)).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        result.map_err(step_error(id, "read the VM's record"))
    }

    pub(super) fn write_record(&self, id: InstanceId, record: &VmRecord) -> Result<(), Error> {
        let text = serde_json::to_string(record).map_err(io::Error::from);
        text.and_then(|text| self.directory(id).write_if_changed(RECORD_FILE, &text))
            .map_err(step_error(id, "write the VM's record"))
    }

    /// Returns the path of the unix socket `name`, one of those that carry the guest's vsock(7) connections.
    pub(super) fn vsock_path(&self, id: InstanceId, name: &str) -> PathBuf {
        self.directory(id).file(VSOCK_DIRECTORY).join(name)
    }

    /// Returns a client for the VM's guest agent, without checking that the guest agent is running.
    pub(super) fn guest_agent(&self, id: InstanceId) -> Result<Agent, Error> {
        let keys = Keys::load_for_driver(id, &self.read_record(id)?.state_directory)?;
        Agent::new(id, Transport::VmmSocket(self.vsock_path(id, VSOCK_SOCKET)), &keys)
            .map_err(|error| error.into_driver_error(id))
    }

    /// Removes the control groups of a guest, and kills the processes that remain in them. The guest's TAP interfaces
    /// need no cleanup, because they disappear when its monitor exits.
    pub(super) async fn remove_cgroups(&self, id: InstanceId) -> Result<(), Error> {
        let cgroup = self.cgroup(id);
        if cgroup.exists() { cgroup.remove().await.map_err(step_error(id, "remove the cgroups")) } else { Ok(()) }
    }
}
