//! Runs commands, transfers files and reads network state in a VM through its guest agent. Also provides the serial
//! console and the logs.

use std::time::Duration;

use async_trait::async_trait;
use basalt_driver::host::record::Directory;
use basalt_driver::host::step_error;
use basalt_driver::{
    ByteStream, Error, ExecRequest, GuestAccess, GuestFiles, GuestIo, GuestProcess, Links, Quiesced, State,
};
use basalt_model::InstanceId;
use basalt_runtime::fs;
use basalt_vm::agent::{Agent, Keys, SCRIPT_TIMEOUT, Transport, run_script};
use basalt_vm::console;

use super::{Host, QemuDriver};
use crate::vsock;

/// Time limit for QEMU to report whether its guest is paused. It is short, because a listing of instances waits for the
/// answer.
const STATE_TIMEOUT: Duration = Duration::from_secs(5);

impl Host {
    /// Returns a client for a VM's guest agent, without checking that the guest agent runs.
    ///
    /// Fails with [`Error::NoAgent`] while the task that makes the first contact with the guest agent (module
    /// `contact`) is still waiting for it.
    pub(super) fn guest_agent(&self, id: InstanceId) -> Result<Agent, Error> {
        if self.pending_contacts.contains(id) {
            return Err(Error::NoAgent { id });
        }
        let record = self.read_vm_record(id)?;
        let directory = self.directory(id);
        // The VM's vsock is provided either by the helper program `vhost-device-vsock` or by the host's kernel.
        let transport = if vsock::uses_helper(directory.path()) {
            Transport::HelperSocket(vsock::guest_socket(directory.path()))
        } else {
            Transport::Kernel(record.vsock_id)
        };
        let keys = Keys::load_for_driver(id, &record.state_directory)?;
        Agent::new(id, transport, &keys).map_err(|error| error.into_driver_error(id))
    }

    /// Runs a script in the guest. Returns its exit code, or `None` if no agent answers.
    pub(super) async fn run_in_guest(&self, id: InstanceId, script: &str, arguments: &[&str]) -> Option<i32> {
        run_script(&self.guest_agent(id).ok()?, script, arguments, SCRIPT_TIMEOUT).await.ok()
    }
}

impl QemuDriver {
    /// Returns the guest's runtime directory, or [`Error::NotFound`] if the guest does not exist on this host.
    fn require_directory(&self, id: InstanceId) -> Result<Directory, Error> {
        self.read_stamp(id)?.ok_or(Error::NotFound { id })?;
        Ok(self.directory(id))
    }

    /// Returns a client for the guest agent. Fails unless the guest runs and is not paused.
    pub(super) async fn require_guest_agent(&self, id: InstanceId) -> Result<Agent, Error> {
        let vm = self.require_running(id).await?;
        let (state, _problem) = self.query_state(id, vm).await;
        if state == State::Frozen {
            return Err(Error::Frozen { id });
        }
        self.host.guest_agent(id)
    }

    /// Like [`Self::require_guest_agent`], but first waits for the agent of a guest that has just resumed. Used for
    /// requests of users.
    pub(super) async fn wait_for_guest_agent(&self, id: InstanceId) -> Result<Agent, Error> {
        let ping_agent = || async move {
            // The guard delays any pause of the VM until this call to the guest agent has ended.
            let _pause_guard = self.host.agent_calls.block_pauses(id).await;
            self.require_guest_agent(id)
                .await?
                .server_info()
                .await
                .map(drop)
                .map_err(|error| error.into_driver_error(id))
        };
        self.resumed_guests.wait_for_agent(id, ping_agent).await;
        self.require_guest_agent(id).await
    }

    /// Returns the network interfaces and metrics that the guest agent reports. If the guest agent does not respond,
    /// returns the interfaces that the host sees, with a `process_count` of 0, which means unknown.
    pub(super) async fn reported_links(&self, id: InstanceId) -> Result<Links, Error> {
        self.require_running(id).await?;
        let links_from_host = || Links::Reported { links: self.host_links(id), process_count: 0, guest_metrics: None };
        if self.host.read_vm_record(id)?.skips_agent_metrics {
            return Ok(links_from_host());
        }
        let agent_lookup = async {
            let pause_guard = self.host.agent_calls.block_pauses(id).await;
            self.require_guest_agent(id).await.map(|agent| (agent, pause_guard))
        };
        match tokio::time::timeout(STATE_TIMEOUT, agent_lookup).await {
            Ok(Ok((agent, _pause_guard))) => Ok(agent.query_links_and_metrics().await?.unwrap_or_else(links_from_host)),
            Ok(Err(Error::NoAgent { .. })) | Err(_) => Ok(links_from_host()),
            Ok(Err(error)) => Err(error),
        }
    }
}

#[async_trait]
impl GuestFiles for QemuDriver {
    async fn sftp(&self, id: InstanceId) -> Result<Box<dyn ByteStream>, Error> {
        self.wait_for_guest_agent(id).await?.open_sftp().await.map_err(|error| error.into_driver_error(id))
    }

    async fn quiesce(&self, id: InstanceId) -> Option<Box<dyn Quiesced>> {
        self.require_guest_agent(id).await.ok()?.quiesce().await
    }

    /// Makes the guest sync the file `replacement` and copy the extended attributes of the file `existing` to it.
    /// Returns whether renaming `replacement` over `existing` would then change only the file's content.
    async fn prepare_replacement(&self, id: InstanceId, existing: &str, replacement: &str) -> bool {
        let Ok(agent) = self.require_guest_agent(id).await else { return false };
        agent.prepare_replacement(existing, replacement).await
    }
}

#[async_trait]
impl GuestAccess for QemuDriver {
    async fn exec(&self, id: InstanceId, request: ExecRequest) -> Result<(GuestIo, Box<dyn GuestProcess>), Error> {
        self.wait_for_guest_agent(id).await?.exec(request).await.map_err(|error| error.into_driver_error(id))
    }

    async fn console(&self, id: InstanceId) -> Result<(GuestIo, Box<dyn GuestProcess>), Error> {
        console::attach(id, &self.directory(id), self.require_running(id).await?).await
    }

    async fn console_log(&self, id: InstanceId) -> Result<Vec<u8>, Error> {
        console::log(&self.require_directory(id)?).map_err(step_error(id, "read the console log"))
    }

    async fn clear_console_log(&self, id: InstanceId) -> Result<(), Error> {
        console::clear(&self.require_directory(id)?).map_err(step_error(id, "clear the console log"))
    }

    async fn engine_log(&self, id: InstanceId) -> Result<Vec<u8>, Error> {
        match fs::read(self.require_directory(id)?.file("qemu.log")) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
            other => other.map_err(step_error(id, "read the QEMU log")),
        }
    }
}
