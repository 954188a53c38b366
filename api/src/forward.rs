//! Forwards a request, including websockets, to the member that can answer it. Redirects are never used: clients would
//! lose the certificate that they pinned.
//!
//! A response to a change is passed on only once this member has applied the change too: see [`crate::applied`].

use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::response::Response;
use basalt_model::{NodeId, Version};
use http::header::HOST;
use http::{HeaderValue, Method, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;

use crate::api::Api;
use crate::applied::{self, APPLIED};
use crate::auth::{FORWARDED, Identity};
use crate::call::Call;
use crate::error::Error;
use crate::reply::Reply;
use crate::route::{Consistency, Rules};

/// Limits on another member's response in `Call::ask`: time, and size in bytes.
const ANSWER_DEADLINE: Duration = Duration::from_secs(3);
const ANSWER: usize = 8 << 20;

impl Call {
    /// Forwards `request` to `node` with the caller's identity.
    ///
    /// # Errors
    /// The member cannot be reached.
    pub(crate) async fn forward(&self, node: NodeId, request: Request) -> Reply {
        send(&self.api, &self.who, node, request).await
    }

    /// Forwards a request that reads an operation. The response may say that the operation has ended, so its result must
    /// be visible here.
    ///
    /// # Errors
    /// The member cannot be reached.
    pub(crate) async fn forward_to_operation(&self, node: NodeId, request: Request) -> Reply {
        send_and_catch_up(&self.api, &self.who, node, request).await
    }

    /// Requests `path` from another member and returns the body. Time and size are limited.
    ///
    /// # Errors
    /// The member cannot be reached, does not answer in time, or refuses.
    pub(crate) async fn ask(&self, node: NodeId, path: &str) -> Result<Bytes, Error> {
        let asked = async {
            let request = Request::get(path)
                .header(HOST, "basalt")
                .body(Body::empty())
                .map_err(|e| Error::Internal(e.to_string()))?;
            let response = self.forward(node, request).await?;
            if !response.status().is_success() {
                return Err(Error::Internal(format!("the member returned {}", response.status())));
            }
            let bytes = axum::body::to_bytes(response.into_body(), ANSWER).await;
            bytes.map_err(|e| Error::Internal(e.to_string()))
        };
        let late = || Error::Unavailable("the member did not answer in time".into());
        tokio::time::timeout(ANSWER_DEADLINE, asked).await.map_err(|_| late())?
    }

    /// Forwards `request` if `target=` names another member; returns it if it is meant for this one.
    ///
    /// # Errors
    /// The member does not exist or cannot be reached.
    pub(crate) async fn to_target(&self, request: Request) -> Result<Result<Response, Request>, Error> {
        match self.other_target()? {
            Some(node) if !self.who.from_member => self.forward(node, request).await.map(Ok),
            Some(_) | None => Ok(Err(request)),
        }
    }
}

/// Forwards `request` from `who` to `node`. If it changes the cluster's state, waits until the change is visible here.
///
/// # Errors
/// The member cannot be reached, or the request was already forwarded.
pub(crate) async fn send(api: &Api, who: &Identity, node: NodeId, mut request: Request) -> Reply {
    if changes_state(&request) {
        return send_and_catch_up(api, who, node, request).await;
    }
    request.headers_mut().remove(APPLIED);
    exchange(api, who, node, request).await.map(|(response, _)| response)
}

/// Whether a request may change the cluster's state. Requests without rules were made by this member.
fn changes_state(request: &Request) -> bool {
    let reads = matches!(*request.method(), Method::GET | Method::HEAD);
    let local = request.extensions().get::<Rules>().is_some_and(|rules| rules.consistency == Consistency::Local);
    !reads && !local
}

async fn send_and_catch_up(api: &Api, who: &Identity, node: NodeId, mut request: Request) -> Reply {
    request.headers_mut().insert(APPLIED, HeaderValue::from_static("?"));
    let (response, version) = exchange(api, who, node, request).await?;
    if response.status().is_success() {
        applied::catch_up(&*api.tasks.cluster, version).await;
    }
    Ok(response)
}

/// Returns the response, and the version that `node` had applied if the request asks for it.
async fn exchange(
    api: &Api,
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
    let mut response = api.ports.peers.forward(node, request).await.map_err(|error| {
        tracing::warn!(%node, %error, "cannot forward a request");
        Error::from(error)
    })?;
    let version = applied::take(response.headers_mut());
    if response.status() == StatusCode::SWITCHING_PROTOCOLS
        && let Some(client) = client
    {
        let server = hyper::upgrade::on(&mut response);
        api.tasks.spawner.spawn("api proxied stream", async move {
            match tokio::try_join!(client, server) {
                Ok((client, server)) => {
                    let (mut client, mut server) = (TokioIo::new(client), TokioIo::new(server));
                    // The stream ends when either side disconnects; no client is left to notify.
                    let _ = tokio::io::copy_bidirectional_with_sizes(&mut client, &mut server, 65536, 65536).await;
                }
                Err(error) => tracing::debug!(%error, "cannot start a proxied stream"),
            }
        });
    }
    Ok((response, version))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::{Access, WithoutCluster};

    #[test]
    fn only_changes_of_the_state_wait_for_it() {
        let request = |method: Method, consistency: Option<Consistency>| {
            let mut request = Request::builder().method(method).body(Body::empty()).unwrap();
            if let Some(consistency) = consistency {
                let without_cluster = WithoutCluster::Refused;
                request.extensions_mut().insert(Rules { access: Access::Admin, consistency, without_cluster });
            }
            request
        };
        for (method, consistency, waits) in [
            (Method::GET, None, false),
            (Method::GET, Some(Consistency::Local), false),
            (Method::HEAD, Some(Consistency::Local), false),
            (Method::POST, None, true),
            (Method::PUT, Some(Consistency::InTurn("images")), true),
            (Method::PATCH, Some(Consistency::Merged), true),
            (Method::DELETE, Some(Consistency::Confirmed), true),
            // Programs and files in guests must work without a quorum.
            (Method::POST, Some(Consistency::Local), false),
        ] {
            assert_eq!(changes_state(&request(method.clone(), consistency)), waits, "{method} {consistency:?}");
        }
    }
}
