//! Tests the network path to another member: whether its ports accept connections, and the path's MTU.

use basalt_types::doctor::Link;
use rustix::net::sockopt::{ip_mtu, ipv6_mtu};
use tokio::net::TcpStream;

/// Time limit for a connection, long enough for one lost packet to be sent again.
const CONNECT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

/// Opens and closes a TCP connection to each of a member's addresses.
pub async fn probe_link(cluster_address: &str, api_address: &str) -> Link {
    let (cluster_connection, api_connection) = tokio::join!(connect(cluster_address), connect(api_address));
    let mtu = cluster_connection.as_ref().ok().and_then(|stream| ipv6_mtu(stream).or_else(|_| ip_mtu(stream)).ok());
    Link {
        cluster_error: cluster_connection.err().unwrap_or_default(),
        api_error: api_connection.err().unwrap_or_default(),
        mtu: mtu.unwrap_or_default(),
    }
}

async fn connect(address: &str) -> Result<TcpStream, String> {
    match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(result) => result.map_err(|error| format!("{address}: {error}")),
        Err(_) => Err(format!("{address}: no answer within {} s", CONNECT_TIMEOUT.as_secs())),
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn each_port_is_reported() {
        let [open, closed] = [(); 2].map(|()| TcpSocket::new_v4().unwrap());
        let addresses = [&open, &closed].map(|socket| {
            socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
            socket.local_addr().unwrap().to_string()
        });
        let _listener = open.listen(1).unwrap();
        let found = probe_link(&addresses[0], &addresses[1]).await;
        assert!(found.cluster_error.is_empty() && found.mtu >= 1280, "{found:?}");
        assert!(found.api_error.starts_with(&addresses[1]), "{found:?}");
    }
}
