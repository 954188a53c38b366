//! Builds HTTP responses in the formats of the API: envelopes for results, operations and errors, and raw bodies.

mod text;

use std::cell::Cell;

use axum::body::Body;
use axum::response::Response;
use basalt_service::outcome::{AcceptedChange, Effect};
use basalt_types::envelope::Envelope;
use http::header::{CONTENT_TYPE, ETAG, LOCATION, WARNING};
use http::{HeaderValue, StatusCode};
use serde::Serialize;
use serde_json::json;

use crate::error::{Error, HttpError};
use text::ChunkedBuffer;

/// Result of a handler.
pub(crate) type Reply = Result<Response, Error>;

/// Returns a JSON response.
pub(crate) fn json(code: StatusCode, value: &impl Serialize) -> Response {
    let mut text = ChunkedBuffer::new();
    let body = serde_json::to_writer(&mut text, value).map(|()| text.into_body()).unwrap_or_default();
    let mut response = Response::new(body);
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Returns a synchronous response with a result.
pub(crate) fn sync(metadata: impl Serialize) -> Reply {
    Ok(json(StatusCode::OK, &Envelope::sync(Some(metadata))))
}

/// Returns a synchronous response with a list. Each item is dropped before the next one is made, so that a long list
/// takes little more memory than its text.
pub(crate) fn list(items: impl Iterator<Item: Serialize>) -> Reply {
    sync(LazyList(Cell::new(Some(items))))
}

/// Serializes the items of an iterator as a list. It can be serialized only once.
struct LazyList<I>(Cell<Option<I>>);

impl<I: Iterator<Item: Serialize>> Serialize for LazyList<I> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.take().into_iter().flatten())
    }
}

/// Returns a synchronous response with an object that clients can edit, and the object's ETag.
pub(crate) fn sync_with_etag(metadata: impl Serialize, etag: &str) -> Reply {
    let mut response = sync(metadata)?;
    let value = HeaderValue::from_str(&format!("\"{etag}\"")).map_err(|e| Error::Internal(e.to_string()))?;
    response.headers_mut().insert(ETAG, value);
    Ok(response)
}

/// Returns a synchronous response without a result.
pub(crate) fn empty() -> Reply {
    sync(json!({}))
}

/// Adds warnings for users to a successful response. The warnings are escaped, because they may contain any text, such
/// as another program's error message.
fn with_warnings(reply: Reply, warnings: impl IntoIterator<Item = String>) -> Reply {
    let mut response = reply?;
    for warning in warnings {
        let text = warning.replace(char::is_control, " ").replace('\\', r"\\").replace('"', r#"\""#);
        // 199 is HTTP's code for a miscellaneous warning.
        let value = format!("199 basalt \"{text}\"");
        let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|e| Error::Internal(e.to_string()))?;
        response.headers_mut().append(WARNING, value);
    }
    Ok(response)
}

/// Returns a 201 response with the location of the new object.
fn created(location: &str) -> Reply {
    let mut response = json(StatusCode::CREATED, &Envelope::<()>::sync(None));
    set_location(&mut response, location)?;
    Ok(response)
}

/// Returns a 202 response for a call that continues as an operation.
pub(crate) fn operation(operation: &basalt_types::operation::Operation) -> Reply {
    // No query string: clients append to this URL, or split it.
    let url = format!("/1.0/operations/{}", operation.id);
    let mut response = json(StatusCode::ACCEPTED, &Envelope::operation(url.clone(), operation));
    set_location(&mut response, &url)?;
    Ok(response)
}

fn set_location(response: &mut Response, location: &str) -> Result<(), Error> {
    let value = HeaderValue::from_str(location).map_err(|e| Error::Internal(e.to_string()))?;
    response.headers_mut().insert(LOCATION, value);
    Ok(())
}

/// Returns a body of another media type, without an envelope.
pub(crate) fn raw(content_type: &'static str, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Returns the response for an error.
pub(crate) fn error(error: Error) -> Response {
    let code = error.status_code();
    if code.is_server_error() {
        tracing::warn!(code = code.as_u16(), %error, "request failed");
    }
    let envelope = Envelope::<()>::error(code.as_u16(), error.to_string());
    json(code, &Envelope { error_cause: error.typed_cause(), ..envelope })
}

pub(crate) fn into_response(reply: Reply) -> Response {
    reply.unwrap_or_else(error)
}

/// Returns the response for a change.
pub(crate) fn from_accepted_change(change: AcceptedChange) -> Reply {
    let reply = match &change.effect {
        Effect::Completed => empty(),
        Effect::Created(location) => created(location),
        Effect::Started(started_operation) => operation(started_operation),
    };
    with_warnings(reply, change.warnings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_can_hold_any_text() {
        let reply = with_warnings(empty(), ["no \"lab\"\nin Köln".to_owned()]).unwrap();
        assert_eq!(reply.headers()[WARNING].as_bytes(), r#"199 basalt "no \"lab\" in Köln""#.as_bytes());
    }
}
