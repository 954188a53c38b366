//! The address at which the other members reach this member's cluster port, the TCP port for traffic between members.

use std::net::SocketAddr;

/// Returns the cluster address of a member whose API is reached at `host`. `listen` and `cluster_listen` are the
/// addresses on which the API and the cluster port listen. `host` may be a name, or an address that NAT translates to
/// the one in `listen`. `host` is used for the cluster port too, unless that port listens on a different address.
pub fn cluster_address(host: &str, listen: SocketAddr, cluster_listen: SocketAddr) -> String {
    if cluster_listen.ip().is_unspecified() || cluster_listen.ip() == listen.ip() {
        format!("{host}:{}", cluster_listen.port())
    } else {
        cluster_listen.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_port_with_its_own_address_is_announced_there() {
        for (listen, cluster_listen, announced) in [
            ("[::]:8443", "[::]:8444", "node1:8444"),
            ("10.0.0.1:8443", "10.0.0.1:9444", "node1:9444"),
            ("10.0.0.1:8443", "0.0.0.0:8444", "node1:8444"),
            ("10.0.0.1:8443", "10.1.0.1:8444", "10.1.0.1:8444"),
            ("[::]:8443", "[fd42::1]:8444", "[fd42::1]:8444"),
        ] {
            assert_eq!(cluster_address("node1", listen.parse().unwrap(), cluster_listen.parse().unwrap()), announced);
        }
    }
}
