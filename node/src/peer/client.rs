//! The client side of the cluster port: usually one connection per request, over mutual TLS with resumed sessions. All
//! requests to other members use this client, except those of Raft and the join request. The join request is sent
//! before a host has an identity, which is its certificate and key as a member.
//!
//! **Deadlines.** Connecting takes at most [`CONNECT_TIMEOUT`]. Waiting for a response ends if the member goes offline;
//! callers that know how long a response may take set their own deadline. Once the head of the response has arrived,
//! its body or the upgraded connection (exec, console, events) has no time limit.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use async_trait::async_trait;
use axum::body::Body;
use basalt_model::{Cluster, MemberName, NodeId};
use basalt_port::PortError;
use basalt_port::peers::Peers;
use basalt_raft::tls::Handshakes;
use basalt_remote::https;
use basalt_runtime::{OnPanic, Supervisor, error_chain};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::header::{CONNECTION, CONTENT_TYPE, HOST, HeaderName, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderValue, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Time limit for connecting to another member, handshakes included.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval at which a request that waits for its response checks whether the member is offline. A member that has just
/// come back is still marked offline and has this long to respond.
const OFFLINE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum size of a JSON response, in bytes.
const MAX_RESPONSE_SIZE: usize = 64 << 20;

/// Sends requests to other members.
#[derive(Debug)]
pub struct PeerClient {
    pub(super) cluster: Arc<dyn Cluster>,
    supervisor: Supervisor,
    /// `None` until this node has an identity.
    tls: ArcSwapOption<rustls::ClientConfig>,
    /// The TLS handshakes in progress.
    handshakes: Handshakes,
}

/// An open connection to another member.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) node: NodeId,
    name: MemberName,
    sender: SendRequest<Body>,
}

impl PeerClient {
    /// Creates a client that cannot reach any member until [`PeerClient::set_identity`] is called.
    pub fn new(cluster: Arc<dyn Cluster>, supervisor: Supervisor) -> Self {
        PeerClient { cluster, supervisor, tls: ArcSwapOption::empty(), handshakes: Handshakes::default() }
    }

    /// Sets the identity that this node presents to other members.
    pub fn set_identity(&self, tls: Arc<rustls::ClientConfig>) {
        self.tls.store(Some(tls));
    }

    /// Replaces the identity, and returns once no handshake presents the previous identity.
    pub(crate) async fn replace_identity(&self, tls: Arc<rustls::ClientConfig>) {
        self.set_identity(tls);
        self.handshakes.wait_for_earlier(CONNECT_TIMEOUT).await;
    }

    /// Sends `request`, whose URI is a path, and returns the head of the response; the body streams.
    ///
    /// # Errors
    /// The member cannot be reached, or went offline before it answered.
    pub async fn send(&self, node: NodeId, request: Request<Body>) -> Result<Response<Incoming>, PortError> {
        self.send_over(&mut self.connect(node).await?, request).await
    }

    /// Opens a connection, which can carry one request after the other.
    pub(super) async fn connect(&self, node: NodeId) -> Result<Connection, PortError> {
        let view = self.cluster.view();
        let member = view.members.get(&node).ok_or_else(|| PortError::Unavailable(format!("no member {node}")))?;
        let unreachable = |why: String| unreachable_error(&member.name, &why);
        let _handshake = self.handshakes.begin();
        let tls = self.tls.load_full().ok_or_else(|| unreachable("this node is not part of a cluster".into()))?;
        let server_name = basalt_raft::pki::node_server_name(node);
        let open_result = https::open(&member.announced.cluster_address, server_name, tls, CONNECT_TIMEOUT).await;
        let (sender, connection_future) = open_result.map_err(|e| unreachable(describe_failure(&e)))?;
        self.supervisor.spawn("peer connection", OnPanic::Log, async move {
            if let Err(error) = connection_future.with_upgrades().await {
                tracing::debug!(%error, "connection to another member ended");
            }
        });
        Ok(Connection { node, name: member.name.clone(), sender })
    }

    /// Like [`PeerClient::send`], over an open connection. The body of the previous response must have been read.
    pub(super) async fn send_over(
        &self,
        Connection { node, name, sender }: &mut Connection,
        mut request: Request<Body>,
    ) -> Result<Response<Incoming>, PortError> {
        // HTTP/1.1 requires a host; members ignore it.
        request.headers_mut().insert(HOST, HeaderValue::from_static("member"));
        let exchange = async {
            sender.ready().await?;
            sender.send_request(request).await
        };
        tokio::select! {
            response = exchange => response.map_err(|e| unreachable_error(name, &describe_failure(&e))),
            () = self.wait_until_offline(*node) => Err(unreachable_error(name, "it went offline before it answered")),
        }
    }

    /// Returns the name of a member, or its node id if it was removed.
    pub(super) fn member_name(&self, node: NodeId) -> String {
        self.cluster.view().members.get(&node).map_or_else(|| node.to_string(), |member| member.name.to_string())
    }

    async fn wait_until_offline(&self, node: NodeId) {
        loop {
            tokio::time::sleep(OFFLINE_CHECK_INTERVAL).await;
            if !self.cluster.view().is_online(node) {
                return;
            }
        }
    }

    /// Sends `body` as JSON, and reads a response of any status and at most `max_size` bytes.
    pub(crate) async fn post<T: Serialize + Sync>(
        &self,
        node: NodeId,
        path: &str,
        body: &T,
        max_size: usize,
    ) -> Result<Response<Bytes>, PortError> {
        read(self.send(node, post_json(path, body)?).await?, max_size).await
    }

