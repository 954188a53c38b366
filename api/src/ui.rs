//! Serves the web console and the manual at `/ui/`, from the directory that holds the console's build output.
//!
//! Only the files listed in the directory's manifest are served, so a request cannot reach other paths. The server
//! caches nothing: a console that is installed or upgraded later takes effect with the next request.

pub(crate) mod headers;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Redirect, Response};
use http::header::{ACCEPT, ALLOW, CACHE_CONTROL, CONTENT_ENCODING, VARY};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use serde::Deserialize;

use crate::{gzip, reply};

const ROOT: &str = "/ui/";
/// The page served for every path that names no file: the console's script does the routing.
const INDEX: &str = "index.html";
/// The page for every path of the manual that names no file.
const MANUAL_INDEX: &str = "manual/index.html";
/// Directory of the files whose names contain a hash of their contents.
const HASHED_DIRECTORY: &str = "assets/";
const HTML: &str = "text/html; charset=utf-8";
const TEXT: &str = "text/plain; charset=utf-8";

#[derive(Deserialize)]
struct Manifest {
    files: Vec<String>,
}

/// Adds the console in `directory` to a router.
pub fn with_web_console(router: Router, directory: PathBuf) -> Router {
    router.layer(from_fn_with_state(Arc::from(directory), serve))
}

async fn serve(State(directory): State<Arc<Path>>, request: Request, next: Next) -> Response {
    let path = request.uri().path();
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    let response = match path.strip_prefix(ROOT) {
        Some(name) if is_read => respond_with_page(&directory, name, gzip::accepts_gzip(request.headers())).await,
        Some(_) => (StatusCode::METHOD_NOT_ALLOWED, [(ALLOW, "GET, HEAD")]).into_response(),
        None if is_read && (path == "/ui" || path == "/" && is_browser(request.headers())) => {
            Redirect::temporary(ROOT).into_response()
        }
        // Browsers request this path automatically. If the API handled it, the audit log would record each such request
        // as a refusal.
        None if path == "/favicon.ico" => StatusCode::NOT_FOUND.into_response(),
        None => return next.run(request).await,
    };
    headers::add_page_headers(response)
}

fn is_browser(headers: &HeaderMap) -> bool {
    headers
        .get_all(ACCEPT)
        .iter()
        .any(|accept_header| accept_header.to_str().is_ok_and(|media_types| media_types.contains("text/html")))
}

async fn respond_with_page(directory: &Path, name: &str, use_gzip: bool) -> Response {
    let Some(manifest) = read_manifest(directory).await else {
        return not_found(HTML, include_str!("ui/missing.html"));
    };
    let name = match manifest.files.iter().find(|listed_name| *listed_name == name) {
        Some(listed_name) => Some(listed_name.as_str()),
        // An unknown asset is requested by a browser tab that loaded the console before an upgrade. The status 404
        // makes the console in that tab offer a reload.
        None if name.starts_with(HASHED_DIRECTORY) => None,
        None if Path::new(name).starts_with("manual") => Some(MANUAL_INDEX),
        None => Some(INDEX),
    };
    let response = match name {
        Some(name) => respond_with_file(directory, name, use_gzip).await,
        None => None,
    };
    response.unwrap_or_else(|| not_found(TEXT, "The installed web console does not have this file. Reload the page.\n"))
}

async fn read_manifest(directory: &Path) -> Option<Manifest> {
    serde_json::from_slice(&tokio::fs::read(directory.join("manifest.json")).await.ok()?).ok()
}

async fn respond_with_file(directory: &Path, name: &str, use_gzip: bool) -> Option<Response> {
    let compressed_content =
        if use_gzip { tokio::fs::read(directory.join(format!("{name}.gz"))).await.ok() } else { None };
    let mut response = match compressed_content {
        Some(bytes) => ([(CONTENT_ENCODING, "gzip")], reply::raw(media_type(name), bytes)).into_response(),
        None => reply::raw(media_type(name), tokio::fs::read(directory.join(name)).await.ok()?),
    };
    response.headers_mut().insert(VARY, HeaderValue::from_static("accept-encoding"));
    if name.starts_with(HASHED_DIRECTORY) {
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("public, max-age=31536000, immutable"));
    }
    Some(response)
}

fn not_found(media_type: &'static str, text: &'static str) -> Response {
    (StatusCode::NOT_FOUND, reply::raw(media_type, text)).into_response()
}

fn media_type(name: &str) -> &'static str {
    match name.rsplit('.').next().unwrap_or_default() {
        "html" => HTML,
        "js" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        "ico" => "image/x-icon",
        "json" | "map" => "application/json",
        _ => TEXT,
    }
}
