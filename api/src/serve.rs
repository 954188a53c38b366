//! Accept loops of the API's three listeners: the unix socket, the public TLS port and the cluster port.
//!
//! ```text
//!  accept -> under the limit? -> [PROXY header, TLS handshake, deadline] -> hyper (header deadline, header size)
//!         -> router + Origin
//! ```
//! Each request carries an `Origin`, which tells the router how the caller is connected and who the caller is.
//!
//! Public listeners speak only HTTP/1.1: the LXD and Incus clients use nothing else, and websockets need it. The
//! cluster port also accepts HTTP/2 for gRPC, and an `OtherProtocol`.
//!
//! At the connection limit, which bounds memory, the connection that has been idle longest is evicted for a new one. If
//! none is idle, the new one gets a 503. A request head that arrives too slowly gets a 408. When `shutdown` is
//! cancelled, a loop stops accepting, gives running requests `Limits::drain_timeout` to finish, and returns.

mod connection_limit;
// Sends a last response, such as a 408 or a 503, outside of hyper.
mod final_response;
mod proxy;
pub mod tls;

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use axum::Router;
use axum::body::Body;
use basalt_service::Spawner;
use basalt_service::identity::PeerCertificate;
use basalt_types::envelope::Envelope;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::SndBufForce;
use parking_lot::Mutex;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use self::connection_limit::{ConnectionSlots, Slot};
use self::final_response::SharedStream;
use crate::auth::Origin;

/// Maximum number of connections beyond the limit that are being sent a 503 at one time. Further connections are closed
/// without a response.
const MAX_CONCURRENT_REFUSALS: usize = 16;

/// Send buffer of a unix socket, in bytes. With the small default, each chunk of a file has to wait for the client.
const UNIX_SEND_BUFFER_BYTES: usize = 1 << 20;

/// The smallest buffer size that hyper accepts, in bytes.
const MIN_HYPER_BUFFER_BYTES: usize = 8192;

/// Time for which the name of a user of this host is cached.
const USER_NAME_CACHE_TIME: Duration = Duration::from_secs(5);

/// Limits of a listener.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Concurrent connections.
    pub max_connections: usize,
    /// Time limit for a TLS handshake.
    pub handshake_timeout: Duration,
    /// Time limit for receiving a request head, and for an idle connection.
    pub header_timeout: Duration,
    /// Largest request head, in bytes.
    pub max_header_bytes: usize,
    /// Time that running requests have to finish after shutdown begins.
    pub drain_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            max_connections: 4096,
            handshake_timeout: Duration::from_secs(10),
            header_timeout: Duration::from_secs(60),
            max_header_bytes: 64 * 1024,
            drain_timeout: Duration::from_secs(5),
        }
    }
}

impl Limits {
    /// Returns the defaults, with a connection limit low enough that connections cannot use up the process's file
    /// descriptors: a quarter of them, but at least 64.
    pub fn for_open_file_limit(max_open_files: u64) -> Self {
        let defaults = Limits::default();
        let connections =
            usize::try_from(max_open_files / 4).unwrap_or(defaults.max_connections).clamp(64, defaults.max_connections);
        Limits { max_connections: connections, ..defaults }
    }
}

/// TLS configuration of a listener: empty until there is a certificate, replaced when it is renewed.
pub type TlsSlot = Arc<ArcSwapOption<ServerConfig>>;

/// Settings for accepting connections on a TLS listener.
#[derive(Debug, Clone, Default)]
pub struct AcceptSettings {
    pub tls: TlsSlot,
    /// Addresses of the load balancers that are trusted to report the client's address with the PROXY protocol.
    pub trusted_proxies: Arc<ArcSwap<Vec<IpAddr>>>,
    pub other_protocol: Option<OtherProtocol>,
}

/// A protocol other than HTTP on the same port.
#[derive(Clone)]
pub struct OtherProtocol {
    /// The protocol's name in the TLS handshake (ALPN, RFC 7301).
    pub name: &'static [u8],
    /// Serves a connection to its end. Shutdown does not interrupt it.
    pub serve: Arc<dyn Fn(TlsConnection) -> BoxFuture<'static, ()> + Send + Sync>,
    /// Returns a separate TLS configuration for clients that offer only this protocol. If the function is missing or
    /// returns `None`, the listener's configuration is used.
    pub config: Option<Arc<dyn Fn() -> TlsConfigFuture + Send + Sync>>,
}

