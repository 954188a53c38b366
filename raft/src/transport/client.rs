//! The calling side: the engine's calls to one member, each with a deadline.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::impls::BasicNode;
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use tokio::time::{Instant, sleep_until, timeout};
use tonic::Status;
use tonic::transport::Channel;
use tracing::warn;

use super::convert::{decode, encode};
use super::dialer::Dialer;
use super::link::Link;
use super::pipeline::Pipeline;
use super::proto::raft_client::RaftClient;
use super::proto::snapshot_chunk::Part;
use super::proto::{Reply, SnapshotChunk, SnapshotHead};
use super::{Progress, Purpose, time_to_send};
use crate::store::{Snapshot, SnapshotFile};
use crate::types::{
    AppendRequest, AppendResponse, RpcError, SnapshotResponse, TransferRequest, TransferResponse, TypeConfig, Vote,
    VoteRequest, VoteResponse,
};

const CHUNK: usize = 256 << 10;
/// Entries may be many, and the peer's disk slow: the engine's own deadline is for small messages.
const APPEND: Duration = Duration::from_secs(1);
const SNAPSHOT: Duration = Duration::from_secs(120);

/// A member's answers to a stream of requests.
type Answers<'s> = BoxStream<'s, Result<Progress, RpcError>>;

/// Creates the engine's connections.
#[derive(Debug, Clone)]
pub(crate) struct NetworkFactory(pub(crate) Arc<Dialer>);

