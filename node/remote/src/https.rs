//! Opens connections for HTTP/1.1 over TLS. Callers decide which certificates to trust and which
//! addresses to allow: see `peer::client` for members, `fetch` for image servers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::BufReader;
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Bytes that are read from the socket at once. Without a buffer, rustls makes a system call for every 4 KiB.
const READ_BUFFER_SIZE: usize = 128 << 10;

/// The future that performs the I/O of a connection. No data is sent or received unless the caller polls it.
pub(crate) type Driver = http1::Connection<TokioIo<TlsStream<BufReader<TcpStream>>>, Body>;

/// Reasons why a connection failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("connection timed out")]
    TimedOut,
    #[error(transparent)]
    Connect(#[from] io::Error),
    #[error(transparent)]
    Http(#[from] hyper::Error),
}

/// Connects to `address`, which must present a certificate for `name`. The TCP, TLS and HTTP handshakes together take
/// at most `timeout`.
///
/// # Errors
/// The server does not answer, or its certificate is not trusted.
pub async fn open(
    address: impl ToSocketAddrs,
    name: ServerName<'static>,
    tls: Arc<ClientConfig>,
    timeout: Duration,
) -> Result<(SendRequest<Body>, Driver), Error> {
    open_over(TcpStream::connect(address), name, tls, timeout).await
}

/// Like [`open`], over the TCP connection that `tcp_connect` yields.
pub(crate) async fn open_over(
    tcp_connect: impl Future<Output = io::Result<TcpStream>>,
    name: ServerName<'static>,
    tls: Arc<ClientConfig>,
    timeout: Duration,
) -> Result<(SendRequest<Body>, Driver), Error> {
    let handshakes = async {
        let tcp = tcp_connect.await?;
        tcp.set_nodelay(true)?;
        let stream = TlsConnector::from(tls).connect(name, BufReader::with_capacity(READ_BUFFER_SIZE, tcp)).await?;
        Ok(http1::handshake(TokioIo::new(stream)).await?)
    };
    tokio::time::timeout(timeout, handshakes).await.map_err(|_| Error::TimedOut)?
}