type TlsConfigFuture = BoxFuture<'static, Option<Arc<ServerConfig>>>;

impl std::fmt::Debug for OtherProtocol {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "OtherProtocol({})", self.name.escape_ascii())
    }
}

impl From<TlsSlot> for AcceptSettings {
    fn from(tls: TlsSlot) -> Self {
        AcceptSettings { tls, ..AcceptSettings::default() }
    }
}

/// Protocols that a connection may speak.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HttpVersions {
    Http1,
    /// HTTP/1.1 and, for gRPC, HTTP/2.
    Both,
}

/// State that all connections of a listener share.
struct Listener {
    router: Router,
    limits: Limits,
    /// Enforces the connection limit: each open connection holds one slot.
    slots: Arc<ConnectionSlots>,
    refusal_permits: Arc<Semaphore>,
    spawner: Spawner,
}

impl Listener {
    fn new(router: Router, limits: Limits, shutdown: CancellationToken) -> Arc<Self> {
        let slots = ConnectionSlots::new(limits.max_connections);
        let refusal_permits = Arc::new(Semaphore::new(MAX_CONCURRENT_REFUSALS));
        Arc::new(Listener { router, limits, slots, refusal_permits, spawner: Spawner::new(shutdown) })
    }

    /// Sends a 503 to a connection beyond the limit. Closes it without a response if `MAX_CONCURRENT_REFUSALS` is
    /// reached.
    fn refuse<S>(&self, stream: impl Future<Output = Option<S>> + Send + 'static)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        tracing::warn!(limit = self.slots.capacity(), "connection refused: too many requests are running");
        let Ok(permit) = self.refusal_permits.clone().try_acquire_owned() else { return };
        let reason =
            format!("too many connections: {} requests are running, which is the limit", self.slots.capacity());
        self.spawner.spawn("api refusal", async move {
            let _permit = permit;
            if let Some(stream) = stream.await {
                SharedStream::new(stream).send_and_close(&closing_response(503, "Service Unavailable", &reason)).await;
            }
        });
    }

    async fn drain(&self) {
        // Each connection watches the shutdown token. Tasks that still run after the timeout are abandoned.
        let _ = tokio::time::timeout(self.limits.drain_timeout, self.spawner.wait_for_tasks()).await;
    }
}

/// Caches the last caller on the unix socket: its uid, the time of the lookup, and the result. Client programs open a
/// new connection for each request, and looking up a user name costs as much as a small request.
#[derive(Debug, Default)]
struct LastUserCache(Mutex<Option<(u32, Instant, Origin)>>);

impl LastUserCache {
    /// Returns the origin of a caller. A user who is renamed keeps the old name for [`USER_NAME_CACHE_TIME`].
    fn origin(&self, uid: u32) -> Origin {
        let lock_cache = || self.0.lock();
        if let Some((cached_uid, cached_at, origin)) = &*lock_cache()
            && *cached_uid == uid
            && cached_at.elapsed() < USER_NAME_CACHE_TIME
        {
            return origin.clone();
        }
        let origin = Origin::unix(uid);
        *lock_cache() = Some((uid, Instant::now(), origin.clone()));
        origin
    }
}

/// Serves the unix socket. Every caller has the rights of root.
pub async fn serve_unix(listener: UnixListener, router: Router, limits: Limits, shutdown: CancellationToken) {
    let shared_state = Listener::new(router, limits, shutdown.clone());
    let user_cache = Arc::<LastUserCache>::default();
    loop {
        let stream = tokio::select! {
            () = shutdown.cancelled() => break,
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => stream,
                Err(error) => { pause_after_accept_error(&error).await; continue }
            },
        };
        // Only root may force a buffer of this size. If that fails, file transfers are merely slower.
        let _ = setsockopt(&stream, SndBufForce, &UNIX_SEND_BUFFER_BYTES);
        let Some(slot) = shared_state.slots.acquire().await else {
            shared_state.refuse(std::future::ready(Some(stream)));
            continue;
        };
        let uid = stream.peer_cred().map_or(u32::MAX, |c| c.uid());
        let listener_state = shared_state.clone();
        let user_cache = user_cache.clone();
        shared_state.spawner.spawn_to_end("api unix connection", async move {
            serve_http(&listener_state, stream, user_cache.origin(uid), slot, HttpVersions::Http1).await;
        });
    }
    shared_state.drain().await;
}

