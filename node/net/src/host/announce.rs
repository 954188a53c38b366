//! Tells this host and its guests that an address belongs to another interface now. They would otherwise send to the
//! former owner until their neighbour caches expire, for up to a minute.

use std::io;
use std::net::IpAddr;

use basalt_runtime::spawn_blocking;

use super::{Host, find_link, netlink_error};
use crate::packet::{self, ArpRequest, PacketSocket};
use crate::{Error, HwAddr, IfName, netlink};

impl Host {
    /// Announces the new owners of addresses on a bridge. The owners need not be on this host, or run.
    pub async fn announce(&self, bridge: &IfName, owners: &[(IpAddr, HwAddr)]) -> Result<(), Error> {
        let Some(link) = find_link(bridge).await? else { return Ok(()) };
        // With the owner as their source, the frames would teach the bridges a wrong port for it.
        let Some(source) = link.mac else { return Ok(()) };
        let mut frames = Vec::new();
        for &(address, owner) in owners {
            netlink::forget_neighbour(link.index, address)
                .await
                .map_err(netlink_error(bridge, "forget a neighbour"))?;
            frames.push(match address {
                IpAddr::V4(ip) => {
                    ArpRequest { source, destination: HwAddr([0xff; 6]), sender_mac: owner, sender: ip, target: ip }
                        .frame()
                }
                IpAddr::V6(ip) => packet::neighbour_advertisement(source, owner, ip),
            });
        }
        let name = bridge.clone();
        let sent = spawn_blocking("announce addresses", move || {
            let socket = PacketSocket::open(&name)?;
            frames.iter().try_for_each(|frame| socket.send(frame))
        });
        sent.await.map_err(io::Error::other).flatten().map_err(netlink_error(bridge, "announce addresses"))
    }
}
