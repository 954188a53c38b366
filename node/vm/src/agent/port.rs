//! The guest agent's port in a guest, reached through the Unix socket of a program that provides vsock(7).
//! For QEMU, that program is the helper vhost-device-vsock. In this module, "agent" always means the guest agent.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

/// The port that guest agents listen on.
pub(super) const PORT: u32 = 8443;
/// Maximum length in bytes of the vsock program's reply line.
const MAX_LINE_LENGTH: usize = 64;
/// Delay between attempts to connect to the program.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a connection attempt is kept open for a caller that may have stopped waiting. This is long enough, because
/// the vsock device of a running guest that does not answer is replaced much earlier.
const ABANDONED_CONNECT_TIMEOUT: Duration = Duration::from_secs(300);

/// State of the agent's port in a guest, as seen through vhost-device-vsock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortState {
    /// The agent listens.
    Open,
    /// The guest refuses: its agent has not started yet, or it has none.
    Closed,
    /// No driver uses the device: the guest is booting, has no such driver, or has not detected the device.
    NoDriver,
    /// No answer: vhost-device-vsock no longer serves the guest.
    Silent,
}

/// Connects to the agent's port through `socket`, which vhost-device-vsock got as `uds-path`. Waits for an answer for
/// at most `time_limit`.
pub async fn probe_port(socket: &Path, time_limit: Duration) -> PortState {
    let probe = async {
        loop {
            let Err(error) = connect_through_helper(socket).await else { break PortState::Open };
            match error.kind() {
                // Without a guest driver, the program closes the connection unread. It reports a refusal only after
                // reading the `CONNECT` line.
                ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => break PortState::NoDriver,
                ErrorKind::UnexpectedEof | ErrorKind::Other => break PortState::Closed,
                // The program recreates its socket after QEMU disconnects.
                _ => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
    };
    tokio::time::timeout(time_limit, probe).await.unwrap_or(PortState::Silent)
}

/// Connects through vhost-device-vsock. That program panics if the guest accepts a connection that the host side has
/// already closed, so the socket stays open until the guest has answered, even if this future is dropped.
pub(super) async fn connect_through_helper(socket: &Path) -> io::Result<UnixStream> {
    let socket = socket.to_owned();
    #[expect(clippy::disallowed_methods, reason = "it must outlive its caller, and terminates on its own")]
    let connect_task =
        tokio::spawn(
            async move { tokio::time::timeout(ABANDONED_CONNECT_TIMEOUT, connect_through_socket(&socket)).await? },
        );
    connect_task.await?
}

/// Asks a vsock program to connect to the agent's port. Reads exactly its reply line: later bytes come from the guest.
pub(super) async fn connect_through_socket(socket: &Path) -> io::Result<UnixStream> {
    let mut stream = UnixStream::connect(socket).await?;
    stream.write_all(format!("CONNECT {PORT}\n").as_bytes()).await?;
    let mut line = Vec::new();
    while line.last() != Some(&b'\n') && line.len() < MAX_LINE_LENGTH {
        line.push(stream.read_u8().await?);
    }
    if line.starts_with(b"OK ") {
        Ok(stream)
    } else {
        Err(io::Error::other(String::from_utf8_lossy(&line).into_owned()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::UnixListener;

    use super::*;

    /// A time limit that is not expected to expire.
    const LONG: Duration = Duration::from_secs(60);
    /// A time limit for probes that get no answer.
    const SHORT: Duration = Duration::from_millis(50);

    #[tokio::test]
    async fn silence_differs_from_a_refusal() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("guest");
        assert_eq!(probe_port(&path, SHORT).await, PortState::Silent, "there is no program");

        let listener = UnixListener::bind(&path).unwrap();
        assert_eq!(probe_port(&path, SHORT).await, PortState::Silent, "the program accepts nothing any more");
        drop(listener.accept().await);

        let close = async { drop(listener.accept().await) };
        assert_eq!(tokio::join!(probe_port(&path, LONG), close).0, PortState::NoDriver);

        let refuse = async { listener.accept().await.unwrap().0.read_exact(&mut [0; 13]).await.unwrap() };
        assert_eq!(tokio::join!(probe_port(&path, LONG), refuse).0, PortState::Closed);

        let accept = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_exact(&mut [0; 13]).await.unwrap();
            stream.write_all(b"OK 1073741824\n").await.unwrap();
        };
        assert_eq!(tokio::join!(probe_port(&path, LONG), accept).0, PortState::Open);
    }
}
