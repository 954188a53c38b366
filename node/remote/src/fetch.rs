//! Requests to image servers, which are not trusted: every step has a deadline, every address is checked.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use basalt_port::remote::ServerPolicy;
use basalt_runtime::{Task, spawn_blocking};
use bytes::Bytes;
use http::header::{
    CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderName, LOCATION, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION,
    UPGRADE, USER_AGENT,
};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper::upgrade::Upgraded;
use ipnet::IpNet;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use serde::de::DeserializeOwned;
use tokio::sync::OnceCell;
use tokio_tungstenite::tungstenite::handshake::client::generate_key;

use crate::error::Error;
use crate::guard;
use crate::https::{self, Driver};
use crate::proxy::{self, Proxies};
use crate::url::Url;

/// Time limit for resolving a name, and for connecting to one address, handshake included.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for resolving a name when the request goes through an HTTP proxy. It is short, because the proxy resolves
/// the name anyway, and hosts behind a proxy often cannot reach a name server.
const PROXIED_RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit from the request to the head of the response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for one chunk of a body.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for a body that is read as a whole.
const BODY_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_REDIRECTS: usize = 5;
/// Size of the largest error response that is parsed, in bytes.
const MAX_ERROR_BODY_BYTES: usize = 64 << 10;
/// A server's error message is shown only if it is shorter than this, in bytes.
const ERROR_MESSAGE_LIMIT_BYTES: usize = 500;
/// The `User-Agent`. LXD and Incus servers choose their responses by it.
const CLIENT_NAME: HeaderValue =
    HeaderValue::from_static(concat!("basalt/", env!("CARGO_PKG_VERSION"), " (Linux; image pull)"));

/// TLS settings and allowed addresses for one server.
#[derive(Debug, Clone)]
pub struct ServerAccess {
    pub tls: Arc<ClientConfig>,
    /// Networks that the operator allows although the checks against server-side request forgery (module `guard`) would
    /// refuse them.
    pub allowed_networks: Vec<IpNet>,
    pub proxies: Proxies,
    /// The project's restrictions on servers.
    pub policy: ServerPolicy,
}

/// Sends requests to image servers.
#[derive(Debug)]
pub struct Fetcher {
    ca_file: Option<PathBuf>,
    /// Loaded on first use: some hosts never pull an image.
    default_tls: OnceCell<Arc<ClientConfig>>,
}

/// A response whose body has not been read yet. Dropping it closes the connection.
#[derive(Debug)]
pub struct OpenResponse {
    /// Final URL, after redirects.
    pub url: Url,
    pub(super) headers: HeaderMap,
    body: Incoming,
    pub(super) connection: Connection,
}

/// A connection to a checked address. Dropping it closes it.
#[derive(Debug)]
pub(super) struct Connection {
    sender: SendRequest<Body>,
    /// The task that performs the connection's I/O.
    _driver: Task<()>,
}

impl Fetcher {
    pub fn new(ca_file: Option<PathBuf>) -> Self {
        Fetcher { ca_file, default_tls: OnceCell::new() }
    }

    /// Returns TLS settings that accept exactly `certificate` (PEM). If `certificate` is empty, they accept any
    /// certificate of a trusted authority.
    pub async fn tls_config(&self, certificate: &str) -> Result<Arc<ClientConfig>, Error> {
        if certificate.is_empty() {
            return self.default_tls.get_or_try_init(|| load_trusted_roots(self.ca_file.clone())).await.cloned();
        }
        let client_identity = None;
        let pinned_config = basalt_client::pem_fingerprint(certificate)
            .and_then(|fingerprint| basalt_client::pinned_config(&fingerprint, client_identity));
        pinned_config
            .map(Arc::new)
            .map_err(|error| Error::Refused { url: "certificate".into(), why: error.to_string() })
    }

    /// Requests `url` and follows redirects. Any status but success is an error; "not found" has its own variant.
    pub(super) async fn get(
        &self,
        access: &ServerAccess,
        url: &Url,
        headers: &HeaderMap,
    ) -> Result<OpenResponse, Error> {
        self.request_with_redirects(access, Method::GET, url, headers).await
    }

