//! The server side of the Raft protocol.
//!
//! Every call is checked first: the connection's certificate must belong to the member that the message names, and that
//! member must not have been removed. A member that the local replica does not know yet (as far as it knows, the id was
//! never assigned) is trusted, because its certificate is from the cluster's CA. Leaders and candidates from before a
//! forced recovery are refused: see [`crate::history`]. So are members below the feature level of the cluster.
//!
//! A `Core` is the running consensus engine (`openraft`) of this member, with its log and its connections.

mod frames;
mod relay;

use std::pin::Pin;
use std::sync::Arc;

use basalt_model::{NodeId, StateView};
use futures_util::Stream;
use tonic::{Request, Response, Status, Streaming};
use tracing::warn;

use crate::core::Core;
use crate::handle::RaftCluster;
use crate::history;
use crate::store::Snapshot;
use crate::store::snapshot::Receiver;
use crate::transport::convert::{decode, encode};
use crate::transport::proto::raft_server::{Raft, RaftServer};
use crate::transport::proto::snapshot_chunk::Part;
use crate::transport::proto::{
    FollowReply, FollowRequest, Message, ProposeReply, ProposeRequest, ReadIndexReply, ReadIndexRequest, Reply,
    SnapshotChunk,
};
use crate::transport::vote::VoteMessage;
use crate::transport::{MAX_MESSAGE_BYTES, PeerCertificate, level, removed};
use crate::types::{Fatal, SnapshotMeta, TransferRequest, Vote, VoteRequest};

impl RaftCluster {
    /// The gRPC service of the Raft group, for the listener of the cluster port. Each request must include a
    /// [`PeerCertificate`] extension.
    pub fn service(self: &Arc<Self>) -> axum::Router {
        let service = RaftServer::new(Service(Arc::clone(self)));
        let service = service.max_decoding_message_size(MAX_MESSAGE_BYTES).max_encoding_message_size(MAX_MESSAGE_BYTES);
        tonic::service::Routes::new(service).prepare().into_axum_router()
    }
}

#[derive(Debug)]
struct Service(Arc<RaftCluster>);

/// What the replicated state says about a caller.
#[derive(Debug, PartialEq, Eq)]
enum Caller {
    Trusted,
    Removed,
    /// The caller's certificate belongs to another member.
    WrongCertificate,
}

fn classify(view: &StateView, caller_id: NodeId, certificate: &PeerCertificate) -> Caller {
    match view.members.get(&caller_id) {
        Some(_) if view.is_certificate_of(caller_id, certificate.0.as_str()) => Caller::Trusted,
        Some(_) => Caller::WrongCertificate,
        // Ids are assigned in ascending order, so an unknown id below the next id is that of a removed member.
        None if view.is_initialised() && caller_id.0 < view.next_node_id => Caller::Removed,
        None => Caller::Trusted,
    }
}

impl Service {
    fn authorize(
        &self,
        certificate: Option<&PeerCertificate>,
        caller_id: u64,
        sender_level: u32,
    ) -> Result<Arc<Core>, Status> {
        let core = self.0.core().map_err(|refusal| Status::failed_precondition(refusal.to_string()))?;
        let Some(certificate) = certificate else {
            return Err(Status::unauthenticated("no certificate on this connection"));
        };
        let view = self.0.current_view();
        match classify(&view, NodeId(caller_id), certificate) {
            Caller::Trusted => level::check(&view, sender_level).map(|()| core),
            // Until a removed member has left the Raft group, its vote may be needed to commit that change.
            Caller::Removed if core.is_in_group(caller_id) => level::check(&view, sender_level).map(|()| core),
            Caller::Removed => Err(removed::removal_error(format!("member {caller_id} was removed from the cluster"))),
            Caller::WrongCertificate if self.may_lack_certificates() => {
                level::check(&view, sender_level).map(|()| core)
            }
            Caller::WrongCertificate if self.0.is_former_certificate(&certificate.0) => {
                Err(Status::permission_denied("the certificate of this connection was replaced"))
            }
            Caller::WrongCertificate => {
                warn!(from = caller_id, fingerprint = %certificate.0, "rejected a call with the certificate of another member");
                Err(Status::permission_denied(format!("the certificate does not belong to member {caller_id}")))
            }
        }
    }