impl NetworkFactory {
    fn peer(&self, target: u64, node: &BasicNode, purpose: Purpose) -> PeerNetwork {
        PeerNetwork {
            dialer: Arc::clone(&self.0),
            target,
            address: node.addr.clone(),
            purpose,
            link: Link::default().into(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> PeerNetwork {
        self.peer(target, node, Purpose::Replication)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &BasicNode) -> PeerNetwork {
        self.peer(target, node, Purpose::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &BasicNode) -> PeerNetwork {
        self.peer(target, node, Purpose::Snapshot)
    }
}

/// The engine's connection to one member.
pub(crate) struct PeerNetwork {
    dialer: Arc<Dialer>,
    target: u64,
    address: String,
    purpose: Purpose,
    /// Never locked: the engine wants this type to be `Sync`, and a future is not.
    link: tokio::sync::Mutex<Link>,
}

impl PeerNetwork {
    fn client(&self, purpose: Purpose) -> Result<RaftClient<Channel>, Status> {
        self.dialer.client(self.target, &self.address, purpose)
    }

    /// Runs a call with a deadline.
    async fn within<T>(
        &self,
        limit: Duration,
        purpose: Purpose,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Unreachable<TypeConfig>> {
        let late = || Err(Status::deadline_exceeded(format!("no answer within {limit:?}")));
        let ended = timeout(limit, call).await.unwrap_or_else(|_| late());
        self.dialer.record(self.target, purpose, ended.as_ref().map(|_| ()));
        ended.map_err(|status| unreachable(&status))
    }

    /// Sends `requests`, and returns the answers. They end after the first that is not progress.
    async fn replicate<S>(&mut self, mut requests: S, option: RPCOption) -> Answers<'_>
    where
        S: Stream<Item = AppendRequest> + Send + Unpin + 'static,
    {
        // The engine delays its next request after a failure: do not connect before there is one.
        let Some(first) = requests.next().await else { return Box::pin(stream::empty()) };
        let opened = self.link.get_mut().open(|| self.dialer.frames(self.target, &self.address)).await;
        if let Link::Grpc(until) = *self.link.get_mut() {
            return self.one_by_one(stream::iter([first]).chain(requests), until, option).await;
        }
        let (dialer, target, purpose) = (&*self.dialer, self.target, self.purpose);
        let pipeline = opened.and_then(|()| match self.link.get_mut() {
            Link::Open(connection) => Pipeline::start((dialer, target), connection, first, requests),
            Link::Closed | Link::Connecting(_) | Link::Grpc(_) => Err(Status::unavailable("not connected")),
        });
        Box::pin(stream::unfold(Some(pipeline), move |pipeline| async move {
            let (answer, rest) = match pipeline? {
                Ok(mut pipeline) => (pipeline.next().await.transpose()?, Some(Ok(pipeline))),
                Err(status) => (Err(status), None),
            };
            dialer.record(target, purpose, answer.as_ref().map(drop));
            // After a conflict, a higher vote or a failure, the engine begins a new stream.
            let rest = rest.filter(|_| matches!(answer, Ok(Ok(_))));
            Some((answer.map_err(|status| RPCError::Unreachable(unreachable(&status))), rest))
        }))
    }

    /// Sends each request as a gRPC call, to a member of an earlier version. At `until` the answers end, and the engine
    /// begins a new stream with what is unanswered.
    async fn one_by_one<S>(&mut self, requests: S, until: Instant, option: RPCOption) -> Answers<'_>
    where
        S: Stream<Item = AppendRequest> + Send + Unpin + 'static,
    {
        let answers = stream_append_sequential(self, requests.take_until(Box::pin(sleep_until(until))), option).await;
        answers.unwrap_or_else(|error| Box::pin(stream::iter([Err(error)])))
    }
}

fn unreachable(status: &Status) -> Unreachable<TypeConfig> {
    Unreachable::from_string(format!("{}: {}", status.code(), status.message()))
}

macro_rules! unary {
    ($peer:expr, $limit:expr, $purpose:expr, $method:ident, $rpc:expr) => {{
        let peer: &PeerNetwork = $peer;
        let body = encode(&$rpc);
        let limit = $limit + time_to_send(body.as_ref().map_or(0, |body| body.len() as u64));
        let call = async {
            let message = peer.dialer.message(peer.target, body?);
            let reply: Reply = peer.client($purpose)?.$method(message).await?.into_inner();
            decode(&reply.body)
        };
        peer.within(limit, $purpose, call).await.map_err(RPCError::Unreachable)
    }};
}

impl RaftNetworkV2<TypeConfig> for PeerNetwork {
    type SnapshotData = SnapshotFile;

    async fn append_entries(&mut self, rpc: AppendRequest, option: RPCOption) -> Result<AppendResponse, RpcError> {
        let limit = if rpc.entries.is_empty() { option.hard_ttl() } else { APPEND.max(option.soft_ttl()) };
        unary!(self, limit, self.purpose, append, rpc)
    }

    fn stream_append<'s, S>(&'s mut self, input: S, option: RPCOption) -> BoxFuture<'s, Result<Answers<'s>, RpcError>>
    where
        S: Stream<Item = AppendRequest> + OptionalSend + Unpin + 'static,
    {
        // All waiting happens in the stream: the engine can cancel that, but not this future.
        let answers: Answers<'s> = Box::pin(stream::once(self.replicate(input, option)).flatten());
        Box::pin(std::future::ready(Ok(answers)))
    }

    async fn vote(&mut self, rpc: VoteRequest, option: RPCOption) -> Result<VoteResponse, RpcError> {
        unary!(self, option.soft_ttl(), Purpose::Heartbeat, vote, rpc)
    }

    async fn pre_vote(&mut self, rpc: VoteRequest, option: RPCOption) -> Result<VoteResponse, RpcError> {
        unary!(self, option.soft_ttl(), Purpose::Heartbeat, pre_vote, rpc)
    }

    async fn transfer_leader(&mut self, rpc: TransferRequest, option: RPCOption) -> Result<TransferResponse, RpcError> {
        unary!(self, option.soft_ttl(), Purpose::Heartbeat, transfer_leader, rpc)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse, StreamingError<TypeConfig>> {
        let peer = &*self;
        let limit = SNAPSHOT.max(option.soft_ttl()) + time_to_send(snapshot.snapshot.length);
        let call = async {
            let head = SnapshotHead {
                from: peer.dialer.me.0,
                to: peer.target,
                vote: encode(&vote)?,
                meta: encode(&snapshot.meta)?,
                length: snapshot.snapshot.length,
            };
            let reply = peer.client(Purpose::Snapshot)?.snapshot(chunks(head, snapshot.snapshot)).await?.into_inner();
            decode(&reply.body)
        };
        // Either arm may be dropped: the receiver discards an incomplete snapshot.
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = peer.within(limit, Purpose::Snapshot, call) => sent.map_err(StreamingError::Unreachable),
        }
    }
}

fn chunks(head: SnapshotHead, file: SnapshotFile) -> impl Stream<Item = SnapshotChunk> + Send + 'static {
    let head = SnapshotChunk { part: Some(Part::Head(head)) };
    let data = stream::unfold((file, 0u64), |(file, offset)| async move {
        let reader = file.clone();
        let read = basalt_runtime::spawn_blocking("raft-snapshot-send", move || reader.chunk(offset, CHUNK)).await;
        match read {
            Ok(Ok(chunk)) if chunk.is_empty() => None,
            Ok(Ok(chunk)) => {
                let next = offset + chunk.len() as u64;
                Some((SnapshotChunk { part: Some(Part::Data(chunk.into())) }, (file, next)))
            }
            // The stream ends short of the announced length, and the receiver refuses it.
            Ok(Err(error)) => {
                warn!(%error, "cannot read the snapshot that is being sent");
                None
            }
            Err(error) => {
                warn!(%error, "cannot read the snapshot that is being sent");
                None
            }
        }
    });
    stream::once(async { head }).chain(data)
}
