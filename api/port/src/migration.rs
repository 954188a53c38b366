//! Instances and storage volumes in transit to or from another Basalt, LXD or Incus server.
//!
//! ```text
//!  source: handler --Payload-> send ~~~~~~~~~ two websockets ~~~~~~~~~ open --> Incoming: what there is
//!                                                                        handler: what of it is wanted, makes records
//!                                                                        '--> bring: their content, then end
//! ```
//! Either side may be the one that connects.

use async_trait::async_trait;
use axum::extract::ws::WebSocket;
use basalt_model::{PoolName, SnapshotId, Timestamp, VolumeId};
use basalt_types::backup_file::Config;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use crate::error::PortError;
use crate::remote::{Notify, ServerPolicy};
use crate::volumes::IncomingVolume;

/// What is transferred.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PayloadKind {
    /// The root volume of a container.
    Container,
    /// The root volume of a virtual machine.
    Vm,
    /// A storage volume with files.
    Files,
    /// A storage volume that is a disk or an ISO image.
    Disk,
}

/// An operation of another server that waits for this one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Its URL: `https://host:port/1.0/operations/ID`.
    pub operation: String,
    /// PEM of the only certificate accepted from the server; empty to trust authorities.
    pub certificate: String,
    /// Secrets of its two websockets.
    pub control: String,
    pub files: String,
    pub policy: ServerPolicy,
}

/// The websockets to the other server.
#[derive(Debug)]
pub enum Transport {
    /// It connects to an operation of this member, or its client does.
    Awaited { control: oneshot::Receiver<WebSocket>, files: oneshot::Receiver<WebSocket> },
    /// This member connects.
    Dialled(Peer),
}

/// What is sent.
#[derive(Debug, Clone)]
pub struct Payload {
    pub payload_kind: PayloadKind,
    /// The root volume of an instance has the instance's id.
    pub volume: VolumeId,
    pub pool: PoolName,
    /// Snapshot that is sent as the volume itself; `None` for its present state.
    pub point: Option<SnapshotId>,
    /// Snapshots that are sent along, oldest first, as the configuration names them.
    pub snapshots: Vec<SnapshotId>,
    /// Configuration for the other server.
    pub config: Config,
    /// Whether a container may write to it meanwhile.
    pub runs: bool,
}

/// A snapshot that the other server has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Offered {
    pub name: String,
    /// To the second for instances of other programs. `NEVER` if the server does not say it.
    pub created_at: Timestamp,
}

/// Something that another server is about to send. Dropping it ends the connection.
#[async_trait]
pub trait Incoming: Send {
    /// Returns the snapshots that there are, oldest first.
    fn snapshots(&self) -> &[Offered];
    /// Whether files arrive with their hard links and ACLs. The protocol of LXD and Incus has neither.
    fn keeps_hard_links(&self) -> bool;
    /// Makes the transfer fail if the pool cannot store an attribute, because the original is about to be deleted.
    fn mark_as_move(&mut self);
    /// Asks for the snapshots of these names. `refresh` says that there is an earlier copy here. Returns their
    /// configuration, and that of the instance or volume. Nothing in it is checked.
    async fn choose(&mut self, names: &[String], refresh: bool) -> Result<Config, PortError>;
    /// Stores the content as volume `id`, with the selected snapshots. Reports progress.
    fn bring(&self, id: VolumeId, snapshots: Vec<SnapshotId>, notify: Box<ProgressSink>) -> Box<dyn IncomingVolume>;
    /// Reports the result to the other server. Report success only after it is committed: in push mode the client waits
    /// for the source alone, and then uses the copy or deletes the original.
    async fn end(self: Box<Self>, failure: Option<String>);
}

/// Takes progress texts for as long as a transfer lasts.
pub type ProgressSink = dyn Fn(String) + Send + Sync;

/// Records what a copy lacks. The transfer continues only if that succeeds.
pub type OmissionSink<'a> = &'a (dyn Fn(String) -> BoxFuture<'static, Result<(), PortError>> + Send + Sync);

/// Copies between servers. The API calls it only on the volume's owner.
#[async_trait]
pub trait Migrations: Send + Sync {
    /// Checks, without connecting, that this member may connect to the server.
    fn check(&self, peer: &Peer) -> Result<(), PortError>;
    /// Sends a volume. Returns once the other server has it. If its protocol has no place for something, such as hard
    /// links, `omits` is called before the other server can finish.
    async fn send(
        &self,
        way: Transport,
        payload: Payload,
        notify: Notify<'_>,
        omits: OmissionSink<'_>,
    ) -> Result<(), PortError>;
    /// Waits for another server that sends something, and for what it says of it.
    async fn open(&self, way: Transport, payload_kind: PayloadKind) -> Result<Box<dyn Incoming>, PortError>;
}