/// Serves the public API. While there is no TLS configuration, connections are closed at once.
pub async fn serve_tls(
    listener: TcpListener,
    settings: impl Into<AcceptSettings>,
    router: Router,
    limits: Limits,
    shutdown: CancellationToken,
) {
    let make_origin = |certificate, remote| Some(Origin::Tls { certificate, remote });
    serve_tcp(listener, settings.into(), Listener::new(router, limits, shutdown), HttpVersions::Http1, make_origin)
        .await;
}

/// Serves the cluster port. `router` holds the Raft service, internal routes and [`crate::router()`]. The TLS settings must
/// require certificates of the cluster's CA; a connection without one is closed.
pub async fn serve_cluster(
    listener: TcpListener,
    settings: impl Into<AcceptSettings>,
    router: Router,
    limits: Limits,
    shutdown: CancellationToken,
) {
    let make_origin =
        |certificate: Option<_>, remote| certificate.map(|certificate| Origin::Cluster { certificate, remote });
    serve_tcp(listener, settings.into(), Listener::new(router, limits, shutdown), HttpVersions::Both, make_origin)
        .await;
}

async fn serve_tcp<F>(
    listener: TcpListener,
    settings: AcceptSettings,
    shared_state: Arc<Listener>,
    versions: HttpVersions,
    make_origin: F,
) where
    F: Fn(Option<Arc<PeerCertificate>>, SocketAddr) -> Option<Origin> + Copy + Send + 'static,
{
    let shutdown = shared_state.spawner.shutdown().clone();
    loop {
        let (stream, remote) = tokio::select! {
            () = shutdown.cancelled() => break,
            accepted = listener.accept() => match accepted {
                Ok(accepted) => accepted,
                Err(error) => { pause_after_accept_error(&error).await; continue }
            },
        };
        let Some(config) = settings.tls.load_full() else { continue };
        let is_proxied = settings.trusted_proxies.load().contains(&remote.ip().to_canonical());
        let pending_handshake = handshake(
            stream,
            config,
            settings.other_protocol.clone(),
            shared_state.limits.handshake_timeout,
            remote,
            is_proxied,
        );
        let Some(slot) = shared_state.slots.acquire().await else {
            shared_state.refuse(async move { pending_handshake.await.map(|(stream, ..)| stream) });
            continue;
        };
        let listener_state = shared_state.clone();
        let other_protocol = settings.other_protocol.clone();
        shared_state.spawner.spawn_to_end("api tls connection", async move {
            let handshake_result = tokio::select! {
                handshake_result = pending_handshake => handshake_result,
                () = slot.wait_for_eviction() => None,
            };
            let Some((stream, certificate, client)) = handshake_result else { return };
            let Some(origin) = make_origin(certificate, client) else { return };
            match other_protocol
                .filter(|other_protocol| stream.get_ref().1.alpn_protocol() == Some(other_protocol.name))
            {
                Some(other_protocol) => {
                    let _busy = slot.mark_busy();
                    (other_protocol.serve)(stream).await;
                }
                None => serve_http(&listener_state, stream, origin, slot, versions).await,
            }
        });
    }
    shared_state.drain().await;
}

/// Pauses after a failed accept, for example without free file descriptors. Otherwise the loop would spin.
async fn pause_after_accept_error(error: &std::io::Error) {
    tracing::warn!(%error, "accept failed");
    tokio::time::sleep(Duration::from_millis(100)).await;
}

type TlsConnection = tokio_rustls::server::TlsStream<TcpStream>;

/// Returns the stream, and the client's certificate and address. If the connection comes from a trusted proxy, the
/// proxy reports the client's address.
async fn handshake(
    mut stream: TcpStream,
    config: Arc<ServerConfig>,
    other_protocol: Option<OtherProtocol>,
    timeout: Duration,
    remote: SocketAddr,
    is_proxied: bool,
) -> Option<(TlsConnection, Option<Arc<PeerCertificate>>, SocketAddr)> {
    let _ = stream.set_nodelay(true);
    let accept_tls = async {
        let client = if is_proxied { proxy::read_client_address(&mut stream).await? } else { None };
        let stream = match other_protocol.and_then(|other_protocol| Some((other_protocol.name, other_protocol.config?)))
        {
            None => tokio_rustls::TlsAcceptor::from(config).accept(stream).await?,
            Some((name, protocol_config)) => {
                let hello = tokio_rustls::LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await?;
                let is_other_protocol =
                    hello.client_hello().alpn().is_some_and(|offered_protocols| offered_protocols.eq([name]));
                let protocol_config = if is_other_protocol { protocol_config().await } else { None };
                hello.into_stream(protocol_config.unwrap_or(config)).await?
            }
        };
        Ok::<_, std::io::Error>((stream, client.unwrap_or(remote)))
    };
    let (stream, client) = match tokio::time::timeout(timeout, accept_tls).await {
        Ok(Ok(accepted)) => accepted,
        Ok(Err(error)) => {
            tracing::debug!(%remote, %error, "TLS handshake failed");
            return None;
        }
        Err(_) => {
            tracing::debug!(%remote, "TLS handshake took too long");
            return None;
        }
    };
    let client_certificate_der = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let certificate = client_certificate_der.map(|der| Arc::new(PeerCertificate::new(der)));
    Some((stream, certificate, client))
}

