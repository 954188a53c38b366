//! The handshake by which a new host, the joiner, is admitted to the cluster.
//!
//! ```text
//!  joiner                                   any member, on its API port; the token pins its certificate
//!  1 key + CSR, written to disk
//!  2 POST {secret, name, csr, ..} --------> 3 sign with the CA, propose Join { token, member with the next id }
//!  5 identity written to disk  <----------- 4 { node id, cluster id, certificate, CA certificate }
//!  6 Raft starts, empty; the leader finds the new member in the state and brings it up to date
//! ```
//!
//! **Failure.** If the connection is lost before step 3, nothing has changed and the joiner can retry. If it is lost
//! after step 3, the joiner repeats the request with the key and token on its disk, and gets the same certificate and
//! id. No other host can get them, because only the joiner has the key.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, FromRequest, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use basalt_model::command::MemberCommand;
use basalt_model::member::{Announcement, Duty, Health, Member};
use basalt_model::{Cluster, Command, Fingerprint, MemberName, NodeId, ProposeError, Rejected, TokenId};
use basalt_port::{JoinTicket, PortError};
use basalt_raft::{NodeIdentity, pki};
use basalt_runtime::clock::Clock;
use basalt_runtime::{block_in_place, fs};
use http::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// Maximum size of a request in bytes. The route needs no authentication, so anybody can send a request.
const MAX_REQUEST_SIZE: usize = 16 * 1024;
/// Number of times that a member proposes a join before it gives up.
const MAX_JOIN_PROPOSALS: usize = 8;
/// Time limit for a request to arrive.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Request of a joiner.
#[derive(Debug, Serialize, Deserialize)]
pub struct JoinRequest {
    /// `<token id>:<secret>`.
    pub secret: String,
    pub name: MemberName,
    /// The certificate signing request, in PEM.
    pub csr: String,
    /// The joiner's description of its host, such as its addresses.
    pub announcement: Announcement,
}

/// Reply to an admitted joiner.
#[derive(Debug, Serialize, Deserialize)]
pub struct JoinReply {
    pub node_id: NodeId,
    pub cluster_id: uuid::Uuid,
    pub certificate: String,
    pub ca_certificate: String,
}

/// Admits joiners to the cluster.
#[derive(Debug, Clone)]
pub struct Admission {
    pub cluster: Arc<dyn Cluster>,
    pub clock: Clock,
}

/// Returns the join route, which is served on the API port. The body of a refusal is plain text.
pub fn routes(admission: Admission) -> Router {
    async fn join(State(admission): State<Admission>, request: Request) -> Response {
        let join_request =
            match tokio::time::timeout(RECEIVE_TIMEOUT, Json::<JoinRequest>::from_request(request, &())).await {
                Ok(Ok(Json(join_request))) => join_request,
                Ok(Err(refusal)) => return refusal.into_response(),
                Err(_) => return (StatusCode::REQUEST_TIMEOUT, "the request did not arrive in time").into_response(),
            };
        let name = join_request.name.clone();
        match admission.admit(join_request).await {
            Ok(reply) => {
                tracing::info!(member = %name, id = %reply.node_id, "admitted");
                Json(reply).into_response()
            }
            Err((status, why)) => {
                tracing::warn!(member = %name, %why, "refused to join");
                (status, why).into_response()
            }
        }
    }
    Router::new().route(super::JOIN, post(join)).layer(DefaultBodyLimit::max(MAX_REQUEST_SIZE)).with_state(admission)
}

type Refusal = (StatusCode, String);

fn forbidden(why: impl ToString) -> Refusal {
    (StatusCode::FORBIDDEN, why.to_string())
}

fn unavailable(why: impl ToString) -> Refusal {
    (StatusCode::SERVICE_UNAVAILABLE, why.to_string())
}

/// Parses `<token id>:<secret>`. Returns the id, and the hash of the secret in the form that the state stores.
pub fn hash_secret(secret: &str) -> Option<(TokenId, Fingerprint)> {
    let (id, secret) = secret.split_once(':')?;
    let hex: String = Sha256::digest(secret).iter().map(|byte| format!("{byte:02x}")).collect();
    Some((id.parse().ok()?, Fingerprint::new(hex).ok()?))
}

