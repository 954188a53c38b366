//! A simulated member without a log or a state, so that one host can run a thousand of them.
//!
//! It uses the real protocol under its own identity: the leader and the relays (members that pass the log on) send it
//! everything that they send to any member. It discards those messages, and shows the state of a real replica in the
//! same process. It cannot vote or relay.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use basalt_model::level::FEATURE_LEVEL;
use basalt_model::port::RaftStatus;
use basalt_model::{Applied, Cluster, Command, NodeId, ProposeError, ReadError, StateView, Version};
use openraft::raft::StreamAppendError;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::server::TlsStream;
use tonic::{Code, Status, Streaming};

use crate::core::{MAX_FETCHED_ENTRIES, relays};
use crate::handle::RaftCluster;
use crate::transport::convert::{decode, encode};
use crate::transport::dialer::Dialer;
use crate::transport::frames::Frames;
use crate::transport::proto::{
    FollowRequest, FrameReply, Message, ProposeRequest, Reply, SnapshotChunk, frame_reply, propose_reply,
    snapshot_chunk,
};
use crate::transport::{Progress, Purpose, level};
use crate::types::{AppendRequest, Request, SnapshotMeta, SnapshotResponse};
use crate::{Error, NodeIdentity, tls};

/// How long the leader must be silent before a relay is asked.
const LEADER_SILENCE_LIMIT: Duration = Duration::from_millis(250);
/// Makes the dialer use only the address that a member has in the replicated state.
const NO_FALLBACK_ADDRESS: &str = "";

/// A simulated member that receives the log and discards it.
#[derive(Debug)]
pub struct LightMember {
    local_id: NodeId,
    replica: Arc<RaftCluster>,
    dialer: Dialer,
    /// Index of the last entry received.
    last_index: AtomicU64,
    /// When the leader has last sent something.
    last_contact: Mutex<Instant>,
}

impl LightMember {
    /// Creates a member that shows the state of `replica`. Fails if the key or a certificate of `identity` is invalid.
    pub fn new(identity: &NodeIdentity, replica: Arc<RaftCluster>) -> Result<Arc<Self>, Error> {
        let local_id = identity.node_id;
        let view = replica.subscribe_views();
        let dialer = Dialer::new(local_id, view, &*tls::client_config(identity)?, watch::Sender::default());
        Ok(Arc::new(LightMember {
            local_id,
            replica,
            dialer,
            last_index: AtomicU64::new(0),
            last_contact: Mutex::new(Instant::now()),
        }))
    }

    /// The last entry that this member has received.
    pub fn last_received_index(&self) -> Version {
        Version(self.last_index.load(Ordering::Relaxed))
    }

    /// Serves a connection on which the leader sends log entries and heartbeats, like [`RaftCluster::serve_frames`].
    pub async fn serve_frames(self: Arc<Self>, stream: TlsStream<TcpStream>) {
        let Ok(mut frames) = Frames::new(stream.into()) else { return };
        while let Ok(message) = frames.receive::<Message>().await
            && let Ok(progress) = decode(message.content()).and_then(|request| encode(&self.append(&request)))
            && frames.queue(&FrameReply { outcome: Some(frame_reply::Outcome::Progress(progress)) }).is_ok()
        {}
    }

    fn append(&self, request: &AppendRequest) -> Progress {
        *self.last_contact.lock() = Instant::now();
        if let Some(missing_id) = request.prev_log_id.filter(|id| id.index() > self.last_received_index().0) {
            return Err(StreamAppendError::Conflict(missing_id));
        }
        let last_id = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        self.last_index.fetch_max(last_id.map_or(0, |id| id.index()), Ordering::Relaxed);
        Ok(last_id)
    }

    /// Returns the gRPC service for other members. Unlike [`RaftCluster::service`], it only accepts snapshots.
    pub fn service(self: &Arc<Self>) -> axum::Router {
        let member = Arc::clone(self);
        let install =
            tower::service_fn(move |request: tonic::Request<_>| Arc::clone(&member).install(request.into_inner()));
        let route = async move |request: axum::extract::Request| {
            tonic::server::Grpc::new(tonic_prost::ProstCodec::default()).client_streaming(install, request).await
        };
        axum::Router::new().route("/basalt.raft.v1.Raft/Snapshot", axum::routing::post(route))
    }

