//! Builds the packet that an interface would send to an address.

use std::net::IpAddr;

use super::{Packet, Payload};
use crate::topology::Facts;
use crate::topology::facts::Network;

/// Why there is no such packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PacketError {
    /// The request is invalid.
    Invalid(String),
    /// The guest would ask for the hardware address, and get no reply.
    NoNeighbour(String),
}

/// The packet that the interface with this logical port would send.
pub fn packet(facts: &Facts, port: &str, to: IpAddr, payload: Payload) -> Result<Packet, PacketError> {
    let found = facts.networks.iter().find_map(|net| Some((net, net.ports.iter().find(|p| p.name == port)?)));
    let unready = || PacketError::Invalid("instance: its interface has no address yet, or is not placed".into());
    let (net, from) = found.ok_or_else(unready)?;
    let family = if to.is_ipv4() { "IPv4" } else { "IPv6" };
    let source = if to.is_ipv4() { from.ipv4.map(IpAddr::V4) } else { from.ipv6.map(IpAddr::V6) };
    let source = source
        .ok_or_else(|| PacketError::Invalid(format!("address: the interface has no {family} address to send from")))?;
    if source == to {
        return Err(PacketError::Invalid(format!("address: {to} is the interface's own")));
    }
    let next = next_hop_mac(net, to).ok_or_else(|| {
        if is_in_subnets(net, to) {
            PacketError::NoNeighbour(format!(
                "no interface of network {} has {to}, so nothing responds at that address",
                net.name
            ))
        } else {
            PacketError::Invalid(format!("address: network {} has no {family} router", net.name))
        }
    })?;
    let switch = format!("{}-ls-int", net.prefix());
    Ok(Packet { port: port.to_owned(), switch, mac: from.mac, next_hop_mac: next, from: source, to, payload })
}

fn is_in_subnets(net: &Network, to: IpAddr) -> bool {
    net.subnets().any(|subnet| subnet.contains(&to))
}

/// The hardware address that the guest would send the packet to.
fn next_hop_mac(net: &Network, to: IpAddr) -> Option<basalt_model::Mac> {
    let router = match to {
        IpAddr::V4(_) => net.gateway4.map(|gateway| IpAddr::V4(gateway.addr())),
        IpAddr::V6(_) => net.gateway6.map(|gateway| IpAddr::V6(gateway.addr())),
    };
    if !is_in_subnets(net, to) || router == Some(to) {
        return router.map(|_| net.mac);
    }
    let has = |port: &&crate::topology::facts::Port| {
        port.ipv4.map(IpAddr::V4) == Some(to) || port.ipv6.map(IpAddr::V6) == Some(to)
    };
    net.ports.iter().find(has).map(|port| port.mac)
}
