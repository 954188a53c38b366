//! The client side of the Raft protocol: the calls of the consensus engine (`openraft`) to one member, each with a
//! deadline. In this file, `target` is the node id of that member. The `Dialer` opens the connections to all members,
//! and logs their outages.

use std::sync::Arc;
use std::time::Duration;

use basalt_model::level::FEATURE_LEVEL;
use futures_util::{Stream, StreamExt, stream};
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::impls::BasicNode;
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption, RaftNetworkFactory,
};
use tokio::time::timeout;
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
use super::vote::VoteMessage;
use super::{Purpose, time_to_send};
use crate::store::{Snapshot, SnapshotFile};
use crate::types::{
    AppendRequest, AppendResult, RpcError, SnapshotResponse, TransferRequest, TransferResponse, TypeConfig, Vote,
    VoteRequest, VoteResponse,
};

const CHUNK_SIZE: usize = 256 << 10;
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);

/// A member's answers to a stream of requests.
type Answers<'s> = BoxStream<'s, Result<AppendResult, RpcError>>;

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
    /// The connection for entries or heartbeats, which outlives the engine's calls. Only accessed through `get_mut`:
    /// the engine requires `PeerNetwork` to be `Sync`, and `Link` holds a future that is not, so it is wrapped in a
    /// mutex.
    link: tokio::sync::Mutex<Link>,
}

impl PeerNetwork {
    fn client(&self, purpose: Purpose) -> Result<RaftClient<Channel>, Status> {
        self.dialer.client(self.target, &self.address, purpose)
    }

    /// Runs a call with a deadline.
    async fn call_with_timeout<T>(
        &self,
        time_limit: Duration,
        purpose: Purpose,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Unreachable<TypeConfig>> {
        let timeout_error = || Err(Status::deadline_exceeded(format!("no answer within {time_limit:?}")));
        let result = timeout(time_limit, call).await.unwrap_or_else(|_| timeout_error());
        self.dialer.record_outcome(self.target, purpose, result.as_ref().map(|_| ()));
        result.map_err(|status| unreachable_error(&status))
    }

    /// Sends `requests`, and returns the stream of answers, which ends after the first rejection or error.
    async fn replicate<S>(&mut self, mut requests: S) -> Answers<'_>
    where
        S: Stream<Item = AppendRequest> + Send + Unpin + 'static,
    {
        // The engine delays its next request after a failure, so do not connect before there is a request.
        let Some(first_request) = requests.next().await else { return Box::pin(stream::empty()) };
        let dialer = &*self.dialer;
        let target = self.target;
        let purpose = self.purpose;
        let address = self.address.as_str();
        // `tls_generation` changes when the TLS settings are replaced. A connection that was opened with earlier
        // settings would soon be refused.
        let open_result =
            self.link.get_mut().open(dialer.tls_generation(), || dialer.open_frame_connection(target, address)).await;
        let pipeline = open_result
            .and_then(|connection| Pipeline::start(dialer, target, address, connection, first_request, requests));
        Box::pin(stream::unfold(Some(pipeline), move |pipeline| async move {
            let (answer, next_state) = match pipeline? {
                Ok(mut pipeline) => (pipeline.next().await.transpose()?, Some(Ok(pipeline))),
                Err(status) => (Err(status), None),
            };
            dialer.record_outcome(target, purpose, answer.as_ref().map(drop));
            // After a conflict, a higher vote or a failure, the engine begins a new stream.
            let next_state = if matches!(answer, Ok(Ok(_))) { next_state } else { None };
            let answer = match answer {
                Ok(progress) => Ok(progress.map_err(Into::into)),
                Err(status) => Err(RPCError::Unreachable(unreachable_error(&status))),
            };
            Some((answer, next_state))
        }))
    }
}

fn unreachable_error(status: &Status) -> Unreachable<TypeConfig> {
    Unreachable::from_string(format!("{}: {}", status.code(), status.message()))
}

/// Makes an election call, such as a vote request. It uses the connection that [`Dialer::preconnect`] keeps open.
macro_rules! unary {
    ($peer:expr, $option:expr, $method:ident, $rpc:expr) => {{
        let peer: &PeerNetwork = $peer;
        let call = async {
            let message = peer.dialer.message(peer.target, encode(&$rpc)?);
            let reply: Reply = peer.client(Purpose::Heartbeat)?.$method(message).await?.into_inner();
            decode(&reply.body)
        };
        peer.call_with_timeout($option.soft_ttl(), Purpose::Heartbeat, call).await.map_err(RPCError::Unreachable)
    }};
}

impl NetStreamAppend<TypeConfig> for PeerNetwork {
    /// The engine sets no deadline of its own, even for a heartbeat: it relies on the deadlines of the [`Link`].
    fn stream_append<'s, S>(&'s mut self, input: S, _: RPCOption) -> BoxFuture<'s, Result<Answers<'s>, RpcError>>
    where
        S: Stream<Item = AppendRequest> + OptionalSend + Unpin + 'static,
    {
        let answers: Answers<'s> = Box::pin(stream::once(self.replicate(input)).flatten());
        Box::pin(std::future::ready(Ok(answers)))
    }
}

