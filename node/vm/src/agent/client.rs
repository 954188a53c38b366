//! Connections to the guest agent of a VM. In this module, "agent" always means the guest agent.
//!
//! The agent speaks HTTP/1.1 over TLS on vsock port 8443. There are three ways to reach that port:
//!
//! - [`Transport::Kernel`]: an `AF_VSOCK` socket, connected to the guest's context id.
//! - [`Transport::VmmSocket`]: the Unix socket of `basalt-vmm`. The client sends `CONNECT 8443\n` and receives
//!   `OK ...\n`, after which the socket carries the guest's stream.
//! - [`Transport::HelperSocket`]: the Unix socket of `vhost-device-vsock`, with the same handshake. The socket is kept
//!   open until the guest answers.
//!
//! Each call opens its own connection. TLS sessions are resumed, so keeping connections open would save little.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use basalt_runtime::{BoxError, spawn, spawn_blocking};
use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_TYPE, HOST, UPGRADE};
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, VsockAddr, connect, socket};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::net::UnixStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::{self, error::ProtocolError, protocol::WebSocketConfig};

use super::error::Error;
use super::keys::{HOST_NAME, Identity, Keys};
use super::port::{PORT, connect_through_helper, connect_through_socket};

/// Time limit for connecting, including the TLS handshake. After that the agent counts as absent.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size of a response in bytes. The longest legitimate response is the state of a guest with many interfaces.
/// The limit is low, because parsing a hostile response can take many times its size in memory.
const MAX_RESPONSE_SIZE: usize = 1 << 20;
/// Largest message on a websocket in bytes. Agents send at most 128 KiB.
const MAX_MESSAGE_SIZE: usize = 4 << 20;
/// An agent runs each command as an operation, which waits for a limited time until the client attaches its websockets.
/// These are the statuses with which the agent refuses a websocket after the operation has ended or has been removed.
const EXPIRED_STATUSES: [StatusCode; 2] = [StatusCode::INTERNAL_SERVER_ERROR, StatusCode::NOT_FOUND];

type Stream = TlsStream<UnixStream>;
/// The sender of requests, and the connection that must be polled for them to make progress.
type HttpConnection = (http1::SendRequest<Full<Bytes>>, http1::Connection<TokioIo<Stream>, Full<Bytes>>);
pub(super) type WebSocket = WebSocketStream<Stream>;

/// Transport of vsock(7) between host and guest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Transport {
    /// The host's kernel, by the guest's context id.
    Kernel(u32),
    /// basalt-vmm, by its Unix socket.
    VmmSocket(PathBuf),
    /// vhost-device-vsock, by its Unix socket.
    HelperSocket(PathBuf),
}

/// HTTP client for one agent.
#[derive(Clone)]
pub(super) struct Client {
    transport: Transport,
    tls: TlsConnector,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("transport", &self.transport).finish_non_exhaustive()
    }
}

/// The JSON object that wraps every response. `metadata` is the result.
#[derive(Deserialize)]
struct Envelope<T> {
    #[serde(default)]
    error: String,
    metadata: Option<T>,
}

