//! Forwards a request, including websockets, to the member that can answer it. Redirects are never used: clients would
//! lose the certificate that they pinned.
//!
//! A response to a change is passed on only once this member has applied the change too: see [`crate::applied`].

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::response::Response;
use basalt_model::{NodeId, ProjectName, Version};
use basalt_port::HostPart;
use basalt_service::TaskContext;
use basalt_service::identity::{Identity, local_login};
use basalt_service::members::{Answer, Errors, Members};
use basalt_types::envelope::Envelope;
use basalt_types::network::Lease;
use http::header::HOST;
use http::{HeaderValue, Method, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;

use crate::applied::{self, APPLIED, SEEN};
use crate::error::Error;
use crate::peers::Peers;
use crate::reply::Reply;
use crate::rules::{Consistency, Rules};

/// Header that passes the original caller between members.
pub(crate) const FORWARDED: &str = "x-basalt-forwarded";
/// Limits on the response to a request that this member makes itself: time, and size in bytes.
const ANSWER_DEADLINE: Duration = Duration::from_secs(3);
const MAX_ANSWER: usize = 16 << 20;

/// Sends requests to other members on behalf of a caller.
#[derive(Clone)]
pub(crate) struct Forwarder {
    pub(crate) tasks: Arc<TaskContext>,
    pub(crate) peers: Arc<dyn Peers>,
}

impl Forwarder {
    /// Forwards `request` from `who` to `node`. If it changes the cluster's state, waits until the change is visible here.
    ///
    /// # Errors
    /// The member cannot be reached, or the request was already forwarded.
    pub(crate) async fn send(&self, who: &Identity, node: NodeId, mut request: Request) -> Reply {
        if changes_state(&request) {
            return self.send_and_catch_up(who, node, request).await;
        }
        request.headers_mut().remove(APPLIED);
        self.exchange(who, node, request).await.map(|(response, _)| response)
    }

    pub(crate) async fn send_and_catch_up(&self, who: &Identity, node: NodeId, mut request: Request) -> Reply {
        request.headers_mut().insert(APPLIED, HeaderValue::from_static("?"));
        let (response, version) = self.exchange(who, node, request).await?;
        if let Some(version) = version
            && response.status().is_success()
        {
            applied::catch_up(&*self.tasks.cluster, version).await;
        }
        Ok(response)
    }

    /// Returns the response, and the version that `node` had applied if the request asks for it.
    async fn exchange(
        &self,
        who: &Identity,
        node: NodeId,
        mut request: Request,
    ) -> Result<(Response, Option<Version>), Error> {
        if who.from_member {
            // The sender expected the answer here. Two members that disagree must not bounce the request back and forth.
            return Err(Error::Unavailable("the member responsible for this request is changing: try again".into()));
        }
        let client = request.extensions_mut().remove::<OnUpgrade>();
        let identity = HeaderValue::from_str(&who.encode()).map_err(|e| Error::Internal(e.to_string()))?;
        request.headers_mut().insert(FORWARDED, identity);
        // Requests that this member makes itself have no rules, and short deadlines.
        if request.extensions().get::<Rules>().is_some() {
            request.headers_mut().insert(SEEN, HeaderValue::from(self.tasks.view().version.0));
        }
        let mut response = self.peers.forward(node, request).await.map_err(|error| {
            tracing::warn!(%node, %error, "cannot forward a request");
            Error::from(error)
        })?;
        let version = applied::take(response.headers_mut());
        if response.status() == StatusCode::SWITCHING_PROTOCOLS
            && let Some(client) = client
        {
            let server = hyper::upgrade::on(&mut response);
            let login = who.local_login.clone();
            self.tasks.spawner.spawn("api proxied stream", async move {
                match tokio::try_join!(client, server) {
                    Ok((client, server)) => {
                        let mut client = TokioIo::new(client);
                        let mut server = TokioIo::new(server);
                        // The stream ends when either side disconnects; no client is left to notify.
                        tokio::select! {
                            _ = tokio::io::copy_bidirectional_with_sizes(&mut client, &mut server, 65536, 65536) => {}
                            () = local_login::ended(login) => {}
                        }
                    }
                    Err(error) => tracing::debug!(%error, "cannot start a proxied stream"),
                }
            });
        }
        Ok((response, version))
    }

    /// Requests `path` from another member, and returns the status and the body.
    pub(crate) async fn get(&self, who: &Identity, node: NodeId, path: &str) -> Result<(StatusCode, Bytes), Error> {
        let request = Request::get(path).header(HOST, "basalt").body(Body::empty()).map_err(internal)?;
        let response = self.send(who, node, request).await?;
        Ok((response.status(), axum::body::to_bytes(response.into_body(), MAX_ANSWER).await.map_err(internal)?))
    }

    /// Like [`Forwarder::get`], but fails unless the member responds with success in time.
    pub(crate) async fn ask(&self, who: &Identity, node: NodeId, path: &str) -> Result<Bytes, Error> {
        let late = |_| Error::Unavailable("the member did not answer in time".into());
        let (status, bytes) =
            tokio::time::timeout(ANSWER_DEADLINE, self.get(who, node, path)).await.map_err(late)??;
        if status.is_success() { Ok(bytes) } else { Err(internal(format!("the member returned {status}"))) }
    }
}

#[async_trait]
impl Members for Forwarder {
    async fn applied(&self, who: &Identity, node: NodeId, part: HostPart, version: Version) -> Result<Answer, Error> {
        match self.get(who, node, &format!("/1.0/applied/{}/{}", part.as_str(), version.0)).await? {
            (status, bytes) if status.is_success() => metadata(&bytes).map(Ok),
            (StatusCode::SERVICE_UNAVAILABLE, bytes) => {
                Ok(Err(serde_json::from_slice::<Envelope<Errors>>(&bytes).map_err(internal)?.error))
            }
            (status, _) => Err(internal(format!("the member returned {status}"))),
        }
    }

    async fn leases(
        &self,
        who: &Identity,
        node: NodeId,
        project: &ProjectName,
        name: &str,
    ) -> Result<Vec<Lease>, Error> {
        metadata(&self.ask(who, node, &format!("/1.0/networks/{name}/leases?project={project}")).await?)
    }
}

/// Returns the result in another member's response.
pub(crate) fn metadata<T: DeserializeOwned + Default>(response: &[u8]) -> Result<T, Error> {
    Ok(serde_json::from_slice::<Envelope<T>>(response).map_err(internal)?.metadata.unwrap_or_default())
}

fn internal(error: impl ToString) -> Error {
    Error::Internal(error.to_string())
}

/// Whether a request may change the cluster's state. Requests without rules were made by this member.
fn changes_state(request: &Request) -> bool {
    let reads = matches!(*request.method(), Method::GET | Method::HEAD);
    let local = request.extensions().get::<Rules>().is_some_and(|rules| rules.consistency == Consistency::Local);
    !reads && !local
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::{Access, Need, WithoutCluster};

    #[test]
    fn only_changes_of_the_state_wait_for_it() {
        let request = |method: Method, consistency: Option<Consistency>| {
            let mut request = Request::builder().method(method).body(Body::empty()).unwrap();
            if let Some(consistency) = consistency {
                let without_cluster = WithoutCluster::Refused;
                request.extensions_mut().insert(Rules {
                    access: Access::Admin,
                    need: Need::Cluster,
                    consistency,
                    without_cluster,
                });
            }
            request
        };
        for (method, consistency, waits) in [
            (Method::GET, None, false),
            (Method::GET, Some(Consistency::Local), false),
            (Method::HEAD, Some(Consistency::Local), false),
            (Method::POST, None, true),
            (Method::PUT, Some(Consistency::Serialized("images")), true),
            (Method::PATCH, Some(Consistency::Merged), true),
            (Method::DELETE, Some(Consistency::Confirmed), true),
            // Programs and files in guests must work without a quorum.
            (Method::POST, Some(Consistency::Local), false),
        ] {
            assert_eq!(changes_state(&request(method.clone(), consistency)), waits, "{method} {consistency:?}");
        }
    }
}