impl Admission {
    async fn admit(&self, request: JoinRequest) -> Result<JoinReply, Refusal> {
        let (token, secret_hash) =
            hash_secret(&request.secret).ok_or_else(|| forbidden("the join token is malformed"))?;
        // Every join takes the next node id, so concurrent joins conflict; a few retries resolve this.
        for _ in 0..MAX_JOIN_PROPOSALS {
            let view = self.cluster.linearizable().await.map_err(unavailable)?;
            // If a member has already joined with this token, only that member's repeated request succeeds.
            if let Some(member) = view.members.values().find(|m| m.join_secret_hash.as_ref() == Some(&secret_hash)) {
                return if member.name == request.name && is_same_key(&member.certificate_pem, &request.csr) {
                    Ok(join_reply(&view, member))
                } else {
                    Err(forbidden("the token is not valid: it has already been used"))
                };
            }
            view.check_no_ca_rotation().map_err(forbidden)?;
            let member = self.new_member(&view, &request, &secret_hash)?;
            let reply = join_reply(&view, &member);
            let now = self.clock.now();
            let command =
                MemberCommand::Join { token, secret_hash: secret_hash.clone(), member: Box::new(member), at: now };
            match self.cluster.propose(Command::Member(command)).await {
                Ok(_) => return Ok(reply),
                Err(ProposeError::Rejected(Rejected::Stale(_)) | ProposeError::Unknown(_)) => {}
                Err(ProposeError::Rejected(why)) => return Err(forbidden(why)),
                Err(error @ (ProposeError::NoLeader(_) | ProposeError::Storage(_))) => return Err(unavailable(error)),
            }
        }
        Err(unavailable("the cluster is too busy to admit a member: try again"))
    }

    fn new_member(
        &self,
        view: &basalt_model::StateView,
        request: &JoinRequest,
        secret_hash: &Fingerprint,
    ) -> Result<Member, Refusal> {
        let id = NodeId(view.next_node_id);
        let certificate_pem = pki::sign_node(&view.secrets, &request.csr, id, &request.name).map_err(forbidden)?;
        Ok(Member {
            id,
            name: request.name.clone(),
            certificate_fingerprint: pki::fingerprint(&certificate_pem).map_err(forbidden)?,
            certificate_pem,
            joined_at: self.clock.now(),
            join_secret_hash: Some(secret_hash.clone()),
            // The member is admitted, but has not responded yet.
            awaits_first_contact: true,
            // The member is not evacuated, so instances may be placed on it.
            duty: Duty::Active,
            evacuation_order: None,
            // No evacuation plan assigns this member's instances to other members.
            planned_members: Default::default(),
            health: Health::Online,
            failure_domain: "default".into(),
            description: String::new(),
            groups: Default::default(),
            roles: Default::default(),
            config: Default::default(),
            announced: request.announcement.clone(),
        })
    }
}

fn join_reply(view: &basalt_model::StateView, member: &Member) -> JoinReply {
    JoinReply {
        node_id: member.id,
        cluster_id: view.cluster_id,
        certificate: member.certificate_pem.clone(),
        ca_certificate: view.secrets.ca_certificate.clone(),
    }
}

/// Whether a certificate and a signing request are for the same key.
fn is_same_key(certificate: &str, csr: &str) -> bool {
    use x509_parser::prelude::{FromDer, X509Certificate, X509CertificationRequest};
    let to_der = |text: &str| x509_parser::pem::parse_x509_pem(text.as_bytes()).ok().map(|(_, pem)| pem.contents);
    let (Some(certificate), Some(csr)) = (to_der(certificate), to_der(csr)) else { return false };
    let (Ok((_, certificate)), Ok((_, csr))) =
        (X509Certificate::from_der(&certificate), X509CertificationRequest::from_der(&csr))
    else {
        return false;
    };
    certificate.public_key().raw == csr.certification_request_info.subject_pki.raw
}