    async fn install(self: Arc<Self>, mut chunks: Streaming<SnapshotChunk>) -> Result<tonic::Response<Reply>, Status> {
        let Some(snapshot_chunk::Part::Head(head)) = chunks.message().await?.and_then(|chunk| chunk.part) else {
            return Err(Status::invalid_argument("a snapshot must begin with a header"));
        };
        while chunks.message().await?.is_some() {}
        let meta: SnapshotMeta = decode(&head.meta)?;
        self.last_index.fetch_max(meta.last_log_id.map_or(0, |id| id.index()), Ordering::Relaxed);
        // The sender puts its vote into `vote` or into `gated_vote`, depending on the feature level of the cluster.
        Ok(tonic::Response::new(Reply {
            body: encode(&SnapshotResponse::new(decode(level::used_field(&head.vote, &head.gated_vote))?))?,
        }))
    }

    /// Follows a relay whenever the leader sends nothing. Runs until it is dropped.
    pub async fn follow_relays(&self) {
        let is_silent = || self.last_contact.lock().elapsed() >= LEADER_SILENCE_LIMIT;
        loop {
            tokio::time::sleep(LEADER_SILENCE_LIMIT).await;
            let Ok(core) = self.replica.core() else { continue };
            if self.last_received_index().0 == 0 {
                continue;
            }
            let mut relays = relays(self.local_id.0, &core.raft_metrics(), &self.view()).into_iter();
            while let Some(relay) = relays.next()
                && is_silent()
            {
                let result = self.follow(relay, Purpose::Follow, None).await;
                self.dialer.close(relay, Purpose::Follow);
                // `OutOfRange` means that the relay has purged the requested entries from its log. The other relays
                // purge theirs at about the same time, so skip to the last relay.
                if result.is_err_and(|status| status.code() == Code::OutOfRange) {
                    relays = Vec::from_iter(relays.next_back()).into_iter();
                }
            }
        }
    }

    /// Receives the log from `relay`, up to `last_index` if that is given.
    async fn follow(&self, relay: u64, purpose: Purpose, last_index: Option<u64>) -> Result<(), Status> {
        let request = FollowRequest {
            from: self.local_id.0,
            after: self.last_received_index().0,
            until: last_index,
            sender_level: FEATURE_LEVEL,
        };
        let mut replies = self.dialer.client(relay, NO_FALLBACK_ADDRESS, purpose)?.follow(request).await?.into_inner();
        while let Some(reply) = replies.message().await? {
            self.last_index.fetch_max(reply.last, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Makes one attempt to send a command to the leader, and returns the index of its entry.
    async fn forward(&self, command: &Command) -> Result<u64, Status> {
        let leader = self.raft_status().leader.ok_or_else(|| Status::unavailable("no leader is known"))?.0;
        let request = Request::encode(command, None).map_err(|error| Status::internal(error.to_string()))?;
        let feature_level = command.feature_level();
        let command = request.as_bytes().clone();
        let mut client = self.dialer.client(leader, NO_FALLBACK_ADDRESS, Purpose::Proposal)?;
        let proposal =
            ProposeRequest { from: self.local_id.0, command, feature_level, sender_level: FEATURE_LEVEL, term: None };
        let reply = client.propose(proposal).await?.into_inner();
        if !matches!(reply.outcome, Some(propose_reply::Outcome::Applied(_))) {
            return Err(Status::aborted(format!("{:?}", reply.outcome)));
        }
        // Like a spare member, fetch the entries up to the new one from the leader, if they are few.
        if (1..=MAX_FETCHED_ENTRIES).contains(&reply.index.saturating_sub(self.last_received_index().0)) {
            // The leader refuses this while the member is a learner.
            let _ = self.follow(leader, Purpose::Proposal, Some(reply.index)).await;
        }
        Ok(reply.index)
    }
}

#[async_trait]
impl Cluster for LightMember {
    async fn propose(&self, command: Command) -> Result<Applied, ProposeError> {
        let index = self.forward(&command).await.map_err(|status| ProposeError::Unknown(status.message().into()))?;
        self.replica.changed_since(Version(index - 1)).await;
        Ok(Applied { version: Version(index) })
    }

    fn view(&self) -> StateView {
        self.replica.view()
    }

    async fn linearizable(&self) -> Result<StateView, ReadError> {
        self.replica.linearizable().await
    }

    async fn changed_since(&self, version: Version) -> StateView {
        self.replica.changed_since(version).await
    }

    async fn settings_changed_since(&self, version: Version) -> StateView {
        self.replica.settings_changed_since(version).await
    }

    fn raft_status(&self) -> RaftStatus {
        RaftStatus { local_id: self.local_id, ..self.replica.raft_status() }
    }
}
