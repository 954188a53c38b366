//! Reads the bodies of requests and responses as they pass, without changing them.

use std::io::Read;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::{Body, Bytes, HttpBody, to_bytes};
use axum::response::Response;
use basalt_service::identity::Identity;
use basalt_types::envelope::Envelope;
use basalt_types::operation::Operation;
use flate2::read::GzDecoder;
use http::StatusCode;
use http::header::CONTENT_ENCODING;
use hyper::body::{Frame, SizeHint};

use super::attempt::AuditedRequest;
use crate::body::MAX_JSON_BYTES;
use crate::body_buffer::MAX_SMALL_BODY_BYTES;
use crate::error::Error;
use crate::reply;

/// Largest response that is read, in bytes. It may repeat the request.
const MAX_ENVELOPE_BYTES: usize = 4 * MAX_JSON_BYTES;

/// Returns a body that copies into `attempt` what is read from it.
pub(super) fn copy_while_reading(original: Body, attempt: Arc<AuditedRequest>) -> Body {
    Body::new(CopyingBody { original, attempt })
}

struct CopyingBody {
    original: Body,
    attempt: Arc<AuditedRequest>,
}

impl HttpBody for CopyingBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let next = ready!(Pin::new(&mut self.original).poll_frame(context));
        if let Some(data) = next.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            let limit = if self.attempt.caller.get().is_some_and(Identity::is_trusted) {
                MAX_JSON_BYTES
            } else {
                MAX_SMALL_BODY_BYTES
            };
            let mut copy = self.attempt.body.lock();
            let room = limit.saturating_sub(copy.len());
            copy.extend_from_slice(&data[..data.len().min(room)]);
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.original.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.original.size_hint()
    }
}

/// Returns the response, and its envelope if that has an error or an operation. Another member may have sent it.
pub(super) async fn peek_envelope(response: Response) -> (Response, Option<Envelope<Operation>>) {
    let has_details = response.status() == StatusCode::ACCEPTED || response.status().as_u16() >= 400;
    if !has_details || response.body().size_hint().exact().is_none_or(|size| size > MAX_ENVELOPE_BYTES as u64) {
        return (response, None);
    }
    let (head, body) = response.into_parts();
    let Ok(bytes) = to_bytes(body, MAX_ENVELOPE_BYTES).await else {
        let why =
            "the response of another member ended early; the change may have been applied: check before trying again";
        return (reply::error(Error::Unavailable(why.into())), None);
    };
    let envelope = if head.headers.contains_key(CONTENT_ENCODING) {
        let mut text = Vec::new();
        let read = GzDecoder::new(&bytes[..]).take(MAX_ENVELOPE_BYTES as u64).read_to_end(&mut text);
        read.ok().and_then(|_| serde_json::from_slice(&text).ok())
    } else {
        serde_json::from_slice(&bytes).ok()
    };
    (Response::from_parts(head, Body::from(bytes)), envelope)
}
