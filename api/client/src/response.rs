//! Responses of members, before their content is decoded.

use bytes::Bytes;
use http::{HeaderMap, StatusCode};

/// A complete HTTP response.
#[derive(Debug)]
pub struct RawResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}