    /// Sends a GET, and reads a response of any status and at most `max_size` bytes.
    pub(super) async fn get(&self, node: NodeId, path: &str, max_size: usize) -> Result<Response<Bytes>, PortError> {
        let request = Request::get(path).body(Body::empty()).map_err(|e| PortError::Internal(e.to_string()))?;
        read(self.send(node, request).await?, max_size).await
    }

    /// Sends a GET and parses the JSON response; takes at most `timeout`.
    pub async fn get_json<T: DeserializeOwned>(
        &self,
        node: NodeId,
        path: &str,
        timeout: Duration,
    ) -> Result<T, PortError> {
        let timeout_error = |_| PortError::Unavailable(format!("member {node} did not answer in time"));
        let response =
            tokio::time::timeout(timeout, self.get(node, path, MAX_RESPONSE_SIZE)).await.map_err(timeout_error)??;
        if !response.status().is_success() {
            return Err(PortError::Unavailable(format!("member {node} answered {}", response.status())));
        }
        parse_json(&response)
    }

    /// Sends a GET to all other members that are online and selected, in parallel. Passes each response to `receive` as
    /// it arrives, and skips the members that do not respond within `timeout`.
    pub(super) async fn get_json_from_others<T: DeserializeOwned>(
        &self,
        path: &str,
        timeout: Duration,
        is_selected: impl Fn(NodeId) -> bool,
        mut receive: impl FnMut(NodeId, T),
    ) {
        let mut responses = FuturesUnordered::new();
        for node in self.cluster.view().online_members_except(self.cluster.raft_status().local_id) {
            if is_selected(node) {
                responses.push(async move { (node, self.get_json::<T>(node, path, timeout).await) });
            }
        }
        while let Some((node, response)) = responses.next().await {
            match response {
                Ok(response) => receive(node, response),
                Err(error) => tracing::debug!(%node, path, %error, "skipping a member that gave no answer"),
            }
        }
    }
}

/// Reads the body of a response, which may have at most `max_size` bytes.
pub(super) async fn read(response: Response<Incoming>, max_size: usize) -> Result<Response<Bytes>, PortError> {
    let (head, body) = response.into_parts();
    let body = axum::body::to_bytes(Body::new(body), max_size).await;
    Ok(Response::from_parts(head, body.map_err(|error| PortError::Unavailable(error_chain(&error)))?))
}

/// Parses the body of a response as JSON.
pub(crate) fn parse_json<T: DeserializeOwned>(response: &Response<Bytes>) -> Result<T, PortError> {
    serde_json::from_slice(response.body()).map_err(|error| PortError::Internal(error.to_string()))
}

/// Builds a POST of `body` as JSON.
pub(super) fn post_json(path: &str, body: &impl Serialize) -> Result<Request<Body>, PortError> {
    let json = serde_json::to_vec(body).map_err(|e| PortError::Internal(e.to_string()))?;
    let request = Request::post(path).header(CONTENT_TYPE, "application/json").body(Body::from(json));
    request.map_err(|e| PortError::Internal(e.to_string()))
}

/// Describes why a connection failed. For an unexpected end of the connection, it replaces the TLS library's message,
/// which is written for programmers.
pub(super) fn describe_failure(error: &(dyn std::error::Error + 'static)) -> String {
    let mut causes = std::iter::successors(Some(error), |&error| error.source());
    let is_unexpected_eof = |error: &std::io::Error| error.kind() == std::io::ErrorKind::UnexpectedEof;
    if causes.any(|error| error.downcast_ref().is_some_and(is_unexpected_eof)) {
        "it closed the connection, possibly for a restart".into()
    } else {
        error_chain(error)
    }
}

fn unreachable_error(name: &MemberName, why: &str) -> PortError {
    PortError::Unavailable(format!("member {name} cannot be reached: {why}"))
}

/// Removes headers that apply to a single connection. `Upgrade` and its `Connection` stay if the request is an upgrade.
fn strip_hop_headers(headers: &mut http::HeaderMap, is_upgrade: bool) {
    let keep_alive = HeaderName::from_static("keep-alive");
    for name in [&TRANSFER_ENCODING, &keep_alive] {
        headers.remove(name);
    }
    if !is_upgrade {
        headers.remove(CONNECTION);
        headers.remove(UPGRADE);
    }
}

#[async_trait]
impl Peers for PeerClient {
    async fn forward(&self, node: NodeId, request: Request<Body>) -> Result<Response<Body>, PortError> {
        let is_upgrade = request.headers().contains_key(UPGRADE);
        let (mut head, body) = request.into_parts();
        let path = head.uri.path_and_query().map_or("/", |p| p.as_str()).to_owned();
        head.uri = path.parse().map_err(|_| PortError::Invalid("the path cannot be forwarded".into()))?;
        head.version = http::Version::HTTP_11;
        strip_hop_headers(&mut head.headers, is_upgrade);
        let response = self.send(node, Request::from_parts(head, body)).await?;
        let (mut head, body) = response.into_parts();
        if head.status == StatusCode::SWITCHING_PROTOCOLS {
            // The response's extensions hold the upgraded connection to the member. The API joins it to the client's
            // connection.
            return Ok(Response::from_parts(head, Body::empty()));
        }
        let is_upgrade_accepted = false;
        strip_hop_headers(&mut head.headers, is_upgrade_accepted);
        Ok(Response::from_parts(head, Body::new(body)))
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn a_connection_that_is_cut_off_is_explained_without_the_text_of_the_library() {
        let cut_off = io::Error::new(io::ErrorKind::UnexpectedEof, "peer closed connection: https://docs.rs/rustls");
        assert_eq!(describe_failure(&cut_off), "it closed the connection, possibly for a restart");
        assert_eq!(describe_failure(&io::Error::other("no route")), "no route");
    }
}