/// Data that a joiner stores on disk before it sends the request.
#[derive(Serialize, Deserialize)]
struct Attempt {
    secret: String,
    name: MemberName,
    key: String,
    csr: String,
}

/// Sends the join request to the members that `ticket`, the decoded join token, lists, until one admits this host.
/// Returns this host's new identity.
pub async fn request_admission(
    identity_dir: &Path,
    ticket: &JoinTicket,
    name: MemberName,
    announcement: Announcement,
) -> Result<NodeIdentity, PortError> {
    let attempt = load_or_create_attempt(identity_dir, ticket, &name)?;
    let request = JoinRequest { secret: ticket.secret.clone(), name, csr: attempt.csr, announcement };
    let body = serde_json::to_vec(&request).map_err(|e| PortError::Internal(e.to_string()))?;
    let mut reasons = Vec::new();
    for address in &ticket.addresses {
        match post_to(address, ticket, body.clone()).await {
            Ok(reply) => {
                return Ok(NodeIdentity {
                    node_id: reply.node_id,
                    cluster_id: reply.cluster_id,
                    key: attempt.key,
                    certificate: reply.certificate,
                    ca_certificate: reply.ca_certificate,
                    // Only set during a rotation of the CA.
                    next_key_and_certificate: None,
                });
            }
            Err(error @ (PortError::Invalid(_) | PortError::Conflict(_))) => return Err(error),
            Err(error) => reasons.push(format!("{address}: {error}")),
        }
    }
    Err(PortError::Unavailable(format!("no member listed in the token could admit this host: {}", reasons.join("; "))))
}

/// Deletes the stored attempt, after the identity has been written to disk.
pub fn remove_attempt(identity_dir: &Path) {
    let _ = fs::remove_file(attempt_file(identity_dir));
}

fn attempt_file(identity_dir: &Path) -> PathBuf {
    identity_dir.join("joining.json")
}

/// Returns the attempt on disk if it is for this ticket, else creates a new one.
fn load_or_create_attempt(identity_dir: &Path, ticket: &JoinTicket, name: &MemberName) -> Result<Attempt, PortError> {
    block_in_place(|| {
        use std::io::Write;
        use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
        let io_error = |e: std::io::Error| PortError::Internal(format!("{}: {e}", identity_dir.display()));
        let path = attempt_file(identity_dir);
        let stored_attempt = std::fs::read(&path).ok().and_then(|bytes| serde_json::from_slice::<Attempt>(&bytes).ok());
        if let Some(stored_attempt) = stored_attempt
            .filter(|stored_attempt| stored_attempt.secret == ticket.secret && stored_attempt.name == *name)
        {
            return Ok(stored_attempt);
        }
        let key_request = pki::node_request(name).map_err(|e| PortError::Internal(e.to_string()))?;
        let attempt =
            Attempt { secret: ticket.secret.clone(), name: name.clone(), key: key_request.key, csr: key_request.csr };
        let json = serde_json::to_vec(&attempt).map_err(|e| PortError::Internal(e.to_string()))?;
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(identity_dir).map_err(io_error)?;
        let mut file = std::fs::OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&path)
            .map_err(io_error)?;
        file.write_all(&json).and_then(|()| file.sync_all()).map_err(io_error)?;
        Ok(attempt)
    })
}

async fn post_to(address: &str, ticket: &JoinTicket, body: Vec<u8>) -> Result<JoinReply, PortError> {
    let unreachable_error = |e: basalt_client::Error| PortError::Unavailable(e.to_string());
    let client = basalt_client::Client::https(address, ticket.fingerprint.as_str(), None).map_err(unreachable_error)?;
    let response = client.send_raw(Method::POST, super::JOIN, Some(body)).await.map_err(unreachable_error)?;
    let body_text = || String::from_utf8_lossy(&response.body).into_owned();
    match response.status.as_u16() {
        200 => serde_json::from_slice(&response.body).map_err(|e| PortError::Unavailable(e.to_string())),
        403 => Err(PortError::Conflict(body_text())),
        400..500 => Err(PortError::Invalid(body_text())),
        _ => Err(PortError::Unavailable(body_text())),
    }
}
