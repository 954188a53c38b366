//! Access to a microVM through its guest agent and its serial port.

use std::io;

use async_trait::async_trait;
use basalt_driver::host::record::Directory;
use basalt_driver::host::{list_instance_ids, step_error};
use basalt_driver::{
    ByteStream, Call, Error, ExecRequest, GuestAccess, GuestCalls, GuestFiles, GuestIo, GuestProcess, Links, Quiesced,
    State,
};
use basalt_model::InstanceId;
use basalt_runtime::fs;
use basalt_vm::agent::{self, Agent, HOST_PORT, Keys};
use basalt_vm::console;
use basalt_vm::process::engine_uid;
use basalt_vmm::protocol::{VSOCK_DIRECTORY, VSOCK_SOCKET};
use serde_json::Value;
use tokio::net::UnixStream;
use tokio::sync::mpsc;

use super::MicroDriver;
use crate::monitor::LOG_FILE;

impl MicroDriver {
    fn require_directory(&self, id: InstanceId) -> Result<Directory, Error> {
        self.host.read_stamp(id)?.map(|_| self.host.directory(id)).ok_or(Error::NotFound { id })
    }

    /// Returns a client for a running guest's agent; `None` while the guest is paused.
    async fn guest_agent_unless_paused(&self, id: InstanceId) -> Result<Option<Agent>, Error> {
        let (state, _) = self.query_state(id, self.require_running(id).await?).await;
        (state != State::Frozen).then(|| self.host.guest_agent(id)).transpose()
    }

    async fn require_guest_agent(&self, id: InstanceId) -> Result<Agent, Error> {
        self.guest_agent_unless_paused(id).await?.ok_or(Error::Frozen { id })
    }

    /// Returns the guest's network interfaces: as its agent reports them or, without an answer, as the host sees them.
    pub(super) async fn reported_links(&self, id: InstanceId) -> Result<Links, Error> {
        let agent = self.guest_agent_unless_paused(id).await?;
        let record = self.host.read_record(id)?;
        if let Some(agent) = agent
            && !record.skips_agent_metrics
            && let Some(reported_links) = agent.query_links_and_metrics().await?
        {
            return Ok(reported_links);
        }
        let links =
            record.hardware.network_cards.iter().map(|card| card.tap.guest_link(&card.name, card.mac)).collect();
        Ok(Links::Reported { links, process_count: 0, guest_metrics: None })
    }

    /// Listens on the socket to which the monitor forwards the guest's calls, which are its connections to the guest
    /// API on the host (`/dev/lxd/sock` in the guest).
    pub(super) fn open_guest_api_socket(&self, id: InstanceId) -> Result<(), Error> {
        let path = self.host.vsock_path(id, &format!("{VSOCK_SOCKET}_{HOST_PORT}"));
        // Only the user that runs this VM's monitor may connect, so that user's id is the socket's uid and gid.
        self.guest_api_sockets
            .open(id, self.host.directory(id).path(), &path, [engine_uid(id); 2])
            .map_err(step_error(id, "create the socket of the guest API"))
    }
}

#[async_trait]
impl GuestAccess for MicroDriver {
    async fn exec(&self, id: InstanceId, request: ExecRequest) -> Result<(GuestIo, Box<dyn GuestProcess>), Error> {
        self.require_guest_agent(id).await?.exec(request).await.map_err(|error| error.into_driver_error(id))
    }

    async fn console(&self, id: InstanceId) -> Result<(GuestIo, Box<dyn GuestProcess>), Error> {
        console::attach(id, &self.host.directory(id), self.require_running(id).await?).await
    }

    async fn console_log(&self, id: InstanceId) -> Result<Vec<u8>, Error> {
        console::log(&self.require_directory(id)?).map_err(step_error(id, "read the console log"))
    }

    async fn clear_console_log(&self, id: InstanceId) -> Result<(), Error> {
        console::clear(&self.require_directory(id)?).map_err(step_error(id, "clear the console log"))
    }

    async fn engine_log(&self, id: InstanceId) -> Result<Vec<u8>, Error> {
        match fs::read(self.require_directory(id)?.file(LOG_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            result => result.map_err(step_error(id, "read the monitor log")),
        }
    }
}

#[async_trait]
impl GuestFiles for MicroDriver {
    async fn sftp(&self, id: InstanceId) -> Result<Box<dyn ByteStream>, Error> {
        self.require_guest_agent(id).await?.open_sftp().await.map_err(|error| error.into_driver_error(id))
    }

    async fn quiesce(&self, id: InstanceId) -> Option<Box<dyn Quiesced>> {
        self.require_guest_agent(id).await.ok()?.quiesce().await
    }

    async fn prepare_replacement(&self, id: InstanceId, existing: &str, replacement: &str) -> bool {
        let Ok(agent) = self.require_guest_agent(id).await else { return false };
        agent.prepare_replacement(existing, replacement).await
    }
}

#[async_trait]
impl GuestCalls for MicroDriver {
    fn take_calls(&self) -> Option<mpsc::Receiver<Call>> {
        let calls = self.guest_api_sockets.take_calls()?;
        let ids = list_instance_ids(&self.host.engine_directory).unwrap_or_default();
        for id in ids.into_iter().filter(|id| fs::exists(self.host.directory(*id).file(VSOCK_DIRECTORY))) {
            if let Err(error) = self.open_guest_api_socket(id) {
                tracing::error!(%error, "a guest cannot use its API until it starts again");
            }
        }
        Some(calls)
    }

    async fn handshake(&self, id: InstanceId, stream: UnixStream) -> io::Result<Box<dyn ByteStream>> {
        let keys = self
            .host
            .read_record(id)
            .and_then(|record| Keys::load_for_driver(id, &record.state_directory))
            .map_err(io::Error::other)?;
        Ok(Box::new(agent::accept(stream, &keys).await?))
    }

    async fn notify(&self, id: InstanceId, event: Value) -> Result<(), Error> {
        self.require_guest_agent(id).await?.notify(&event).await.map_err(|error| error.into_driver_error(id))
    }
}
