//! Requests to the API of other members, with the rights of the caller.

use std::time::Duration;

use axum::body::Body;
use axum::http::header::HOST;
use axum::http::{HeaderValue, Request, Response, StatusCode};
use basalt_model::NodeId;
use basalt_types::envelope::Envelope;
use bytes::Bytes;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;

use crate::call::Call;
use crate::error::Error;
use crate::identity::Identity;
use crate::service::Service;

/// Header that passes the original caller between members.
pub const FORWARDED_IDENTITY_HEADER: &str = "x-basalt-forwarded";
/// How long [`Call::query_member`] waits for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The largest response body that [`Call::get_from_member`] reads.
const MAX_RESPONSE_BYTES: usize = 16 << 20;

impl Service {
    /// Sends `request` to `node` on behalf of `caller`, and returns the response as soon as its headers arrive.
    ///
    /// # Errors
    /// The member cannot be reached, or the request was already forwarded.
    pub async fn send_to_member(
        &self,
        caller: &Identity,
        node: NodeId,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Error> {
        if caller.is_from_member {
            // Another member has forwarded the request because it considers this member responsible. If the request
            // were forwarded again, two members that disagree could bounce it back and forth.
            return Err(Error::Unavailable("the member responsible for this request is changing: try again".into()));
        }
        request.headers_mut().insert(
            FORWARDED_IDENTITY_HEADER,
            HeaderValue::from_str(&caller.to_header_value()).map_err(internal_error)?,
        );
        let response = self.ports.peers.forward(node, request).await;
        Ok(response.inspect_err(|error| tracing::warn!(%node, %error, "cannot forward a request"))?)
    }
}

impl Call {
    /// Requests `path` from another member, and returns the status and the body. There is no time limit.
    pub async fn get_from_member(&self, node: NodeId, path: &str) -> Result<(StatusCode, Bytes), Error> {
        let request = Request::get(path).header(HOST, "basalt").body(Body::empty()).map_err(internal_error)?;
        let response = self.send_to_member(&self.caller, node, request).await?;
        Ok((
            response.status(),
            axum::body::to_bytes(response.into_body(), MAX_RESPONSE_BYTES).await.map_err(internal_error)?,
        ))
    }

    /// Like [`Call::get_from_member`], but fails unless the member responds with success in time.
    pub async fn query_member(&self, node: NodeId, path: &str) -> Result<Bytes, Error> {
        let timeout_error = |_| Error::Unavailable("the member did not answer in time".into());
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, self.get_from_member(node, path)).await;
        let (status, bytes) = response.map_err(timeout_error)??;
        if status.is_success() { Ok(bytes) } else { Err(unexpected_status_error(status)) }
    }

    /// Queries the other online members in parallel, each at the path that `path_for_member` returns, and returns the
    /// parsed responses. Skips members that have no path or do not respond. Queries no member if the caller is itself a
    /// member, because that member collects the responses.
    pub async fn query_other_members<T>(
        &self,
        path_for_member: impl Fn(NodeId) -> Option<String>,
        parse: fn(&[u8]) -> Result<T, Error>,
    ) -> Vec<T> {
        if self.caller.is_from_member {
            return Vec::new();
        }
        let mut requests = Vec::new();
        for node in self.view.online_members_except(self.local_member_id()) {
            let Some(path) = path_for_member(node) else { continue };
            requests.push(async move {
                let response = self.query_member(node, &path).await.and_then(|bytes| parse(&bytes));
                response
                    .inspect_err(|error| tracing::warn!(%node, path, %error, "skipping a member that gave no answer"))
            });
        }
        join_all(requests).await.into_iter().flatten().collect()
    }
}

/// Parses another member's response and returns the `metadata` field of its envelope, which holds the result.
pub fn parse_response_metadata<T: DeserializeOwned + Default>(response: &[u8]) -> Result<T, Error> {
    Ok(parse_envelope::<T>(response)?.metadata.unwrap_or_default())
}

pub(crate) fn parse_envelope<T: DeserializeOwned>(response: &[u8]) -> Result<Envelope<T>, Error> {
    serde_json::from_slice(response).map_err(internal_error)
}

pub(crate) fn unexpected_status_error(status: StatusCode) -> Error {
    internal_error(format!("the member returned {status}"))
}

fn internal_error(error: impl ToString) -> Error {
    Error::Internal(error.to_string())
}
