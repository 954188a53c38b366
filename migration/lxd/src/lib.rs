//! Copies instances and volumes to and from other servers (Basalt, LXD and Incus) with LXD's migration protocol. The
//! messages are in [`crate::protocol`].
//!
//! Both sides first exchange headers, which negotiate the format, and the index, which describes the instance or volume
//! (the payload). `send` then sends the data with rsync or as raw disks, or in Basalt's own transfer protocol if the
//! other server is Basalt too. `receive` passes the incoming data through `IncomingVolumes` to the agent, which builds
//! the volume from each snapshot in turn, and finally from the current content.
//!
//! **Invariants.** Users may name only servers whose addresses are also allowed for image servers. The other server
//! is not trusted, and neither is rsync, which that server controls: see [`confined`]. Another cluster gets only the
//! volume that it was offered.
//!
//! **Failure.** The side that fails reports the reason to the other. No part of a volume is visible until all of it has
//! been received.

// Runs rsync in a mount namespace that exposes only one volume.
mod confined;
// Serves a single volume to another Basalt cluster that copies it.
mod export;
mod index;
// Connects the two websockets to the other server.
mod link;
// Detects file properties that the protocol does not transfer.
mod omission;
pub mod protocol;
mod receive;
mod send;

use std::sync::Arc;

use async_trait::async_trait;
use basalt_port::PortError;
use basalt_port::migration::{
    IncomingCopy, Migrations, OmissionSink, Payload, PayloadKind, RemoteOperation, Transport,
};
use basalt_port::remote::ProgressCallback;
use basalt_remote::NodeRemotes;
use basalt_remote::meter::Meter;
use basalt_runtime::{ExecError, error_chain};
use basalt_transfer::external::IncomingVolumes;
use basalt_transfer::volume::VolumeSender;
use parking_lot::Mutex;

use crate::protocol::header::Form;

pub use confined::{COMMAND, Rsync, run};

/// Implements the API's `Migrations` port on this member: copies instances and volumes between its pools and other
/// servers.
#[derive(Debug)]
pub struct NodeMigrations {
    /// Opens outbound connections, and checks that their addresses are allowed.
    pub remotes: Arc<NodeRemotes>,
    pub sender: Arc<VolumeSender>,
    pub incoming_volumes: Arc<IncomingVolumes>,
    pub rsync: Rsync,
}

#[async_trait]
impl Migrations for NodeMigrations {
    fn check_address(&self, peer: &RemoteOperation) -> Result<(), PortError> {
        let secret = "";
        self.remotes.check_address(&link::url(peer, secret)?)
    }

    async fn send(
        &self,
        transport: Transport,
        payload: Payload,
        on_progress: ProgressCallback<'_>,
        record_omission: OmissionSink<'_>,
    ) -> Result<(), PortError> {
        let sockets = self.connect(transport).await?;
        send::send(self, sockets, &payload, on_progress, record_omission).await
    }

    async fn open(&self, transport: Transport, payload_kind: PayloadKind) -> Result<Box<dyn IncomingCopy>, PortError> {
        let sockets = self.connect(transport).await?;
        receive::open(self, sockets, payload_kind).await
    }
}

fn transfer_form(payload_kind: PayloadKind) -> Form {
    match payload_kind {
        PayloadKind::Container | PayloadKind::Files => Form::Files,
        PayloadKind::Vm | PayloadKind::Disk => Form::Disk,
    }
}

/// Adds transferred bytes to the progress meter.
fn add_to_meter(meter: &Mutex<Meter<'_>>, bytes: u64) {
    let mut meter = meter.lock();
    meter.add(usize::try_from(bytes).unwrap_or(usize::MAX));
}

/// Builds an error message from the stderr of a failed rsync.
fn rsync_error_text(error: &ExecError) -> String {
    let stderr_lines: Vec<&str> = error.stderr().lines().filter(|line| !line.trim().is_empty()).collect();
    if stderr_lines.is_empty() { error_chain(error) } else { format!("rsync failed: {}", stderr_lines.join("; ")) }
}

/// The error for a lost connection or a protocol violation by the other server.
fn connection_error(error: std::io::Error) -> PortError {
    PortError::Unavailable(format!("the copy to or from the other server failed: {error}"))
}
