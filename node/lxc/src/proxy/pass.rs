//! Forwards connections and datagrams from the listening sockets of a proxy device. Each socket has an upstream
//! address, to which its traffic is forwarded.

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use basalt_model::device::{Proxy, Socket};
use nix::sys::socket::{setsockopt, sockopt};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream, UdpSocket, UnixListener, UnixStream};
use tokio::sync::mpsc::{self, error::TrySendError};
use tokio::task::JoinSet;

/// How long to wait after a failure to accept a connection or to receive a datagram, for example because file
/// descriptors are exhausted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Idle time after which a UDP client's session ends.
const UDP_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of concurrent UDP clients per port. Datagrams of further clients are dropped.
const MAX_UDP_CLIENTS: usize = 1024;
/// Maximum number of datagrams of one client that wait to be sent upstream.
const UDP_QUEUE_CAPACITY: usize = 64;
const MAX_DATAGRAM_BYTES: usize = 65_536;

type Connections = JoinSet<io::Result<()>>;

/// Forwards traffic from the `sockets` of `proxy`. Returns only if one of them fails.
pub(super) async fn forward_all(sockets: Vec<OwnedFd>, proxy: &Proxy) -> io::Result<()> {
    let mut tasks = JoinSet::new();
    for (socket, (listen, upstream)) in sockets.into_iter().zip(proxy.socket_pairs()) {
        tasks.spawn(serve_socket(socket, listen, upstream, proxy.uses_proxy_protocol));
    }
    match tasks.join_next().await {
        Some(result) => result.map_err(io::Error::other)?,
        None => Err(io::Error::other("there are no sockets")),
    }
}

async fn serve_socket(socket: OwnedFd, listen: Socket, upstream: Socket, uses_proxy_protocol: bool) -> io::Result<()> {
    let mut connections = Connections::new();
    match (listen, upstream) {
        (Socket::Tcp(_), upstream) => {
            let listener = std::net::TcpListener::from(socket);
            listener.set_nonblocking(true)?;
            let listener = TcpListener::from_std(listener)?;
            loop {
                let Ok((client, client_address)) = listener.accept().await else {
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                };
                set_socket_options(&client);
                // If the PROXY header cannot be built, drop the connection. Without our header, the upstream server
                // would trust a header that the client has forged.
                let Ok(local_address) = client.local_addr() else { continue };
                let proxy_header = uses_proxy_protocol.then(|| proxy_header(client_address, local_address));
                spawn_connection(&mut connections, forward_connection(client, upstream.clone(), proxy_header));
            }
        }
        (Socket::Unix(_), upstream) => {
            let listener = std::os::unix::net::UnixListener::from(socket);
            listener.set_nonblocking(true)?;
            let listener = UnixListener::from_std(listener)?;
            loop {
                let Ok((client, _)) = listener.accept().await else {
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                };
                let proxy_header = uses_proxy_protocol.then(|| "PROXY UNKNOWN\r\n".to_owned());
                spawn_connection(&mut connections, forward_connection(client, upstream.clone(), proxy_header));
            }
        }
        (Socket::Udp(_), Socket::Udp(upstream)) => {
            let socket = std::net::UdpSocket::from(socket);
            socket.set_nonblocking(true)?;
            forward_datagrams(UdpSocket::from_std(socket)?, upstream, &mut connections).await
        }
        (Socket::Udp(_), Socket::Tcp(_) | Socket::Unix(_)) => Err(io::ErrorKind::Unsupported.into()),
    }
}

fn spawn_connection(connections: &mut Connections, connection: impl Future<Output = io::Result<()>> + Send + 'static) {
    // Reap the finished connections.
    while connections.try_join_next().is_some() {}
    connections.spawn(connection);
}

/// Enables `TCP_NODELAY` and keepalive. Failures are ignored, as the connection works without them.
fn set_socket_options(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    let _ = setsockopt(stream, sockopt::KeepAlive, &true);
}

/// The first line of a connection in the PROXY protocol, version 1.
fn proxy_header(client_address: SocketAddr, local_address: SocketAddr) -> String {
    // A dual-stack socket reports IPv4-mapped IPv6 addresses.
    let source = client_address.ip().to_canonical();
    let target = local_address.ip().to_canonical();
    let family = if source.is_ipv4() { "TCP4" } else { "TCP6" };
    format!("PROXY {family} {source} {target} {} {}\r\n", client_address.port(), local_address.port())
}

async fn forward_connection<C>(client: C, upstream: Socket, proxy_header: Option<String>) -> io::Result<()>
where
    C: AsyncRead + AsyncWrite + Unpin,
{
    match upstream {
        Socket::Tcp(address) => {
            let server = TcpStream::connect(address).await?;
            set_socket_options(&server);
            copy_both_ways(client, server, proxy_header).await
        }
        Socket::Unix(path) => {
            // Addresses in the abstract namespace begin with a zero byte.
            let address = path.strip_prefix('@').map(|name| format!("\0{name}"));
            copy_both_ways(client, UnixStream::connect(address.unwrap_or(path)).await?, proxy_header).await
        }
        Socket::Udp(_) => Err(io::ErrorKind::Unsupported.into()),
    }
}

async fn copy_both_ways<C, S>(mut client: C, mut server: S, proxy_header: Option<String>) -> io::Result<()>
where
    C: AsyncRead + AsyncWrite + Unpin,
    S: AsyncRead + AsyncWrite + Unpin,
{
    server.write_all(proxy_header.unwrap_or_default().as_bytes()).await?;
    copy_bidirectional(&mut client, &mut server).await.map(drop)
}

