//! Tells this host and its guests that an IP address has moved to another interface. They would otherwise send to the
//! former MAC address until their neighbour caches expire, for up to a minute.

use std::io;
use std::net::IpAddr;

use basalt_runtime::spawn_blocking;

use super::{Host, find_link, netlink_error};
use crate::packet::{self, ArpRequest, PacketSocket};
use crate::{Error, HwAddr, IfName, netlink};

impl Host {
    /// Announces the new MAC address of each IP address on a bridge. The guests that have these addresses need not be
    /// on this host, or running.
    pub async fn announce_addresses(&self, bridge: &IfName, assignments: &[(IpAddr, HwAddr)]) -> Result<(), Error> {
        let Some(link) = find_link(bridge).await? else { return Ok(()) };
        // The frames are sent from the bridge's MAC address. With the guest's address as their source, bridges would
        // learn a wrong port for the guest.
        let Some(source) = link.mac else { return Ok(()) };
        let mut frames = Vec::new();
        for &(address, guest_mac) in assignments {
            netlink::forget_neighbour(link.index, address)
                .await
                .map_err(netlink_error(bridge, "forget a neighbour"))?;
            frames.push(match address {
                IpAddr::V4(ip) => ArpRequest {
                    source,
                    destination: HwAddr([0xff; 6]),
                    sender_mac: guest_mac,
                    sender_ip: ip,
                    target_ip: ip,
                }
                .frame(),
                IpAddr::V6(ip) => packet::neighbour_advertisement(source, guest_mac, ip),
            });
        }
        let name = bridge.clone();
        let sending_task = spawn_blocking("announce addresses", move || {
            let socket = PacketSocket::open(&name)?;
            frames.iter().try_for_each(|frame| socket.send(frame))
        });
        sending_task.await.map_err(io::Error::other).flatten().map_err(netlink_error(bridge, "announce addresses"))
    }
}
