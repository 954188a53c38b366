//! The HTTP response of a member's API, before its body is decoded.

use bytes::Bytes;
use http::{HeaderMap, StatusCode};

/// A complete HTTP response.
#[derive(Debug)]
pub struct RawResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}