/// Forwards datagrams. Each client has its own upstream socket, so that replies reach the right client.
async fn forward_datagrams(socket: UdpSocket, upstream: SocketAddr, connections: &mut Connections) -> io::Result<()> {
    let socket = Arc::new(socket);
    let mut clients: HashMap<SocketAddr, mpsc::Sender<Vec<u8>>> = HashMap::new();
    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
    loop {
        let Ok((size, client)) = socket.recv_from(&mut buffer).await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let datagram = buffer[..size].to_vec();
        let datagram = match clients.get(&client) {
            None => datagram,
            Some(client_queue) => match client_queue.try_send(datagram) {
                Ok(()) | Err(TrySendError::Full(_)) => continue,
                Err(TrySendError::Closed(datagram)) => datagram,
            },
        };
        clients.retain(|_, client_queue| !client_queue.is_closed());
        if clients.len() >= MAX_UDP_CLIENTS {
            continue;
        }
        let (sender, queued_datagrams) = mpsc::channel(UDP_QUEUE_CAPACITY);
        // Cannot fail: the channel is empty.
        let _ = sender.try_send(datagram);
        clients.insert(client, sender);
        spawn_connection(connections, run_udp_session(socket.clone(), client, upstream, queued_datagrams));
    }
}

/// Exchanges the datagrams of one client, until it is idle.
async fn run_udp_session(
    socket: Arc<UdpSocket>,
    client: SocketAddr,
    upstream: SocketAddr,
    mut queued_datagrams: mpsc::Receiver<Vec<u8>>,
) -> io::Result<()> {
    let bind_address = if upstream.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let server = UdpSocket::bind(SocketAddr::new(bind_address, 0)).await?;
    server.connect(upstream).await?;
    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
    loop {
        tokio::select! {
            datagram = queued_datagrams.recv() => match datagram {
                Some(datagram) => server.send(&datagram).await?,
                None => return Ok(()),
            },
            size = server.recv(&mut buffer) => socket.send_to(&buffer[..size?], client).await?,
            () = tokio::time::sleep(UDP_IDLE_TIMEOUT) => return Ok(()),
        };
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};

    use super::*;
    use crate::proxy::settings_of;

    fn proxy(listen: &str, connect: &str) -> Proxy {
        Proxy { uses_proxy_protocol: true, ..settings_of(&[("listen", listen), ("connect", connect)]) }
    }

    #[tokio::test]
    async fn connections_lead_to_the_server_and_back() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let listen_address = listener.local_addr().unwrap();
        let server_address = server.local_addr().unwrap();
        let proxy = proxy(&format!("tcp:{listen_address}"), &format!("tcp:{server_address}"));
        let _serving = basalt_runtime::spawn("proxy", async move { forward_all(vec![listener.into()], &proxy).await });
        let mut client = TcpStream::connect(listen_address).await.unwrap();
        client.write_all(b"question").await.unwrap();
        client.shutdown().await.unwrap();
        let (mut accepted, _) = server.accept().await.unwrap();
        let mut received_text = String::new();
        accepted.read_to_string(&mut received_text).await.unwrap();
        let port = client.local_addr().unwrap().port();
        assert_eq!(
            received_text,
            format!("PROXY TCP4 127.0.0.1 127.0.0.1 {port} {}\r\nquestion", listen_address.port())
        );
        accepted.write_all(b"answer").await.unwrap();
        drop(accepted);
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        assert_eq!(answer, "answer");
    }

    #[tokio::test]
    async fn each_listen_port_leads_to_its_own_upstream_port() {
        let bind = || std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = |listener: &std::net::TcpListener| listener.local_addr().unwrap().port();
        let listeners = [bind(), bind()];
        let servers = [bind(), bind()];
        let [a, b] = listeners.each_ref().map(port);
        let [c, d] = servers.each_ref().map(port);
        let proxy = proxy(&format!("tcp:127.0.0.1:{a},{b}"), &format!("tcp:127.0.0.1:{c},{d}"));
        let sockets = listeners.into_iter().map(OwnedFd::from).collect();
        let _serving = basalt_runtime::spawn("proxy", async move { forward_all(sockets, &proxy).await });
        for (listen_port, server) in [a, b].into_iter().zip(servers) {
            server.set_nonblocking(true).unwrap();
            let server = TcpListener::from_std(server).unwrap();
            let _client = TcpStream::connect(("127.0.0.1", listen_port)).await.unwrap();
            let (accepted, _) = server.accept().await.unwrap();
            let mut received_text = String::new();
            BufReader::new(accepted).read_line(&mut received_text).await.unwrap();
            assert!(received_text.ends_with(&format!(" {listen_port}\r\n")), "{received_text}");
        }
    }

    #[tokio::test]
    async fn answers_reach_the_client_that_asked() {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let listen_address = socket.local_addr().unwrap();
        let server_address = server.local_addr().unwrap();
        let proxy = proxy(&format!("udp:{listen_address}"), &format!("udp:{server_address}"));
        let _serving = basalt_runtime::spawn("proxy", async move { forward_all(vec![socket.into()], &proxy).await });
        let mut buffer = [0; 16];
        for question in ["one", "two", "three"] {
            let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            client.connect(listen_address).await.unwrap();
            for _ in 0..2 {
                client.send(question.as_bytes()).await.unwrap();
                let (size, from) = server.recv_from(&mut buffer).await.unwrap();
                assert_eq!(&buffer[..size], question.as_bytes());
                server.send_to(&buffer[..size], from).await.unwrap();
                let size = client.recv(&mut buffer).await.unwrap();
                assert_eq!(&buffer[..size], question.as_bytes());
            }
        }
    }
}
