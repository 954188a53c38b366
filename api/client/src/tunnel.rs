//! Forwards connections from a local port to a member.

use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::client::Client;
use crate::endpoint::Endpoint;
use crate::error::{Error, Result};

/// A TLS tunnel to a member. It adds no credential, so users of the local port must authenticate themselves.
pub struct Tunnel(Endpoint);

impl std::fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Tunnel({})", self.0)
    }
}

impl Tunnel {
    /// Checks that the member can be reached. The arguments are those of [`Client::https`].
    pub async fn open(address: &str, fingerprint: &str) -> Result<Self> {
        let client = Client::https(address, fingerprint, None)?;
        client.server().await?;
        Ok(Tunnel(client.transport.endpoint().clone()))
    }

    /// Serves a port. Returns only on an error.
    pub async fn serve(&self, listener: TcpListener) -> Result<()> {
        let mut connections = JoinSet::new();
        loop {
            let accept_result = listener.accept().await;
            let (mut local_stream, _) =
                accept_result.map_err(|source| Error::Io { action: "accept a connection".into(), source })?;
            let endpoint = self.0.clone();
            while connections.try_join_next().is_some() {}
            // The browser sees any failure as a closed connection, and reports it.
            connections.spawn(async move {
                let _ = local_stream.set_nodelay(true);
                if let Ok(mut member_stream) = endpoint.open().await {
                    let _ =
                        tokio::io::copy_bidirectional_with_sizes(&mut local_stream, &mut member_stream, 65536, 65536)
                            .await;
                }
            });
        }
    }
}
