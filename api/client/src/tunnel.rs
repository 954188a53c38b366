//! Forwards connections from a local TCP port to a member, so that a browser can reach the member's web console.

use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::client::Client;
use crate::endpoint::Endpoint;
use crate::error::{Error, Result};

/// Size of the copy buffer for each direction of a connection.
const BUFFER_BYTES: usize = 65536;

/// A TLS tunnel to a member. It adds no credential, so users of the local port must authenticate themselves.
pub struct Tunnel(Endpoint);

impl std::fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Tunnel({})", self.0)
    }
}

impl Tunnel {
    /// Creates a tunnel to the member at `address`, and checks that the member can be reached. The member must present
    /// the certificate with this SHA-256 `fingerprint`.
    pub async fn open(address: &str, fingerprint: &str) -> Result<Self> {
        let client_identity = None;
        let client = Client::https(address, fingerprint, client_identity)?;
        client.server().await?;
        Ok(Tunnel(client.transport.endpoint().clone()))
    }

    /// Forwards each connection that `listener` accepts to the member. Returns only on an error.
    pub async fn serve(&self, listener: TcpListener) -> Result<()> {
        let mut connections = JoinSet::new();
        loop {
            let accept_result = listener.accept().await;
            let (mut local_stream, _) =
                accept_result.map_err(|source| Error::Io { action: "accept a connection".into(), source })?;
            let endpoint = self.0.clone();
            while connections.try_join_next().is_some() {}
            // Errors are ignored here, because the browser sees them as a closed connection and reports that.
            connections.spawn(async move {
                let _ = local_stream.set_nodelay(true);
                if let Ok(mut member_stream) = endpoint.open().await {
                    let _ = tokio::io::copy_bidirectional_with_sizes(
                        &mut local_stream,
                        &mut member_stream,
                        BUFFER_BYTES,
                        BUFFER_BYTES,
                    )
                    .await;
                }
            });
        }
    }
}
