//! The UDP and TCP listeners of the DNS server for network zones.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use basalt_runtime::Shutdown;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::answer::{Reply, Transport, reply_or_drop};
use super::zone_set::ZoneSet;

/// The maximum number of concurrent TCP connections: in total, and from one address.
const MAX_CONNECTIONS: usize = 64;
const MAX_CONNECTIONS_PER_ADDRESS: usize = 8;
/// The maximum number of requests over one connection.
const MAX_REQUESTS_PER_CONNECTION: usize = 128;
/// Largest request, in bytes. A legitimate request holds only a DNS name and a TSIG signature, and is shorter.
const MAX_REQUEST_BYTES: usize = 4096;
/// Time limit for receiving a request, and for sending a message.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Serves the zones in `zones` until shutdown, then closes all connections.
///
/// Clients that are slow, silent or send too much are disconnected; connections over the limit are closed at once.
pub async fn serve(address: SocketAddr, zones: watch::Receiver<Arc<ZoneSet>>, shutdown: Shutdown) -> io::Result<()> {
    let udp = UdpSocket::bind(address).await?;
    let tcp = TcpListener::bind(address).await?;
    tracing::info!(%address, "serving network zones to their peers");
    let connection_counts: ConnectionCounts = Arc::default();
    let mut connections = JoinSet::new();
    // The extra byte makes an oversized datagram detectable. Such a datagram is ignored.
    let mut datagram = vec![0; MAX_REQUEST_BYTES + 1];
    loop {
        // Receiving and accepting are cancel-safe, and their results are handled before the next iteration.
        tokio::select! {
            () = shutdown.cancelled() => return Ok(()),
            Some(_) = connections.join_next() => {}
            receive_result = udp.recv_from(&mut datagram) => match receive_result {
                Ok((length, client)) if length <= MAX_REQUEST_BYTES => {
                    let current_zones = zones.borrow().clone();
                    if let Reply::Message(answer) = reply_or_drop(&current_zones, &datagram[..length], client.ip(), Transport::Udp) {
                        // The client retries if the reply is lost.
                        let _ = udp.try_send_to(&answer, client);
                    }
                }
                Ok(_) => {}
                Err(error) => pause_after_error("cannot receive datagrams", &error).await,
            },
            accept_result = tcp.accept() => match accept_result {
                Ok((stream, client)) => {
                    if let Some(slot) = ConnectionSlot::try_acquire(&connection_counts, client.ip()) {
                        let zones = zones.clone();
                        connections.spawn(async move {
                            let _slot = slot;
                            serve_connection(stream, client.ip(), &zones).await;
                        });
                    }
                }
                Err(error) => pause_after_error("cannot accept connections", &error).await,
            },
        }
    }
}

/// Logs a socket error and sleeps briefly. The error may persist, as when no more files can be opened, and the server
/// would otherwise loop at full speed.
async fn pause_after_error(message: &str, error: &io::Error) {
    tracing::warn!(%error, "DNS: {message}");
    tokio::time::sleep(Duration::from_millis(100)).await;
}

/// The number of connections from each address.
type ConnectionCounts = Arc<Mutex<BTreeMap<IpAddr, usize>>>;

/// Counts one connection towards the limits until it is dropped.
struct ConnectionSlot {
    connection_counts: ConnectionCounts,
    client: IpAddr,
}

impl ConnectionSlot {
    fn try_acquire(connection_counts: &ConnectionCounts, client: IpAddr) -> Option<Self> {
        let mut counts = connection_counts.lock();
        let total: usize = counts.values().sum();
        let from_this_address = counts.get(&client).copied().unwrap_or(0);
        if total >= MAX_CONNECTIONS || from_this_address >= MAX_CONNECTIONS_PER_ADDRESS {
            return None;
        }
        counts.insert(client, from_this_address + 1);
        Some(ConnectionSlot { connection_counts: connection_counts.clone(), client })
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut counts = self.connection_counts.lock();
        match counts.get_mut(&self.client) {
            Some(count) if *count > 1 => *count -= 1,
            Some(_) | None => {
                counts.remove(&self.client);
            }
        }
    }
}

/// Answers requests one after the other until the client disconnects or reaches [`MAX_REQUESTS_PER_CONNECTION`].
async fn serve_connection(mut stream: TcpStream, client: IpAddr, zones: &watch::Receiver<Arc<ZoneSet>>) {
    for _ in 0..MAX_REQUESTS_PER_CONNECTION {
        let Ok(Ok(request)) = timeout(TIMEOUT, read_request(&mut stream)).await else { return };
        let current_zones = zones.borrow().clone();
        let outcome = match reply_or_drop(&current_zones, &request, client, Transport::Tcp) {
            Reply::Drop => return,
            Reply::Message(message) => send(&mut stream, &message).await,
            // A zone transfer consists of several messages.
            Reply::Transfer(mut transfer) => {
                let mut outcome = Ok(());
                while let Some(message) = transfer.next() {
                    outcome = match message {
                        Ok(message) => send(&mut stream, &message).await,
                        Err(error) => Err(io::Error::other(error.to_string())),
                    };
                    if outcome.is_err() {
                        break;
                    }
                }
                outcome
            }
        };
        if let Err(error) = outcome {
            tracing::debug!(%client, %error, "disconnected a DNS client");
            return;
        }
    }
}

async fn read_request(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let length = usize::from(stream.read_u16().await?);
    if length > MAX_REQUEST_BYTES {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut request = vec![0; length];
    stream.read_exact(&mut request).await?;
    Ok(request)
}

async fn send(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(|_| io::ErrorKind::InvalidData)?;
    let framed_message = [&length.to_be_bytes(), message].concat();
    timeout(TIMEOUT, stream.write_all(&framed_message)).await?
}
