//! Instances and storage volumes in transit to or from another Basalt, LXD or Incus server.
//!
//! ```text
//!  source: handler --Payload-> send ~~~~~~~~~ two websockets ~~~~~~~~~ open --> IncomingCopy: the offer
//!                                                                        handler: selects snapshots, makes records
//!                                                                        '--> receive_as, then report_result
//! ```
//! The source's request handler passes a [`Payload`] to [`Migrations::send`]. The target's handler calls
//! [`Migrations::open`], and gets an [`IncomingCopy`] with the snapshots that the source offers. It selects snapshots,
//! creates the records of the copy in the cluster state, receives the content, and reports the result to the source.
//! Either side may open the connection.

use async_trait::async_trait;
use axum::extract::ws::WebSocket;
use basalt_model::{PoolName, SnapshotId, Timestamp, VolumeId};
use basalt_types::backup_file::Config;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use crate::error::PortError;
use crate::remote::{ProgressCallback, ServerPolicy};
use crate::volumes::IncomingVolume;

/// The kind of volume that is transferred.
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

/// An operation on another server that waits for this server to connect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteOperation {
    /// The operation's URL: `https://host:port/1.0/operations/ID`.
    pub url: String,
    /// PEM of the only certificate accepted from the server; if empty, any certificate of a trusted authority is
    /// accepted.
    pub certificate: String,
    /// Secrets of the operation's two websockets: one for control messages, and one for the volume's data.
    pub control_secret: String,
    pub files_secret: String,
    /// Restricts the servers to which this member may connect for the request's project.
    pub policy: ServerPolicy,
}

/// The websockets to the other server.
#[derive(Debug)]
pub enum Transport {
    /// The other server, or its client, connects to an operation of this member.
    Incoming { control: oneshot::Receiver<WebSocket>, files: oneshot::Receiver<WebSocket> },
    /// This member connects to an operation of the other server.
    Outgoing(RemoteOperation),
}

/// The volume and snapshots to send.
#[derive(Debug, Clone)]
pub struct Payload {
    pub payload_kind: PayloadKind,
    /// The root volume of an instance has the instance's id.
    pub volume: VolumeId,
    pub pool: PoolName,
    /// Snapshot that is sent as the volume itself; `None` for its present state.
    pub source_snapshot: Option<SnapshotId>,
    /// Snapshots that are sent with the volume, oldest first. `config` lists them in the same order.
    pub snapshots: Vec<SnapshotId>,
    /// The configuration of the instance or volume and of its snapshots, which is sent to the other server.
    pub config: Config,
    /// Whether a running container may write to the volume during the transfer.
    pub is_running: bool,
}

/// A snapshot that the other server has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OfferedSnapshot {
    pub name: String,
    /// Creation time. For instances, LXD and Incus give it in whole seconds. `NEVER` if the server omits it.
    pub created_at: Timestamp,
}

/// An instance or volume that another server is about to send. Dropping it closes the connection.
#[async_trait]
pub trait IncomingCopy: Send {
    /// Returns the snapshots that the other server offers, oldest first.
    fn snapshots(&self) -> &[OfferedSnapshot];
    /// Whether files arrive with their hard links and ACLs. The protocol of LXD and Incus preserves neither.
    fn keeps_hard_links(&self) -> bool;
    /// Declares the copy part of a move, after which the original is deleted. The transfer then fails if the pool
    /// cannot store a file attribute.
    fn mark_as_move(&mut self);
    /// Requests the named snapshots. `is_refresh` means that an earlier copy exists here. Returns the unvalidated
    /// configuration of the instance or volume and of these snapshots.
    async fn request_snapshots(&mut self, names: &[String], is_refresh: bool) -> Result<Config, PortError>;
    /// Stores the content as volume `id`, with the selected snapshots. Reports progress.
    fn receive_as(
        &self,
        id: VolumeId,
        snapshots: Vec<SnapshotId>,
        notify: Box<ProgressSink>,
    ) -> Box<dyn IncomingVolume>;
    /// Reports the result to the other server. Report success only after the copy is committed to the cluster state. In
    /// push mode, where the source opens the connection, the client waits only for the source's operation, and then
    /// uses the copy or deletes the original.
    async fn report_result(self: Box<Self>, failure: Option<String>);
}

/// Callback for progress messages during a transfer.
pub type ProgressSink = dyn Fn(String) + Send + Sync;

/// Callback that records a description of data that the copy omits. The transfer continues only if the callback
/// succeeds.
pub type OmissionSink<'a> = &'a (dyn Fn(String) -> BoxFuture<'static, Result<(), PortError>> + Send + Sync);

/// Copies volumes between servers. The API calls these methods only on the volume's owner.
#[async_trait]
pub trait Migrations: Send + Sync {
    /// Checks, without connecting, that this member may connect to the server.
    fn check_address(&self, peer: &RemoteOperation) -> Result<(), PortError>;
    /// Sends a volume, and returns once the other server has received it. If the server's protocol cannot represent
    /// some data, such as hard links, `report_omission` is called before the other server can finish.
    async fn send(
        &self,
        transport: Transport,
        payload: Payload,
        notify: ProgressCallback<'_>,
        report_omission: OmissionSink<'_>,
    ) -> Result<(), PortError>;
    /// Waits for the sending server to connect and to describe its payload.
    async fn open(&self, transport: Transport, payload_kind: PayloadKind) -> Result<Box<dyn IncomingCopy>, PortError>;
}
