//! Reads request bodies, with limits on size and time.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use axum::extract::Request;
use bytes::Bytes;
use futures_util::StreamExt;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::error::Error;
use crate::lenient_json;

/// Largest JSON body, in bytes.
pub(crate) const MAX_JSON_BYTES: usize = 1 << 20;
/// Maximum number of bytes of an oversized body that are read and discarded before the request is refused.
const MAX_DISCARDED_BYTES: usize = 256 << 20;
/// Time that a JSON body may take to arrive.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Reads a JSON body. The content type is ignored; an empty body and `null` count as `{}`.
pub(crate) async fn read_json<T: DeserializeOwned>(body: Body) -> Result<T, Error> {
    parse_json(&read_bytes(body, MAX_JSON_BYTES).await?)
}

/// Reads a body of at most `limit` bytes.
///
/// # Errors
/// The body is larger, too slow, or ends early.
pub(crate) async fn read_bytes(body: Body, limit: usize) -> Result<Vec<u8>, Error> {
    let mut chunks = body.into_data_stream();
    let read_all = async {
        let mut bytes = Vec::new();
        let mut total_bytes = 0usize;
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|_| Error::invalid("body", "ended early"))?;
            total_bytes = total_bytes.saturating_add(chunk.len());
            match total_bytes {
                _ if total_bytes <= limit => bytes.extend_from_slice(&chunk),
                // Read and discard the rest: if the connection is closed while the client is still sending, the client
                // does not get the response.
                _ if total_bytes <= MAX_DISCARDED_BYTES => bytes = Vec::new(),
                _ => break,
            }
        }
        if total_bytes > limit { Err(Error::TooLarge(limit)) } else { Ok(bytes) }
    };
    tokio::time::timeout(BODY_TIMEOUT, read_all).await.unwrap_or(Err(Error::Timeout))
}

/// Reads and discards the rest of a body, up to `MAX_DISCARDED_BYTES`. If the connection is closed while the client is
/// still sending, the client does not get the response.
pub(crate) async fn discard(body: &mut BodyDataStream) {
    let read_to_end = async {
        let mut total_bytes = 0usize;
        while let Some(Ok(chunk)) = body.next().await {
            total_bytes = total_bytes.saturating_add(chunk.len());
            if total_bytes > MAX_DISCARDED_BYTES {
                return;
            }
        }
    };
    // After a timeout the response is sent anyway, although the client may not receive it.
    let _ = tokio::time::timeout(BODY_TIMEOUT, read_to_end).await;
}

/// Parses the bytes of a body as any JSON value; an empty body is `null`. Clients may send the content of a file
/// unchanged, so the text may start with a byte order mark, and may be UTF-16 if that mark says so.
pub(crate) fn parse_value(bytes: &[u8]) -> Result<Value, Error> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed {
        return Err(Error::invalid("body", "bad JSON: the text is not valid UTF-8"));
    }
    if text.trim_ascii().is_empty() {
        return Ok(Value::Null);
    }
    serde_json::from_str(&text).map_err(|e| Error::invalid("body", format!("bad JSON: {e}")))
}

/// Parses a JSON object. Errors name the field at fault.
pub(crate) fn parse_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let mut fields = match parse_value(bytes)? {
        Value::Object(fields) => fields,
        Value::Null => serde_json::Map::new(),
        Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_) => {
            return Err(Error::invalid("body", "must be a JSON object"));
        }
    };
    // At the top level, `null` is the same as absent.
    fields.retain(|_, v| !v.is_null());
    // As in Go's decoder, field names match in any case, unknown fields are ignored, and `null` is an empty value.
    lenient_json::read(Value::Object(fields)).map_err(|(path, error)| {
        let field = if path.is_empty() { "body".to_owned() } else { path };
        Error::invalid(field, reword_serde_error(&error.to_string()))
    })
}

/// Rewrites a serde error such as "invalid type: integer `1`, expected a string" as "must be text, in quotes".
fn reword_serde_error(error: &str) -> String {
    let Some((_, expected_type)) = error.rsplit_once("expected ") else { return error.to_owned() };
    let expected_text = match expected_type {
        "a string" => "text, in quotes",
        "a boolean" => "true or false",
        "a sequence" => "a list",
        "a map" => "a JSON object",
        "u8" => "a whole number from 0 to 255",
        "u16" => "a whole number from 0 to 65535",
        "u32" => "a whole number from 0 to 4294967295",
        "u64" | "usize" => "a whole number from 0",
        "i32" | "i64" => "a whole number",
        object if object.starts_with("struct ") => "a JSON object",
        // Such as "one of `start`, `stop`".
        other => other,
    };
    format!("must be {expected_text}")
}

/// A request that can still be forwarded to another member, until a handler takes it to read its body.
#[derive(Debug, Clone)]
pub(crate) struct ForwardableRequest(Arc<Mutex<Option<Request>>>);

