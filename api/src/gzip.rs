//! Gzip compression of responses, for clients that accept it.
//!
//! Only text that is complete in memory is compressed: JSON and metrics. Streams (exports, files, waits, events) pass
//! unchanged, and so do responses that another member has already compressed. Responses on the unix socket are not
//! compressed, because the transfer there is cheaper than the compression.

use std::io::Write as _;

use axum::body::{Body, Bytes, HttpBody as _};
use axum::response::Response;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, VARY};
use http::{HeaderMap, HeaderValue};

use crate::auth::Origin;

/// Smallest body to compress, in bytes. Smaller ones fit into one packet anyway.
const MIN_COMPRESSED_BYTES: u64 = 1400;
/// Size in bytes above which a blocking thread compresses the body, since it takes milliseconds.
const BLOCKING_THRESHOLD: usize = 128 * 1024;

/// Whether to compress responses to a caller. `origin` is the kind of connection on which the request has arrived.
pub(crate) fn should_compress(origin: Option<&Origin>, headers: &HeaderMap) -> bool {
    !matches!(origin, None | Some(Origin::Unix { .. })) && accepts_gzip(headers)
}

/// Whether the caller accepts gzip.
pub(crate) fn accepts_gzip(headers: &HeaderMap) -> bool {
    let codings = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|v| v.to_str().ok()).flat_map(|v| v.split(','));
    let mut wildcard_accepts = None;
    for coding in codings {
        let mut parts = coding.split(';').map(str::trim);
        let name = parts.next().unwrap_or_default();
        let weight = parts.find_map(|p| p.strip_prefix("q=")).map_or(1.0, |q| q.parse::<f32>().unwrap_or(0.0));
        match name {
            _ if name.eq_ignore_ascii_case("gzip") => return weight > 0.0,
            "*" => wildcard_accepts = Some(weight > 0.0),
            _ => {}
        }
    }
    wildcard_accepts.unwrap_or(false)
}

fn is_text(headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE).and_then(|v| v.to_str().ok()).unwrap_or_default();
    kind.starts_with("application/json") || kind.starts_with("text/plain")
}

/// Compresses the response if it is of a suitable type and size.
pub(crate) async fn compress_response(response: Response) -> Response {
    let is_large_enough = response.body().size_hint().exact().is_some_and(|size| size >= MIN_COMPRESSED_BYTES);
    if !is_large_enough || !is_text(response.headers()) || response.headers().contains_key(CONTENT_ENCODING) {
        return response;
    }
    let (mut head, body) = response.into_parts();
    // No size limit: the body is already in memory.
    let Ok(plain_body) = axum::body::to_bytes(body, usize::MAX).await else {
        return Response::from_parts(head, Body::empty());
    };
    head.headers.append(VARY, HeaderValue::from_static("accept-encoding"));
    let compressed_body = if plain_body.len() > BLOCKING_THRESHOLD {
        let plain_body = plain_body.clone();
        tokio::task::spawn_blocking(move || compress(&plain_body)).await.unwrap_or(None)
    } else {
        compress(&plain_body)
    };
    let Some(compressed_body) = compressed_body else { return Response::from_parts(head, Body::from(plain_body)) };
    head.headers.remove(CONTENT_LENGTH);
    head.headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    Response::from_parts(head, Body::from(compressed_body))
}

/// Compresses at the fastest level. Lists of objects shrink to a tenth; higher levels take several times as long.
fn compress(plain_body: &Bytes) -> Option<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::with_capacity(plain_body.len() / 4), Compression::fast());
    encoder.write_all(plain_body).ok()?;
    encoder.finish().ok()
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::SocketAddr;

    use super::*;

    fn headers(value: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT_ENCODING, value.parse().unwrap());
        headers
    }

    #[test]
    fn accept_encoding_is_parsed_as_the_standard_says() {
        for yes in ["gzip", "deflate, gzip", "gzip;q=0.5", "*", "GZIP", "br;q=1, gzip; q=0.1"] {
            assert!(accepts_gzip(&headers(yes)), "{yes}");
        }
        for no in ["", "identity", "gzip;q=0", "gzip;q=0, *", "*;q=0", "br", "gzip;q=x"] {
            assert!(!accepts_gzip(&headers(no)), "{no}");
        }
        let remote: SocketAddr = "127.0.0.1:1".parse().unwrap();
        assert!(should_compress(Some(&Origin::Tls { certificate: None, remote }), &headers("gzip")));
        assert!(!should_compress(Some(&Origin::Unix { user: "root".into() }), &headers("gzip")));
    }

    fn response_with(content_type: &'static str, body: Body) -> Response {
        let mut response = Response::new(body);
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        response
    }

    #[tokio::test]
    async fn long_texts_shrink_and_come_back_the_same() {
        for size in [5000, 500_000] {
            let text = "[\"instances\",1]".repeat(size / 15);
            let response = compress_response(response_with("application/json", Body::from(text.clone()))).await;
            assert_eq!(response.headers()[CONTENT_ENCODING], "gzip");
            let packed = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
            assert!(packed.len() < text.len() / 10);
            let mut plain = String::new();
            flate2::read::GzDecoder::new(&packed[..]).read_to_string(&mut plain).unwrap();
            assert_eq!(plain, text);
        }
    }

    #[tokio::test]
    async fn streams_small_and_other_bodies_are_left_alone() {
        let stream = futures_util::stream::iter(vec![Ok::<_, std::io::Error>(Bytes::from(vec![b'x'; 9000]))]);
        let others = [
            response_with("application/json", Body::from("{}")),
            response_with("application/octet-stream", Body::from(vec![0u8; 9000])),
            response_with("application/json", Body::from_stream(stream)),
        ];
        for response in others {
            assert!(!compress_response(response).await.headers().contains_key(CONTENT_ENCODING));
        }
    }
}
