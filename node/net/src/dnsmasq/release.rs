//! Releases the DHCP leases of clients that no longer exist, by sending DHCPRELEASE on their behalf.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::time::{Instant, sleep};

use super::lease::{self, DhcpLease};
use crate::state::StateDirectory;
use crate::{Error, HwAddr};

const SERVER_PORT: u16 = 67;
/// How long to wait for a release. dnsmasq normally updates its lease file at once.
const TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Sends a DHCPRELEASE for each IPv4 lease of these clients, and waits until dnsmasq has removed them from its file.
/// Returns `true` if none of their leases is left. A client with an IPv6 lease yields `false`, because such a lease
/// cannot be released this way.
pub(super) async fn release(
    state: &StateDirectory,
    server: Option<Ipv4Addr>,
    removed_clients: &BTreeSet<HwAddr>,
) -> Result<bool, Error> {
    let deadline = Instant::now() + TIMEOUT;
    let mut has_sent = false;
    loop {
        let text = state.read(super::LEASES_FILE)?.unwrap_or_default();
        let active_leases: Vec<(HwAddr, Ipv4Addr)> =
            lease::parse(&text).iter().filter_map(|lease| releasable_lease(lease, removed_clients)).collect();
        if active_leases.is_empty() {
            return Ok(lease::without_clients(&text, removed_clients) == text);
        }
        let Some(server) = server else { return Ok(false) };
        if Instant::now() >= deadline {
            return Ok(false);
        }
        if !has_sent {
            if let Err(error) = send(server, &active_leases).await {
                tracing::warn!(%server, %error, "cannot release the leases of deleted interfaces");
                return Ok(false);
            }
            has_sent = true;
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn releasable_lease(lease: &DhcpLease, removed_clients: &BTreeSet<HwAddr>) -> Option<(HwAddr, Ipv4Addr)> {
    match (lease.mac?, lease.address) {
        (mac, IpAddr::V4(address)) if removed_clients.contains(&mac) => Some((mac, address)),
        (_, IpAddr::V4(_) | IpAddr::V6(_)) => None,
    }
}

async fn send(server: Ipv4Addr, leases: &[(HwAddr, Ipv4Addr)]) -> io::Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    for (mac, address) in leases {
        socket.send_to(&release_message(server, *mac, *address), (server, SERVER_PORT)).await?;
    }
    Ok(())
}

/// A DHCPRELEASE (RFC 2131, section 4.4.6).
fn release_message(server: Ipv4Addr, mac: HwAddr, address: Ipv4Addr) -> Vec<u8> {
    // The `op` field.
    const REQUEST: u8 = 1;
    // The `htype` and `hlen` fields: the type and length of the hardware address.
    const ETHERNET: [u8; 2] = [1, 6];
    // The magic cookie that precedes the options.
    const MAGIC: [u8; 4] = [99, 130, 83, 99];
    // Each option consists of a code, a length and a value.
    const MESSAGE_TYPE_RELEASE: [u8; 3] = [53, 1, 7];
    const SERVER_ID: [u8; 2] = [54, 4];
    const END: u8 = 255;
    // The fixed-size header, which the options follow.
    let mut message = vec![0; 236];
    message[0] = REQUEST;
    message[1..3].copy_from_slice(&ETHERNET);
    // Transaction id: any value, because there is no reply.
    message[4..8].copy_from_slice(&mac.0[2..]);
    // `ciaddr`: the address to release.
    message[12..16].copy_from_slice(&address.octets());
    // `chaddr`: the client's hardware address.
    message[28..34].copy_from_slice(&mac.0);
    message.extend([&MAGIC[..], &MESSAGE_TYPE_RELEASE, &SERVER_ID, &server.octets(), &[END]].concat());
    message
}
