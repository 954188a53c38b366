//! Tests the tunnels to other members with real packets.
//!
//! The VXLAN tunnels of all networks share their addresses, their UDP port and their firewall rules with the relay, the
//! tunnel that carries forwarded traffic between members. The probe uses the relay, because each member has its own
//! address there (`Endpoint`), whereas on a network's bridge all members have the same addresses. The probe sends ARP
//! requests, which host firewalls do not see.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use basalt_runtime::spawn_blocking;

use super::relay::{self, Endpoint};
use super::{Host, find_link, netlink_error};
use crate::Error;
use crate::packet::{ArpRequest, ETHERNET_HEADER_BYTES, PacketSocket};

const ATTEMPTS: usize = 5;
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(300);

impl Host {
    /// Sends packets of the tunnel's full MTU from `member`, which is this host, to `peers`; both are member ids.
    /// Returns the peers that do not answer; none if this host has no tunnels.
    pub async fn find_unreachable_peers(&self, member: u64, peers: BTreeSet<u64>) -> Result<BTreeSet<u64>, Error> {
        let name = relay::interface();
        let Some(link) = find_link(&name).await? else { return Ok(BTreeSet::new()) };
        let length = link.mtu as usize + ETHERNET_HEADER_BYTES;
        let probe_task = spawn_blocking("probe tunnels", move || probe(Endpoint::for_member(member), peers, length));
        probe_task.await.map_err(io::Error::other).flatten().map_err(netlink_error(&name, "send a test packet"))
    }
}

fn probe(local_endpoint: Endpoint, mut silent_peers: BTreeSet<u64>, length: usize) -> io::Result<BTreeSet<u64>> {
    let socket = PacketSocket::open(&relay::interface())?;
    for _ in 0..ATTEMPTS {
        for peer in silent_peers.iter().copied().map(Endpoint::for_member) {
            let request = ArpRequest {
                source: local_endpoint.mac(),
                destination: peer.mac(),
                sender_mac: local_endpoint.mac(),
                sender_ip: local_endpoint.ipv4(),
                target_ip: peer.ipv4(),
            };
            let mut frame = request.frame();
            frame.resize(length, 0);
            socket.send(&frame)?;
        }
        let deadline = Instant::now() + ATTEMPT_TIMEOUT;
        while !silent_peers.is_empty() && Instant::now() < deadline {
            if let Some(sender) = socket.receive_arp_reply()? {
                silent_peers.retain(|peer| Endpoint::for_member(*peer).ipv4() != sender);
            }
        }
    }
    Ok(silent_peers)
}