    /// Requests only the headers, otherwise like `get`.
    pub(super) async fn head(
        &self,
        access: &ServerAccess,
        url: &Url,
        headers: &HeaderMap,
    ) -> Result<OpenResponse, Error> {
        self.request_with_redirects(access, Method::HEAD, url, headers).await
    }

    /// Sends a GET without a deadline for the response; the caller sets one.
    pub(super) async fn get_without_deadline(&self, access: &ServerAccess, url: &Url) -> Result<OpenResponse, Error> {
        let request = Request::get("/").body(Body::empty()).map_err(|e| Error::refused(url, e))?;
        let (status, response) = Connection::open(access, url).await?.send(url, request, None).await?;
        if status.is_success() { Ok(response) } else { Err(status_error(status, response).await) }
    }

    /// Opens a websocket at `url`.
    pub async fn websocket(&self, access: &ServerAccess, url: &Url) -> Result<Upgraded, Error> {
        let (mut sender, driver) = connect(access, url).await?;
        // `driver` performs the connection's I/O. Its task ends once the connection is upgraded.
        let _driver = basalt_runtime::spawn("websocket to another server", async move {
            let _ = driver.with_upgrades().await;
        });
        let request = Request::get(url.path())
            .header(HOST, url.authority())
            .header(USER_AGENT, CLIENT_NAME)
            .header(CONNECTION, "Upgrade")
            .header(UPGRADE, "websocket")
            .header(SEC_WEBSOCKET_VERSION, "13")
            .header(SEC_WEBSOCKET_KEY, generate_key())
            .body(Body::empty())
            .map_err(|e| Error::refused(url, e))?;
        let send_result = tokio::time::timeout(RESPONSE_TIMEOUT, sender.send_request(request)).await;
        let send_result = send_result.map_err(|_| Error::unreachable(url, "no answer in time"))?;
        let response = send_result.map_err(|e| Error::unreachable(url, basalt_runtime::error_chain(&e)))?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            let (head, body) = response.into_parts();
            let open_response = OpenResponse {
                url: url.clone(),
                headers: head.headers,
                body,
                connection: Connection { sender, _driver },
            };
            return Err(status_error(head.status, open_response).await);
        }
        hyper::upgrade::on(response).await.map_err(|e| Error::unreachable(url, basalt_runtime::error_chain(&e)))
    }

    async fn request_with_redirects(
        &self,
        access: &ServerAccess,
        method: Method,
        url: &Url,
        headers: &HeaderMap,
    ) -> Result<OpenResponse, Error> {
        let mut current_url = url.clone();
        for _ in 0..=MAX_REDIRECTS {
            let request = Request::builder().method(method.clone()).body(Body::empty());
            let mut request = request.map_err(|e| Error::refused(&current_url, e))?;
            request.headers_mut().extend(headers.clone());
            let (status, response) = self.send_without_redirects(access, &current_url, request).await?;
            if status.is_success() {
                return Ok(response);
            }
            if !matches!(status.as_u16(), 301 | 302 | 303 | 307 | 308) {
                return Err(status_error(status, response).await);
            }
            let location = response.headers.get(LOCATION).and_then(|v| v.to_str().ok());
            current_url =
                current_url
                    .resolve_redirect(location.ok_or_else(|| {
                        Error::invalid_response(&current_url, "redirects without a valid location")
                    })?)?;
        }
        Err(Error::invalid_response(url, format!("more than {MAX_REDIRECTS} redirects")))
    }

    /// Sends one request with its body, and returns the response with any status. Does not follow redirects.
    pub async fn send_without_redirects(
        &self,
        access: &ServerAccess,
        url: &Url,
        request: Request<Body>,
    ) -> Result<(StatusCode, OpenResponse), Error> {
        Connection::open(access, url).await?.request(url, request).await
    }
}

impl Connection {
    pub(super) async fn open(access: &ServerAccess, url: &Url) -> Result<Self, Error> {
        let (sender, driver) = connect(access, url).await?;
        let _driver = basalt_runtime::spawn("outbound connection", async move {
            // `driver` performs the connection's I/O. Its error is ignored, because the request fails with that error.
            let _ = driver.await;
        });
        Ok(Connection { sender, _driver })
    }

