//! The client of the guest agent in a VM. The guest agent is that of Incus or LXD, from the host's package, and is
//! reached over vsock(7). In this file, "agent" always means the guest agent. The VM starts it from the share, a
//! directory that the host prepares and the VM mounts as `config`. The right column of the diagram names the modules.
//!
//! ```text
//!   before the VM starts: the TLS keys and the share are written                                 keys, share
//!   host --> agent: HTTP over TLS with pinned certificates, one connection for each call         client
//!       state:  reads processes, memory and addresses                                            state, report
//!       exec:   copies between the host's pipes or socket and the websockets of a process        exec, pump
//!       script: runs Basalt's shell scripts, which set the clock and freeze file systems         script, quiesce
//!       files:  opens an SFTP stream
//!   agent --> host: forwards requests to `/dev/lxd/sock`, over TLS with the same certificates    calls
//!   probe_port: checks whether the agent listens on its vsock port                               port
//! ```
//!
//! **Invariants.** Guests are not trusted: the size of an answer is bounded, and every call except the wait for a
//! process has a deadline. No state is kept between calls, so the agent may stop, restart and be replaced.
//!
//! **Failure.** [`Error::Absent`] says that no agent answers: the guest has none, or it has not started yet.

mod calls;
// A CD image of the share, for guests that cannot mount the share.
pub mod cd;
mod client;
mod error;
mod exec;
mod keys;
mod port;
mod pump;
mod quiesce;
// Prepares an uploaded file to replace an existing file in the guest.
mod replacement;
mod report;
mod script;
mod share;
mod state;

use std::time::Duration;

use basalt_driver::{ByteStream, ExecRequest, GuestIo, GuestProcess};
use basalt_model::InstanceId;

use self::client::Client;

pub use calls::{GuestApiSettings, HOST_PORT, accept};
pub use client::Transport;
pub use error::Error;
pub use keys::{Identity, Keys};
pub use port::{PortState, probe_port};
pub use script::{SCRIPT_TIMEOUT, run_script, set_clock};
pub use share::{
    METADATA, Mount, NamedInterface, Share, ShareError, Templates, find_agent_program, mark_templates_written,
    read_guest_api_access, write_access, write_mounts,
};
pub use state::{Address, Counters, Cpu, CpuSeconds, Disk, FileSystem, Interface, Memory, Metrics, Server, State};

/// Time limit for an ordinary call. It is generous, because a guest may be short of CPU time.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Client of the agent in one guest.
#[derive(Debug, Clone)]
pub struct Agent {
    id: InstanceId,
    client: Client,
}

impl Agent {
    /// Creates a client without connecting. Fails if the TLS keys are invalid; keys from [`Keys::load_or_make`] are
    /// always valid.
    pub fn new(id: InstanceId, transport: Transport, keys: &Keys) -> Result<Self, Error> {
        Ok(Self { id, client: Client::new(transport, keys)? })
    }

    /// Name and version of the agent. The cheapest way to check that it is running.
    ///
    /// Returns [`Error::Absent`] until the agent runs.
    pub async fn server_info(&self) -> Result<Server, Error> {
        self.client.get("/1.0", CALL_TIMEOUT).await
    }

    /// Processes, memory and network of the guest.
    pub async fn state(&self) -> Result<State, Error> {
        self.client.get("/1.0/state", CALL_TIMEOUT).await
    }

    /// CPU time, memory and disks of the guest.
    pub async fn metrics(&self) -> Result<Metrics, Error> {
        self.client.get("/1.0/metrics", CALL_TIMEOUT).await
    }

    /// Runs a program in the guest. Dropping the returned `GuestProcess` kills the program.
    ///
    /// Fails if the agent is absent or refuses. A missing program is not an error: the exit code is then 127.
    pub async fn exec(&self, request: ExecRequest) -> Result<(GuestIo, Box<dyn GuestProcess>), Error> {
        exec::start(self.id, &self.client, request).await
    }

    /// Opens a stream on which the agent serves the guest's files over SFTP version 3, as the guest's root user.
    pub async fn open_sftp(&self) -> Result<Box<dyn ByteStream>, Error> {
        Ok(Box::new(self.client.upgrade("/1.0/sftp", "sftp", CALL_TIMEOUT).await?))
    }
}
