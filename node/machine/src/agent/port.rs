//! Whether the agent in a guest listens, found out without a call to it.

use std::path::Path;
use std::time::Duration;

use tokio::net::UnixStream;

use super::client::connect_through_program;

/// Delay between attempts to connect to the program.
const RETRY: Duration = Duration::from_millis(100);

/// The agent's port in a guest, as a connection through vhost-device-vsock finds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Port {
    /// The agent listens.
    Open,
    /// It does not: the guest boots, or has no agent.
    Closed,
    /// Nothing answers: the program serves its guest no longer.
    Silent,
}

/// Connects to the agent's port through `socket`, which vhost-device-vsock got as `uds-path`. Waits for an answer for at most
/// `patience`.
pub async fn probe_port(socket: &Path, patience: Duration) -> Port {
    let connected = async {
        let stream = loop {
            match UnixStream::connect(socket).await {
                Ok(stream) => break stream,
                // The program makes its socket anew when QEMU has left.
                Err(_) => tokio::time::sleep(RETRY).await,
            }
        };
        connect_through_program(stream).await
    };
    match tokio::time::timeout(patience, connected).await {
        Ok(Ok(_stream)) => Port::Open,
        Ok(Err(_closed)) => Port::Closed,
        Err(_late) => Port::Silent,
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixListener;

    use super::*;

    /// Nobody waits for that long.
    const LONG: Duration = Duration::from_secs(60);
    /// Long enough for an answer that never comes.
    const SHORT: Duration = Duration::from_millis(50);

    #[tokio::test]
    async fn silence_differs_from_a_refusal() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("guest");
        assert_eq!(probe_port(&path, SHORT).await, Port::Silent, "there is no program");

        let listener = UnixListener::bind(&path).unwrap();
        assert_eq!(probe_port(&path, SHORT).await, Port::Silent, "the program accepts nothing any more");
        drop(listener.accept().await);

        let refuse = async { drop(listener.accept().await) };
        assert_eq!(tokio::join!(probe_port(&path, LONG), refuse).0, Port::Closed);

        let accept = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_exact(&mut [0; 13]).await.unwrap();
            stream.write_all(b"OK 1073741824\n").await.unwrap();
        };
        assert_eq!(tokio::join!(probe_port(&path, LONG), accept).0, Port::Open);
    }
}