    /// Whether this member's trusted CAs differ from the CA in its copy of the replicated state. This happens if the
    /// member has restarted during a rotation of the CA, or has joined after a rotation and is replaying the log. Its
    /// copy may then be too old to contain the caller's certificate. The call must be accepted nevertheless, because
    /// the copy can only be brought up to date by such calls.
    fn may_lack_certificates(&self) -> bool {
        self.0
            .identity()
            .is_some_and(|identity| identity.ca_certificate != self.0.current_view().secrets.ca_certificate)
    }

    fn authorize_request(&self, request: Request<Message>) -> Result<(Arc<Core>, Message), Status> {
        let certificate = certificate(&request).cloned();
        self.authorize_message(certificate.as_ref(), request.into_inner())
    }

    fn authorize_message(
        &self,
        certificate: Option<&PeerCertificate>,
        message: Message,
    ) -> Result<(Arc<Core>, Message), Status> {
        let core = self.authorize(certificate, message.from, message.sender_level)?;
        if message.to != core.identity.node_id.0 {
            return Err(Status::failed_precondition(format!(
                "this is member {}, not {}",
                core.identity.node_id, message.to
            )));
        }
        Ok((core, message))
    }
}

fn certificate<T>(request: &Request<T>) -> Option<&PeerCertificate> {
    request.extensions().get()
}

fn encode_reply(body: &impl serde::Serialize) -> Result<Response<Reply>, Status> {
    Ok(Response::new(Reply { body: encode(body)? }))
}

fn decode_vote_request(core: &Core, message: &Message) -> Result<VoteRequest, Status> {
    let message: VoteMessage = decode(message.content())?;
    let rpc = message.into_request(core.vote());
    if history::is_candidate_from_before_recovery(&rpc, core.applied_index()) {
        Err(history::predates_recovery_error())
    } else {
        Ok(rpc)
    }
}

fn engine_stopped_error(error: impl Into<EngineError>) -> Status {
    Status::unavailable(error.into().0)
}

/// Any error by which the engine reports that it is not running.
struct EngineError(String);

impl From<Fatal> for EngineError {
    fn from(error: Fatal) -> Self {
        EngineError(format!("the consensus engine stopped: {error}"))
    }
}

impl From<openraft::errors::RaftError<crate::types::TypeConfig>> for EngineError {
    fn from(error: openraft::errors::RaftError<crate::types::TypeConfig>) -> Self {
        EngineError(format!("the consensus engine stopped: {error}"))
    }
}

#[tonic::async_trait]
impl Raft for Service {
    async fn vote(&self, request: Request<Message>) -> Result<Response<Reply>, Status> {
        let (core, message) = self.authorize_request(request)?;
        let rpc = decode_vote_request(&core, &message)?;
        encode_reply(&core.raft.vote(rpc).await.map_err(engine_stopped_error)?)
    }

    async fn pre_vote(&self, request: Request<Message>) -> Result<Response<Reply>, Status> {
        let (core, message) = self.authorize_request(request)?;
        let rpc = decode_vote_request(&core, &message)?;
        encode_reply(&core.raft.pre_vote(rpc).await.map_err(engine_stopped_error)?)
    }

    async fn transfer_leader(&self, request: Request<Message>) -> Result<Response<Reply>, Status> {
        let (core, message) = self.authorize_request(request)?;
        let rpc: TransferRequest = decode(message.content())?;
        encode_reply(&core.raft.handle_transfer_leader(rpc).await.map_err(engine_stopped_error)?)
    }

    /// Records that the caller is shutting down.
    async fn depart(&self, request: Request<Message>) -> Result<Response<Reply>, Status> {
        let (core, message) = self.authorize_request(request)?;
        core.shutdown_notices.add(message.from);
        encode_reply(&())
    }