impl Client {
    pub(super) fn new(transport: Transport, keys: &Keys) -> Result<Self, Error> {
        let key_error = |source| Error::Host { action: "use the guest agent's keys", source };
        Ok(Self { transport, tls: Arc::new(tls_config(keys).map_err(key_error)?).into() })
    }

    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str, deadline: Duration) -> Result<T, Error> {
        with_deadline(deadline, path, self.call(Method::GET, path, Bytes::new())).await
    }

    pub(super) async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: Vec<u8>,
        deadline: Duration,
    ) -> Result<T, Error> {
        with_deadline(deadline, path, self.call(Method::POST, path, body.into())).await
    }

    /// Sends a request whose reply has no data.
    pub(super) async fn send(&self, method: Method, path: &str, body: &Value, deadline: Duration) -> Result<(), Error> {
        let request = async { self.exchange::<Value>(method, path, body.to_string().into()).await.map(drop) };
        with_deadline(deadline, path, request).await
    }

    /// Like [`Self::exchange`], but a response without a result is an error.
    async fn call<T: DeserializeOwned>(&self, method: Method, path: &str, body: Bytes) -> Result<T, Error> {
        self.exchange(method, path, body).await?.ok_or_else(|| Error::failed(path, "an empty answer"))
    }

    /// Sends one request on a new connection, and returns the result in the response, if it has one.
    async fn exchange<T: DeserializeOwned>(&self, method: Method, path: &str, body: Bytes) -> Result<Option<T>, Error> {
        let request = Request::builder().method(method).uri(path).header(CONTENT_TYPE, "application/json");
        let (mut sender, connection) = self.open_http(path).await?;
        let _connection = spawn("agent call", connection);
        let request = request.header(HOST, HOST_NAME).body(Full::new(body)).map_err(|e| Error::failed(path, e))?;
        let response = sender.send_request(request).await.map_err(|e| Error::failed(path, e))?;
        let body = Limited::new(response.into_body(), MAX_RESPONSE_SIZE)
            .collect()
            .await
            .map_err(|e| Error::failed(path, e))?;
        let answer: Envelope<T> = serde_json::from_slice(&body.to_bytes()).map_err(|e| Error::failed(path, e))?;
        if answer.error.is_empty() { Ok(answer.metadata) } else { Err(Error::Refused(answer.error)) }
    }

    /// Upgrades a connection to another protocol.
    pub(super) async fn upgrade(
        &self,
        path: &str,
        protocol: &'static str,
        deadline: Duration,
    ) -> Result<TokioIo<Upgraded>, Error> {
        let upgrade_connection = async {
            let (mut sender, connection) = self.open_http(path).await?;
            let _connection = spawn("agent upgrade", connection.with_upgrades());
            let request = Request::builder().uri(path).header(HOST, HOST_NAME);
            let request = request.header(CONNECTION, "Upgrade").header(UPGRADE, protocol);
            let request = request.body(Full::default()).map_err(|e| Error::failed(path, e))?;
            let response = sender.send_request(request).await.map_err(|e| Error::failed(path, e))?;
            if response.status() != StatusCode::SWITCHING_PROTOCOLS {
                return Err(Error::failed(path, format!("status {}", response.status())));
            }
            hyper::upgrade::on(response).await.map(TokioIo::new).map_err(|e| Error::failed(path, e))
        };
        with_deadline(deadline, path, upgrade_connection).await
    }

    /// Opens a websocket to a process in the guest. [`Error::AttachTimedOut`] means that the agent has stopped waiting
    /// for the websocket, and has not started the process.
    pub(super) async fn websocket(&self, path: &str, deadline: Duration) -> Result<WebSocket, Error> {
        let open_websocket = async {
            let config = WebSocketConfig::default()
                .max_message_size(Some(MAX_MESSAGE_SIZE))
                .max_frame_size(Some(MAX_MESSAGE_SIZE));
            let address = format!("ws://{HOST_NAME}{path}");
            let handshake = tokio_tungstenite::client_async_with_config(address, self.open().await?, Some(config));
            match Box::pin(handshake).await {
                Ok((socket, _)) => Ok(socket),
                Err(tungstenite::Error::Http(response)) if EXPIRED_STATUSES.contains(&response.status()) => {
                    Err(Error::AttachTimedOut)
                }
                // The agent closed TLS properly, without a response. It has abandoned the upgrade, so it cannot have
                // started the process. After a broken connection, in contrast, the process may have started, so that
                // case is reported as an I/O error.
                Err(tungstenite::Error::Protocol(ProtocolError::HandshakeIncomplete)) => Err(Error::AttachTimedOut),
                Err(error) => Err(Error::failed("attach to a process", error)),
            }
        };
        with_deadline(deadline, "attach to a process", open_websocket).await
    }

    async fn open_http(&self, path: &str) -> Result<HttpConnection, Error> {
        http1::handshake(TokioIo::new(self.open().await?)).await.map_err(|e| Error::failed(path, e))
    }

    async fn open(&self) -> Result<Stream, Error> {
        let open_stream = async {
            let stream = match &self.transport {
                Transport::Kernel(context_id) => connect_vsock(*context_id).await?,
                Transport::VmmSocket(path) => connect_through_socket(path).await?,
                Transport::HelperSocket(path) => connect_through_helper(path).await?,
            };
            let name = ServerName::try_from(HOST_NAME).map_err(io::Error::other)?;
            self.tls.connect(name, stream).await
        };
        match tokio::time::timeout(CONNECT_TIMEOUT, open_stream).await {
            Ok(Ok(stream)) => Ok(stream),
            // The peer is not the guest agent with this instance's keys.
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => Err(Error::failed("connect", error)),
            Ok(Err(error)) => {
                tracing::debug!(transport = ?self.transport, %error, "the agent does not answer");
                Err(Error::Absent)
            }
            Err(_elapsed) => Err(Error::Absent),
        }
    }
}

async fn with_deadline<T>(
    deadline: Duration,
    action: &str,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let timeout_error = |_| Err(Error::Timeout { action: action.to_owned(), after: deadline });
    tokio::time::timeout(deadline, work).await.unwrap_or_else(timeout_error)
}

pub(super) fn certificate(identity: &Identity) -> Result<CertificateDer<'static>, pem::Error> {
    CertificateDer::from_pem_slice(identity.certificate.as_bytes())
}

/// Trusts only the agent's own certificate.
fn tls_config(keys: &Keys) -> Result<ClientConfig, BoxError> {
    let mut trusted_certificates = RootCertStore::empty();
    trusted_certificates.add(certificate(&keys.agent)?)?;
    let key = PrivateKeyDer::from_pem_slice(keys.client.key.as_bytes())?;
    let provider = basalt_tls::provider();
    let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&rustls::version::TLS13])?;
    Ok(builder
        .with_root_certificates(trusted_certificates)
        .with_client_auth_cert(vec![certificate(&keys.client)?], key)?)
}

async fn connect_vsock(context_id: u32) -> io::Result<UnixStream> {
    // `connect` blocks, but the kernel's timeout for vsock connections ends it after two seconds.
    let connect_task = spawn_blocking("vsock", move || {
        let socket = socket(AddressFamily::Vsock, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
        connect(std::os::fd::AsRawFd::as_raw_fd(&socket), &VsockAddr::new(context_id, PORT))?;
        io::Result::Ok(socket)
    });
    // `UnixStream` works for vsock: reading, writing and closing are the same for all stream sockets.
    let stream = std::os::unix::net::UnixStream::from(connect_task.await.map_err(io::Error::other)??);
    stream.set_nonblocking(true)?;
    UnixStream::from_std(stream)
}

#[cfg(test)]
mod tests;
