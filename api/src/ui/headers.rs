//! Headers that limit what a browser does with a response.

use axum::response::Response;
use http::header::{
    CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderMap, HeaderValue};

use crate::route::OCTET_STREAM;

/// Content security policy of the web console. Inline styles are allowed because its terminal emulator needs them for
/// colours.
const CONSOLE_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; \
    img-src 'self' data: blob:; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'";

/// Adds the security headers to a response that serves one of the web console's own files.
pub(super) fn add_page_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(CONSOLE_POLICY));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-cache"));
    response
}

/// Adds the security headers of API responses. These responses have the same origin as the web console and may contain
/// whatever a guest has written, so a browser must neither execute nor cache them.
pub(crate) fn add_to_api_response(headers: &mut HeaderMap) {
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox; default-src 'none'"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // Make the browser download binary content instead of showing it. This includes `multipart/form-data`, in which an
    // image with separate files for metadata and root file system is exported.
    if headers.get(CONTENT_TYPE).is_some_and(|kind| kind == OCTET_STREAM || kind.as_bytes().starts_with(b"multipart/"))
    {
        headers.entry(CONTENT_DISPOSITION).or_insert(HeaderValue::from_static("attachment"));
    }
}
