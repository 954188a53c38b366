//! Decodes the envelope of the API's JSON responses.

use basalt_types::envelope::ErrorCause;
use http::StatusCode;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::error::{Error, Result};
use crate::response::RawResponse;

#[derive(Deserialize)]
struct Envelope<'a> {
    #[serde(rename = "type", default)]
    kind: String,
    #[serde(default)]
    operation: String,
    #[serde(default)]
    error_code: u16,
    #[serde(default)]
    error: String,
    error_cause: Option<ErrorCause>,
    #[serde(borrow)]
    metadata: Option<&'a RawValue>,
}

/// A successful response.
#[derive(Debug)]
pub(crate) struct Reply {
    /// `/1.0/operations/<uuid>` of an asynchronous response, else empty.
    pub(crate) operation: String,
    pub(crate) etag: Option<String>,
    /// Description of the request, for error messages.
    request_description: String,
    metadata: String,
}

impl Reply {
    /// Decodes a response; an error envelope becomes [`Error::Api`].
    pub(crate) fn decode(request_description: String, response: &RawResponse) -> Result<Self> {
        let envelope: Envelope<'_> = match serde_json::from_slice(&response.body) {
            Ok(envelope) => envelope,
            Err(_) if !response.status.is_success() => {
                return Err(response_error(&request_description, response.status, &response.body));
            }
            Err(error) => return Err(Error::protocol(request_description, format!("not an API response: {error}"))),
        };
        if envelope.kind == "error" || !response.status.is_success() {
            return Err(response_error(&request_description, response.status, &response.body));
        }
        let etag = response.headers.get(http::header::ETAG).and_then(|v| v.to_str().ok()).map(str::to_owned);
        let metadata = envelope.metadata.map_or("null", RawValue::get).to_owned();
        Ok(Self { operation: envelope.operation, etag, request_description, metadata })
    }

    /// The metadata as `T`. LXD and Incus write an empty list or map as `null`: such a field counts as missing.
    pub(crate) fn metadata<T: DeserializeOwned>(&self) -> Result<T> {
        // Null fields are removed only if parsing fails with them. The removal is slow, and `basalt query`, which
        // prints the metadata as it is, must show them.
        let parse_without_nulls = |_| {
            let mut value: Value = serde_json::from_str(&self.metadata)?;
            remove_null_fields(&mut value);
            serde_json::from_value(value)
        };
        let result = serde_json::from_str(&self.metadata).or_else(parse_without_nulls);
        result.map_err(|e| Error::protocol(self.request_description.clone(), format!("metadata: {e}")))
    }
}

fn remove_null_fields(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(remove_null_fields);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_null_fields),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// The error of an unsuccessful response. The body may be truncated or have no envelope.
pub(crate) fn response_error(request_description: &str, status: StatusCode, body: &[u8]) -> Error {
    match serde_json::from_slice::<Envelope<'_>>(body) {
        Ok(envelope) if !envelope.error.is_empty() => {
            let code = if envelope.error_code == 0 { status.as_u16() } else { envelope.error_code };
            Error::Api { code, text: envelope.error, cause: envelope.error_cause }
        }
        _ => Error::Api { code: status.as_u16(), text: format!("{request_description}: {status}"), cause: None },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(status: u16, body: &str) -> RawResponse {
        RawResponse {
            status: StatusCode::from_u16(status).unwrap(),
            headers: http::HeaderMap::new(),
            body: body.to_owned().into(),
        }
    }

    fn open(status: u16, body: &str) -> Result<Reply> {
        Reply::decode("GET /x".to_owned(), &response(status, body))
    }

    #[test]
    fn an_error_envelope_keeps_code_and_text() {
        let body = r#"{"type":"error","status":"","status_code":0,"operation":"","error_code":404,"error":"Instance not found","metadata":null}"#;
        let error = open(404, body).unwrap_err();
        assert!(error.is_not_found());
        assert_eq!(error.to_string(), "Instance not found");
        // An error envelope after the status 200 has already been sent.
        assert!(open(200, body).unwrap_err().is_not_found());
    }

    #[test]
    fn responses_without_an_envelope() {
        assert_eq!(open(502, "<html>bad gateway").unwrap_err().code(), Some(502));
        assert!(matches!(open(200, "<html>hello").unwrap_err(), Error::Protocol { .. }));
        assert!(matches!(open(200, r#"{"type":"sync""#).unwrap_err(), Error::Protocol { .. }));
    }

    #[test]
    fn null_stands_for_an_empty_field() {
        let body = r#"{"type":"sync","metadata":[{"name":"c1","snapshots":null,"state":{"network":null}}]}"#;
        let reply = open(200, body).unwrap();
        let all: Vec<basalt_types::instance::Full> = reply.metadata().unwrap();
        assert_eq!((all[0].instance.name.as_str(), all[0].snapshots.len()), ("c1", 0));
        assert_eq!(reply.metadata::<Value>().unwrap()[0].get("snapshots"), Some(&Value::Null));
    }

    #[test]
    fn metadata_is_decoded_as_asked() {
        let reply = open(200, r#"{"type":"sync","metadata":["/1.0/instances/a"],"operation":""}"#).unwrap();
        assert_eq!(reply.metadata::<Vec<String>>().unwrap(), ["/1.0/instances/a"]);
        assert!(reply.metadata::<u32>().is_err());
    }
}