    /// Whether the connection accepts another request.
    pub(super) async fn is_ready(&mut self) -> bool {
        matches!(tokio::time::timeout(CONNECT_TIMEOUT, self.sender.ready()).await, Ok(Ok(())))
    }

    /// Sends a request, with `RESPONSE_TIMEOUT` unless it is an upload.
    pub(super) async fn request(self, url: &Url, request: Request<Body>) -> Result<(StatusCode, OpenResponse), Error> {
        // No deadline for uploads: they take as long as the image needs.
        let timeout = (!request.headers().contains_key(CONTENT_TYPE)).then_some(RESPONSE_TIMEOUT);
        self.send(url, request, timeout).await
    }

    async fn send(
        mut self,
        url: &Url,
        mut request: Request<Body>,
        timeout: Option<Duration>,
    ) -> Result<(StatusCode, OpenResponse), Error> {
        *request.uri_mut() = url.path().parse().map_err(|_| Error::refused(url, "is not a path"))?;
        let host = HeaderValue::from_str(&url.authority()).map_err(|e| Error::refused(url, e))?;
        request.headers_mut().insert(HOST, host);
        request.headers_mut().entry(USER_AGENT).or_insert(CLIENT_NAME);
        let response_future = self.sender.send_request(request);
        let response = match timeout {
            None => response_future.await,
            Some(timeout) => {
                let result = tokio::time::timeout(timeout, response_future).await;
                result.map_err(|_| Error::unreachable(url, "no answer in time"))?
            }
        };
        let (head, body) = response.map_err(|e| Error::unreachable(url, basalt_runtime::error_chain(&e)))?.into_parts();
        Ok((head.status, OpenResponse { url: url.clone(), headers: head.headers, body, connection: self }))
    }
}

async fn resolve(url: &Url, timeout: Duration) -> Result<Vec<SocketAddr>, Error> {
    let addresses = tokio::time::timeout(timeout, tokio::net::lookup_host((url.host(), url.port())))
        .await
        .map_err(|_| Error::unreachable(url, "name resolution timed out"))?
        .map_err(|e| Error::unreachable(url, e))?;
    Ok(addresses.collect())
}

/// Resolves the host name, checks its addresses, and connects to one of the checked addresses without resolving the
/// name again. If an HTTP proxy is used, the proxy is given the name instead of an address. The returned `Driver` is
/// the future that performs the connection's I/O.
async fn connect(access: &ServerAccess, url: &Url) -> Result<(SendRequest<Body>, Driver), Error> {
    let proxy = access.proxies.for_host(url.host());
    let resolve_result = resolve(url, if proxy.is_some() { PROXIED_RESOLVE_TIMEOUT } else { CONNECT_TIMEOUT }).await;
    // With a proxy, a failed resolution is no error: the name may be known only to the proxy.
    let addresses = if proxy.is_some() { resolve_result.unwrap_or_default() } else { resolve_result? };
    // One refused address rules out the name: otherwise the server could choose which address is used.
    for address in &addresses {
        guard::check_address(address.ip(), &access.allowed_networks).map_err(|why| Error::refused(url, why))?;
        guard::check_address_for_project(url, address.ip(), &access.policy).map_err(|why| Error::refused(url, why))?;
    }
    let name = ServerName::try_from(url.host().to_owned()).map_err(|e| Error::refused(url, e))?;
    if let Some(proxy) = proxy {
        let connection = https::open_over(proxy::connect(proxy, url), name, access.tls.clone(), CONNECT_TIMEOUT).await;
        return connection.map_err(|error| Error::unreachable(url, basalt_runtime::error_chain(&error)));
    }
    let mut last_error = Error::unreachable(url, "its name has no address");
    for address in addresses {
        match https::open(address, name.clone(), access.tls.clone(), CONNECT_TIMEOUT).await {
            Ok(connection) => return Ok(connection),
            Err(error) => last_error = Error::unreachable(url, basalt_runtime::error_chain(&error)),
        }
    }
    Err(last_error)
}

