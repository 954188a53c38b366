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
pub const FORWARDED: &str = "x-basalt-forwarded";
/// Limits on the response to a request that this member makes itself: time, and size in bytes.
const ANSWER_DEADLINE: Duration = Duration::from_secs(3);
const MAX_ANSWER_SIZE: usize = 16 << 20;

impl Service {
    /// Sends `request` to `node` on behalf of `who`, and returns the head of the response.
    ///
    /// # Errors
    /// The member cannot be reached, or the request was already forwarded.
    pub async fn send_to_member(
        &self,
        who: &Identity,
        node: NodeId,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Error> {
        if who.from_member {
            // The sender expected the answer here. Two members that disagree must not bounce the request back and forth.
            return Err(Error::Unavailable("the member responsible for this request is changing: try again".into()));
        }
        request.headers_mut().insert(FORWARDED, HeaderValue::from_str(&who.encode()).map_err(internal)?);
        let response = self.ports.peers.forward(node, request).await;
        Ok(response.inspect_err(|error| tracing::warn!(%node, %error, "cannot forward a request"))?)
    }
}

impl Call {
    /// Requests `path` from another member, and returns the status and the body. The caller sets the deadline.
    pub async fn get_from_member(&self, node: NodeId, path: &str) -> Result<(StatusCode, Bytes), Error> {
        let request = Request::get(path).header(HOST, "basalt").body(Body::empty()).map_err(internal)?;
        let response = self.send_to_member(&self.who, node, request).await?;
        Ok((response.status(), axum::body::to_bytes(response.into_body(), MAX_ANSWER_SIZE).await.map_err(internal)?))
    }

    /// Like [`Call::get_from_member`], but fails unless the member responds with success in time.
    pub async fn ask_member(&self, node: NodeId, path: &str) -> Result<Bytes, Error> {
        let late = |_| Error::Unavailable("the member did not answer in time".into());
        let answer = tokio::time::timeout(ANSWER_DEADLINE, self.get_from_member(node, path)).await;
        let (status, bytes) = answer.map_err(late)??;
        if status.is_success() { Ok(bytes) } else { Err(unexpected_status(status)) }
    }

    /// Asks the other members that are online in parallel, each for its `path`, and returns the parsed answers. Skips
    /// members that have no path or give no answer. Asks nobody if the caller is a member, which collects the answers
    /// itself.
    pub async fn ask_other_members<T>(
        &self,
        path: impl Fn(NodeId) -> Option<String>,
        parse: fn(&[u8]) -> Result<T, Error>,
    ) -> Vec<T> {
        if self.who.from_member {
            return Vec::new();
        }
        let mut answers = Vec::new();
        for node in self.view.online_members_except(self.me()) {
            let Some(path) = path(node) else { continue };
            answers.push(async move {
                let answer = self.ask_member(node, &path).await.and_then(|bytes| parse(&bytes));
                answer.inspect_err(|error| tracing::warn!(%node, path, %error, "skipping a member that gave no answer"))
            });
        }
        join_all(answers).await.into_iter().flatten().collect()
    }
}

/// Returns the result in another member's response.
pub fn metadata<T: DeserializeOwned + Default>(response: &[u8]) -> Result<T, Error> {
    Ok(envelope::<T>(response)?.metadata.unwrap_or_default())
}

pub(crate) fn envelope<T: DeserializeOwned>(response: &[u8]) -> Result<Envelope<T>, Error> {
    serde_json::from_slice(response).map_err(internal)
}

pub(crate) fn unexpected_status(status: StatusCode) -> Error {
    internal(format!("the member returned {status}"))
}

fn internal(error: impl ToString) -> Error {
    Error::Internal(error.to_string())
}
