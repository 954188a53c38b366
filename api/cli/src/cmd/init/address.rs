//! Chooses the address at which other hosts reach this one.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use anyhow::Result;
use basalt_client::Client;

const DEFAULT_PORT: u16 = 8443;
/// A documentation address (RFC 5737), which is only reached through the default route. The port is arbitrary.
const DEFAULT_ROUTE_PROBE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9);

/// Returns `address` as `host:port`, adding the default port if it has none.
pub(crate) fn with_default_port(address: &str) -> String {
    let address = address.trim_prefix("https://");
    match address.parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, DEFAULT_PORT).to_string(),
        Err(_) if address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok()) => address.to_owned(),
        Err(_) => format!("{address}:{DEFAULT_PORT}"),
    }
}

/// Returns the address that the member listens on, or else the local address on the default route, or else the address
/// of any interface.
pub(crate) async fn of_this_host(client: &Client) -> Result<String> {
    let configured_address = client.server().await?.value.environment.and_then(|e| e.addresses.into_iter().next());
    Ok(configured_address
        .filter(|address| !address.is_empty())
        .unwrap_or_else(|| guess_address(&[DEFAULT_ROUTE_PROBE])))
}

/// Returns the local address on the route to the first of `addresses` that has a route, with the default port.
pub(crate) fn local_address_towards(addresses: &[String]) -> String {
    let targets: Vec<SocketAddr> = addresses.iter().filter_map(|address| address.parse().ok()).collect();
    guess_address(&targets)
}

fn guess_address(targets: &[SocketAddr]) -> String {
    let routed_source = targets.iter().find_map(|target| source_address(*target));
    let ip = routed_source
        .or_else(|| source_address(DEFAULT_ROUTE_PROBE))
        .or_else(first_interface_address)
        .unwrap_or(Ipv4Addr::LOCALHOST.into());
    SocketAddr::new(ip, DEFAULT_PORT).to_string()
}

/// The source address that the kernel chooses for `target`. Connecting a UDP socket sends no packet.
fn source_address(target: SocketAddr) -> Option<IpAddr> {
    let wildcard_address = if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = UdpSocket::bind(wildcard_address).ok()?;
    socket.connect(target).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|ip| !ip.is_unspecified())
}

fn first_interface_address() -> Option<IpAddr> {
    let addresses = nix::ifaddrs::getifaddrs().ok()?;
    addresses
        .filter_map(|interface| Some(IpAddr::V4(interface.address?.as_sockaddr_in()?.ip())))
        .find(|ip| !ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_is_added_once() {
        assert_eq!(with_default_port("10.0.0.1"), "10.0.0.1:8443");
        assert_eq!(with_default_port("https://10.0.0.1:9443"), "10.0.0.1:9443");
        assert_eq!(with_default_port("node1.example"), "node1.example:8443");
        assert_eq!(with_default_port("fd00::1"), "[fd00::1]:8443");
    }

    #[test]
    fn loopback_is_reached_from_loopback() {
        assert_eq!(local_address_towards(&["127.0.0.1:1".to_owned()]), "127.0.0.1:8443");
    }
}