impl NetVote<TypeConfig> for PeerNetwork {
    async fn vote(&mut self, rpc: VoteRequest, option: RPCOption) -> Result<VoteResponse, RpcError> {
        unary!(self, option, vote, VoteMessage::from(rpc))
    }

    async fn pre_vote(&mut self, rpc: VoteRequest, option: RPCOption) -> Result<VoteResponse, RpcError> {
        unary!(self, option, pre_vote, VoteMessage::from(rpc))
    }
}

impl NetTransferLeader<TypeConfig> for PeerNetwork {
    async fn transfer_leader(&mut self, rpc: TransferRequest, option: RPCOption) -> Result<TransferResponse, RpcError> {
        unary!(self, option, transfer_leader, rpc)
    }
}

impl NetBackoff<TypeConfig> for PeerNetwork {
    /// `None` selects the backoff of the engine's configuration.
    fn backoff(&self) -> Option<Backoff> {
        None
    }
}

impl NetSnapshot<TypeConfig> for PeerNetwork {
    type SnapshotData = SnapshotFile;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse, StreamingError<TypeConfig>> {
        let peer = &*self;
        let time_limit = SNAPSHOT_TIMEOUT.max(option.soft_ttl()) + time_to_send(snapshot.snapshot.length);
        let call = async {
            let vote = peer.dialer.content(encode(&vote)?);
            let head = SnapshotHead {
                from: peer.dialer.local_id.0,
                to: peer.target,
                vote: vote.plain,
                // Only one of `vote` and `gated_vote` is filled: `gated_vote` from feature level 11 on. Earlier
                // releases do not read that field, so their members cannot accept the snapshot.
                gated_vote: vote.gated,
                sender_level: FEATURE_LEVEL,
                meta: encode(&snapshot.meta)?,
                length: snapshot.snapshot.length,
            };
            let reply = peer.client(Purpose::Snapshot)?.snapshot(chunks(head, snapshot.snapshot)).await?.into_inner();
            decode(&reply.body)
        };
        // Either arm may be dropped: the receiver discards an incomplete snapshot.
        tokio::select! {
            reason = cancel => Err(StreamingError::Closed(reason)),
            result = peer.call_with_timeout(time_limit, Purpose::Snapshot, call) => result.map_err(StreamingError::Unreachable),
        }
    }
}

fn chunks(head: SnapshotHead, file: SnapshotFile) -> impl Stream<Item = SnapshotChunk> + Send + 'static {
    let head = SnapshotChunk { part: Some(Part::Head(head)) };
    let data = stream::unfold((file, 0u64), |(file, offset)| async move {
        let reader = file.clone();
        let result =
            basalt_runtime::spawn_blocking("raft-snapshot-send", move || reader.read_chunk(offset, CHUNK_SIZE)).await;
        match result {
            Ok(Ok(chunk)) if chunk.is_empty() => None,
            Ok(Ok(chunk)) => {
                let next_offset = offset + chunk.len() as u64;
                Some((SnapshotChunk { part: Some(Part::Data(chunk.into())) }, (file, next_offset)))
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
