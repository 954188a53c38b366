//! Reads the bodies of requests and responses for the audit log, without changing them. The envelope of a response is
//! the JSON object that wraps its result or error.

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

/// Size of the largest response that is parsed, in bytes. A response may repeat the request's body.
const MAX_ENVELOPE_BYTES: usize = 4 * MAX_JSON_BYTES;

/// Returns a body that copies what is read from it into the audit record of the request in progress.
pub(super) fn copy_while_reading(original: Body, audited_request: Arc<AuditedRequest>) -> Body {
    Body::new(CopyingBody { original, audited_request })
}

struct CopyingBody {
    original: Body,
    audited_request: Arc<AuditedRequest>,
}

impl HttpBody for CopyingBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let next_frame = ready!(Pin::new(&mut self.original).poll_frame(context));
        if let Some(data) = next_frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            let limit = if self.audited_request.caller.get().is_some_and(Identity::is_trusted) {
                MAX_JSON_BYTES
            } else {
                MAX_SMALL_BODY_BYTES
            };
            let mut copy = self.audited_request.body.lock();
            let free_bytes = limit.saturating_sub(copy.len());
            copy.extend_from_slice(&data[..data.len().min(free_bytes)]);
        }
        Poll::Ready(next_frame)
    }

    fn is_end_stream(&self) -> bool {
        self.original.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.original.size_hint()
    }
}

/// Returns the unchanged response, and its parsed envelope if it reports an error or an operation. The body may be
/// compressed, if the response comes from another member.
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
        let read_result = GzDecoder::new(&bytes[..]).take(MAX_ENVELOPE_BYTES as u64).read_to_end(&mut text);
        read_result.ok().and_then(|_| serde_json::from_slice(&text).ok())
    } else {
        serde_json::from_slice(&bytes).ok()
    };
    (Response::from_parts(head, Body::from(bytes)), envelope)
}