    async fn snapshot(&self, request: Request<Streaming<SnapshotChunk>>) -> Result<Response<Reply>, Status> {
        let certificate = certificate(&request).cloned();
        let mut stream = request.into_inner();
        let Some(Part::Head(head)) = stream.message().await?.and_then(|chunk| chunk.part) else {
            return Err(Status::invalid_argument("a snapshot must begin with a header"));
        };
        let core = self.authorize(certificate.as_ref(), head.from, head.sender_level)?;
        // From feature level 11 on, the sender puts its vote into `gated_vote`, which earlier releases do not read.
        let vote: Vote = decode(level::used_field(&head.vote, &head.gated_vote))?;
        let meta: SnapshotMeta = decode(&head.meta)?;
        if history::predates_recovery(meta.last_log_id, core.applied_index()) {
            return Err(history::predates_recovery_error());
        }
        let to_storage_error =
            |e: std::io::Error| Status::resource_exhausted(format!("the snapshot cannot be stored: {e}"));
        let unique_id = rand::random();
        let mut receiver = Receiver::begin(&core.raft_dir, unique_id).map_err(to_storage_error)?;
        let mut received_bytes = 0u64;
        while let Some(chunk) = stream.message().await? {
            let Some(Part::Data(data)) = chunk.part else {
                return Err(Status::invalid_argument("a snapshot must have only one header"));
            };
            received_bytes += data.len() as u64;
            receiver.write(&data).map_err(to_storage_error)?;
        }
        if received_bytes != head.length {
            return Err(Status::data_loss("the snapshot is truncated"));
        }
        let result = basalt_runtime::spawn_blocking("raft-snapshot-receive", move || receiver.finish()).await;
        let snapshot = result.map_err(|e| Status::internal(e.to_string()))?.map_err(to_storage_error)?;
        encode_reply(
            &core.raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await.map_err(engine_stopped_error)?,
        )
    }

    type FollowStream = Pin<Box<dyn Stream<Item = Result<FollowReply, Status>> + Send>>;

    /// Streams the committed entries to a spare member.
    async fn follow(&self, request: Request<FollowRequest>) -> Result<Response<Self::FollowStream>, Status> {
        let certificate = certificate(&request).cloned();
        let follow_request = request.into_inner();
        let core = self.authorize(certificate.as_ref(), follow_request.from, follow_request.sender_level)?;
        let service = Service(Arc::clone(&self.0));
        if !self.0.current_view().members.contains_key(&NodeId(follow_request.from)) {
            // `authorize` lets the holder of any certificate from the CA claim an id that was never assigned. Such a
            // caller must not get the log, which contains the cluster's secrets.
            return Err(Status::failed_precondition(format!("member {} is not known here", follow_request.from)));
        }
        let check_access =
            move || service.authorize(certificate.as_ref(), follow_request.from, follow_request.sender_level).map(drop);
        Ok(Response::new(Box::pin(relay::entry_stream(core, follow_request, check_access))))
    }

    async fn propose(&self, request: Request<ProposeRequest>) -> Result<Response<ProposeReply>, Status> {
        let core = self.authorize(certificate(&request), request.get_ref().from, request.get_ref().sender_level)?;
        let caller_id = request.get_ref().from;
        // The caller waits for the result of its proposal, so messages to it must not be delayed.
        core.dialer.mark_urgent(caller_id);
        let reply = self.0.handle_forwarded_proposal(&core, request.into_inner()).await?;
        // Mark the caller again, in case the commit was slow and the mark has expired.
        core.dialer.mark_urgent(caller_id);
        Ok(Response::new(reply))
    }

    async fn read_index(&self, request: Request<ReadIndexRequest>) -> Result<Response<ReadIndexReply>, Status> {
        let core = self.authorize(certificate(&request), request.get_ref().from, request.get_ref().sender_level)?;
        core.dialer.mark_urgent(request.get_ref().from);
        Ok(Response::new(core.read_index_reply().await))
    }
}
