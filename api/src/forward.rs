//! Forwards a request, including websockets, to the member that can answer it. Redirects are never used, because a
//! client has pinned the server certificate only for the address that it knows.
//!
//! A response to a change is passed on only once this member has applied the change too: see [`crate::applied`].

use axum::extract::Request;
use axum::response::Response;
use basalt_model::{NodeId, Version};
use basalt_service::identity::{Identity, local_login};
use http::{HeaderValue, Method, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;

use crate::api::Api;
use crate::applied::{self, APPLIED_VERSION_HEADER, SENDER_VERSION_HEADER};
use crate::error::Error;
use crate::reply::Reply;
use crate::rules::{Consistency, Rules};

/// Size of the buffer for each direction of a forwarded stream.
const STREAM_BUFFER_BYTES: usize = 64 << 10;

impl Api {
    /// Forwards the `request` of `caller` to `node`. If the request changes the cluster's state, waits until this
    /// member has applied the change.
    ///
    /// # Errors
    /// The member cannot be reached, or the request was already forwarded.
    pub(crate) async fn forward(&self, caller: &Identity, node: NodeId, mut request: Request) -> Reply {
        if may_change_state(&request) {
            return self.forward_and_catch_up(caller, node, request).await;
        }
        request.headers_mut().remove(APPLIED_VERSION_HEADER);
        self.proxy_to_member(caller, node, request).await.map(|(response, _)| response)
    }

    /// Forwards a request and, if it succeeds, waits until this member has applied the state version that `node`
    /// reports.
    pub(crate) async fn forward_and_catch_up(&self, caller: &Identity, node: NodeId, mut request: Request) -> Reply {
        // The placeholder value asks the other member to report the version that it has applied.
        request.headers_mut().insert(APPLIED_VERSION_HEADER, HeaderValue::from_static("?"));
        let (response, version) = self.proxy_to_member(caller, node, request).await?;
        if let Some(version) = version
            && response.status().is_success()
        {
            applied::catch_up(&*self.tasks.cluster, version).await;
        }
        Ok(response)
    }

    /// Sends the request to `node`, and relays the stream if the connection is upgraded. Returns the response and, if
    /// the request asks for it, the state version that `node` had applied.
    async fn proxy_to_member(
        &self,
        caller: &Identity,
        node: NodeId,
        mut request: Request,
    ) -> Result<(Response, Option<Version>), Error> {
        let client = request.extensions_mut().remove::<OnUpgrade>();
        // This header makes the other member wait until it has applied this member's state version. It is set only for
        // requests from clients, to which the router attaches `Rules`. Requests that this member makes itself have
        // short deadlines, and cannot afford the wait.
        if request.extensions().get::<Rules>().is_some() {
            request.headers_mut().insert(SENDER_VERSION_HEADER, HeaderValue::from(self.tasks.view().version.0));
        }
        let mut response = self.send_to_member(caller, node, request).await?;
        let version = applied::take_version(response.headers_mut());
        if response.status() == StatusCode::SWITCHING_PROTOCOLS
            && let Some(client) = client
        {
            let server = hyper::upgrade::on(&mut response);
            // A local login exists only in this member's memory, so this member must end the stream when the login
            // ends.
            let login = caller.local_login.clone();
            self.tasks.spawner.spawn("api proxied stream", async move {
                match tokio::try_join!(client, server) {
                    Ok((client, server)) => {
                        let mut client = TokioIo::new(client);
                        let mut server = TokioIo::new(server);
                        // The stream ends when either side disconnects. An error is ignored, because it cannot be
                        // reported to the client.
                        let copy = tokio::io::copy_bidirectional_with_sizes(
                            &mut client,
                            &mut server,
                            STREAM_BUFFER_BYTES,
                            STREAM_BUFFER_BYTES,
                        );
                        tokio::select! {
                            _ = copy => {}
                            () = local_login::wait_until_ended(login) => {}
                        }
                    }
                    Err(error) => tracing::debug!(%error, "cannot start a proxied stream"),
                }
            });
        }
        Ok((response, version))
    }
}

/// Whether a request may change the cluster's state. Routes with `Consistency::Local`, which only read this member's
/// copy of the state, never do. A request without the `Rules` of a route was made by this member itself.
fn may_change_state(request: &Request) -> bool {
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    let is_local = request.extensions().get::<Rules>().is_some_and(|rules| rules.consistency == Consistency::Local);
    !is_read && !is_local
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;
    use crate::rules::{Access, Need, ServedWithoutCluster};

    #[test]
    fn only_changes_of_the_state_wait_for_it() {
        let request = |method: Method, consistency: Option<Consistency>| {
            let mut request = Request::builder().method(method).body(Body::empty()).unwrap();
            if let Some(consistency) = consistency {
                let without_cluster = ServedWithoutCluster::Nobody;
                request.extensions_mut().insert(Rules {
                    access: Access::Unrestricted,
                    need: Need::EditCluster,
                    consistency,
                    served_without_cluster: without_cluster,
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
            assert_eq!(may_change_state(&request(method.clone(), consistency)), waits, "{method} {consistency:?}");
        }
    }
}