impl ForwardableRequest {
    pub(crate) fn new(request: Request) -> Self {
        ForwardableRequest(Arc::new(Mutex::new(Some(request))))
    }

    pub(crate) fn take(&self) -> Result<Request, Error> {
        let request = self.0.lock().take();
        request.ok_or_else(|| Error::Internal("the request was already consumed".into()))
    }

    pub(crate) fn put_back(&self, request: Request) {
        *self.0.lock() = Some(request);
    }

    /// Reads and returns the body, which may have at most [`MAX_JSON_BYTES`] bytes, and leaves a copy in the request.
    pub(crate) async fn copy_body(&self) -> Result<Bytes, Error> {
        let (parts, body) = self.take()?.into_parts();
        let bytes = Bytes::from(read_bytes(body, MAX_JSON_BYTES).await?);
        self.put_back(Request::from_parts(parts, Body::from(bytes.clone())));
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use basalt_types::instance::Post;

    use super::*;

    #[test]
    fn names_the_field_at_fault() {
        let field = |text: &str| match parse_json::<Post>(text.as_bytes()) {
            Err(Error::Invalid { field, .. }) => field,
            other => panic!("{other:?}"),
        };
        assert_eq!(field(r#"{"name": 5}"#), "name");
        assert_eq!(field(r#"{"config": {"limits.cpu": 1}}"#), "config.limits.cpu");
        assert_eq!(field(r#"{"devices": {"root": {"size": []}}}"#), "devices.root.size");
        assert_eq!(field(r#"{"config": []}"#), "config");
        assert_eq!(field(r#"{"source": "x", "name": "a"}"#), "source");
        assert_eq!(field("{"), "body");
        assert_eq!(field("[1]"), "body");
    }

    #[test]
    fn errors_say_what_is_expected_in_plain_words() {
        let said = |text: &str| match parse_json::<basalt_types::instance::Exec>(text.as_bytes()) {
            Err(Error::Invalid { why, .. }) => why,
            other => panic!("{other:?}"),
        };
        assert_eq!(said(r#"{"cwd": 5}"#), "must be text, in quotes");
        assert_eq!(said(r#"{"interactive": "yes"}"#), "must be true or false");
        assert_eq!(said(r#"{"command": "ls"}"#), "must be a list");
        assert_eq!(said(r#"{"environment": 1}"#), "must be a JSON object");
        assert_eq!(said(r#"{"width": 70000}"#), "must be a whole number from 0 to 65535");
    }

    #[test]
    fn null_is_an_empty_value() {
        let text = r#"{"config": {"user.a": null}, "devices": {"root": null}, "source": {"type": null}}"#;
        let post: Post = parse_json(text.as_bytes()).unwrap();
        assert_eq!((post.config["user.a"].as_str(), post.devices["root"].len()), ("", 0));
        let rules = br#"{"ingress": [{"action": "allow", "source": null}], "config": null}"#;
        let acl: basalt_types::acl::Acl = parse_json(rules).unwrap();
        assert_eq!(acl.ingress[0].source, "");
    }

    #[test]
    fn a_byte_order_mark_is_ignored() {
        let post: Post = parse_json(b"\xef\xbb\xbf{\"name\": \"a\"}").unwrap();
        assert_eq!(post.name, "a");
        assert_eq!(parse_json::<Post>(b"\xef\xbb\xbf").unwrap(), Post::default());
        assert_eq!(parse_json::<Post>(b"\xff\xfe{\0}\0").unwrap(), Post::default());
        assert!(parse_json::<Post>(b"{\"name\": \"\xe9\"}").unwrap_err().to_string().contains("UTF-8"));
    }

    #[test]
    fn field_names_ignore_case_and_map_keys_keep_it() {
        let text = br#"{"Name": "a", "name": "b", "Config": {"User.A": "1"}, "SOURCE": {"Type": "none"}}"#;
        let post: Post = parse_json(text).unwrap();
        assert_eq!((post.name.as_str(), post.config["User.A"].as_str()), ("b", "1"));
        assert_eq!(post.source.kind, "none");
        let put: basalt_types::profile::Put = parse_json(br#"{"Description": "d", "Config": {"a": "b"}}"#).unwrap();
        assert_eq!((put.description.as_deref(), put.config.unwrap()["a"].as_str()), (Some("d"), "b"));
    }

    #[test]
    fn unknown_fields_nulls_and_empty_bodies_are_accepted() {
        let post: Post = parse_json(br#"{"Config": {"a": "b"}, "profiles": null, "unknown": 1}"#).unwrap();
        assert_eq!(post.config["a"], "b");
        assert_eq!(post.profiles, None);
        assert_eq!(parse_json::<Post>(b"").unwrap(), Post::default());
        assert_eq!(parse_json::<Post>(b"null").unwrap(), Post::default());
    }
}