/// Returns a complete response that ends a connection.
fn closing_response(code: u16, status_phrase: &str, message: &str) -> Vec<u8> {
    let body = serde_json::to_string(&Envelope::<()>::error(code, message.to_owned())).unwrap_or_default();
    format!(
        "HTTP/1.1 {code} {status_phrase}\r\nContent-Type: application/json\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    )
    .into_bytes()
}

/// Serves HTTP on one connection until it ends or is evicted. At shutdown, the running request is answered first.
async fn serve_http<S>(shared_state: &Listener, stream: S, origin: Origin, slot: Slot, versions: HttpVersions)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let router = shared_state.router.clone();
    let service_slot = slot.clone();
    let service = service_fn(move |request: Request<Incoming>| {
        let mut request = request.map(Body::new);
        request.extensions_mut().insert(origin.clone());
        let router = router.clone();
        let busy_guard = service_slot.mark_busy();
        async move {
            let response = router.oneshot(request).await.unwrap_or_else(|never| match never {});
            Ok::<Response<Body>, Infallible>(response.map(|body| busy_guard.attach_to(body)))
        }
    });
    let result = match versions {
        HttpVersions::Http1 => {
            let shared_stream = SharedStream::new(stream);
            let mut http = hyper::server::conn::http1::Builder::new();
            // No `pipeline_flush`: with it, hyper copies a response into a buffer without a limit.
            http.timer(TokioTimer::new())
                .header_read_timeout(shared_state.limits.header_timeout)
                .max_buf_size(shared_state.limits.max_header_bytes.max(MIN_HYPER_BUFFER_BYTES));
            let connection = http.serve_connection(TokioIo::new(shared_stream.clone()), service).with_upgrades();
            let result = {
                let mut connection = std::pin::pin!(connection);
                tokio::select! {
                    result = connection.as_mut() => result,
                    () = slot.wait_for_eviction() => return,
                    () = shared_state.spawner.shutdown().cancelled() => {
                        connection.as_mut().graceful_shutdown();
                        connection.await
                    }
                }
            };
            match result {
                Err(error) if error.is_timeout() && shared_stream.has_open_request() => {
                    let message = format!(
                        "reading the head of the request took longer than {} s",
                        shared_state.limits.header_timeout.as_secs()
                    );
                    let timeout_response = closing_response(408, "Request Timeout", &message);
                    tokio::time::timeout(
                        shared_state.limits.handshake_timeout,
                        shared_stream.send_and_close(&timeout_response),
                    )
                    .await
                    .map_err(|e| e.to_string())
                }
                other => other.map_err(|e| e.to_string()),
            }
        }
        HttpVersions::Both => {
            let mut http = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
            http.http1()
                .timer(TokioTimer::new())
                .header_read_timeout(shared_state.limits.header_timeout)
                .max_buf_size(shared_state.limits.max_header_bytes.max(MIN_HYPER_BUFFER_BYTES));
            http.http2()
                .timer(TokioTimer::new())
                .keep_alive_interval(Some(Duration::from_secs(20)))
                .keep_alive_timeout(Duration::from_secs(20));
            let mut connection = std::pin::pin!(http.serve_connection_with_upgrades(TokioIo::new(stream), service));
            tokio::select! {
                result = connection.as_mut() => result.map_err(|e| e.to_string()),
                () = slot.wait_for_eviction() => return,
                () = shared_state.spawner.shutdown().cancelled() => {
                    connection.as_mut().graceful_shutdown();
                    connection.await.map_err(|e| e.to_string())
                }
            }
        }
    };
    if let Err(error) = result {
        tracing::debug!(error, "connection ended early");
    }
}