async fn status_error(status: StatusCode, response: OpenResponse) -> Error {
    let url = response.url.clone();
    if status == StatusCode::NOT_FOUND {
        return Error::Missing(url.to_string());
    }
    // Include the message of an LXD-style error response. The bodies of other servers are not shown.
    let message =
        response.json::<basalt_types::envelope::Envelope<()>>(MAX_ERROR_BODY_BYTES).await.ok().map(|e| e.error);
    let message = message
        .filter(|text| !text.is_empty() && text.len() < ERROR_MESSAGE_LIMIT_BYTES)
        .map(|text| format!(": {text}"))
        .unwrap_or_default();
    Error::invalid_response(&url, format!("answered {status}{message}"))
}

async fn load_trusted_roots(ca_file: Option<PathBuf>) -> Result<Arc<ClientConfig>, Error> {
    let build_config = move || {
        let mut roots = RootCertStore::empty();
        let host_certificates = rustls_native_certs::load_native_certs();
        for error in &host_certificates.errors {
            tracing::warn!(%error, "cannot load some of this host's CA certificates");
        }
        roots.add_parsable_certificates(host_certificates.certs);
        if let Some(file) = &ca_file {
            let file_error = |e: &dyn std::fmt::Display| Error::Host(format!("image_ca_file {}: {e}", file.display()));
            let pem = basalt_runtime::fs::read_text(file).map_err(|e| file_error(&e))?;
            for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
                roots.add(certificate.map_err(|e| file_error(&e))?).map_err(|e| file_error(&e))?;
            }
        }
        if roots.is_empty() {
            return Err(Error::Host("this host trusts no certificate authority: install ca-certificates".into()));
        }
        let config = ClientConfig::builder_with_provider(basalt_tls::provider())
            .with_safe_default_protocol_versions()
            .map_err(|e| Error::Host(e.to_string()))?;
        Ok(Arc::new(config.with_root_certificates(roots).with_no_client_auth()))
    };
    spawn_blocking("read certificate authorities", build_config).await.map_err(|e| Error::Host(e.to_string()))?
}

impl OpenResponse {
    /// Returns a header as text.
    pub(super) fn header_text(&self, name: &HeaderName) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns the length of the body, if the server sent it.
    pub(super) fn content_length(&self) -> Option<u64> {
        self.header_text(&CONTENT_LENGTH)?.parse().ok()
    }

    /// Returns the next bytes of the body.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            let frame = tokio::time::timeout(CHUNK_TIMEOUT, self.body.frame());
            match frame.await.map_err(|_| Error::unreachable(&self.url, "it stalled"))? {
                None => return Ok(None),
                Some(Err(error)) => {
                    return Err(Error::invalid_response(
                        &self.url,
                        format!("ended early: {}", basalt_runtime::error_chain(&error)),
                    ));
                }
                Some(Ok(frame)) => {
                    if let Ok(bytes) = frame.into_data() {
                        return Ok(Some(bytes));
                    }
                }
            }
        }
    }

    /// Returns the whole body, at most `limit` bytes.
    pub(super) async fn read_body(mut self, limit: usize) -> Result<Vec<u8>, Error> {
        let url = self.url.clone();
        let read_result = tokio::time::timeout(BODY_TIMEOUT, self.read_to_end(limit)).await;
        read_result.map_err(|_| Error::unreachable(&url, "the download timed out"))?
    }

    /// Like `read_body`, but only each chunk has a deadline.
    pub(super) async fn read_to_end(&mut self, limit: usize) -> Result<Vec<u8>, Error> {
        let announced_length = self.content_length().and_then(|length| usize::try_from(length).ok());
        let mut content = Vec::with_capacity(announced_length.unwrap_or(0).min(limit));
        while let Some(bytes) = self.chunk().await? {
            if content.len() + bytes.len() > limit {
                return Err(Error::invalid_response(&self.url, format!("is larger than {limit} bytes")));
            }
            content.extend_from_slice(&bytes);
        }
        Ok(content)
    }

    /// Parses the whole body as JSON, at most `limit` bytes.
    pub(super) async fn json<T: DeserializeOwned>(self, limit: usize) -> Result<T, Error> {
        let url = self.url.clone();
        serde_json::from_slice(&self.read_body(limit).await?)
            .map_err(|e| Error::invalid_response(&url, format!("bad JSON: {e}")))
    }
}
