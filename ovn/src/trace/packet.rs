//! Builds the packet that an instance's interface would send to an address, so that its path through a logical network
//! can be traced.

use std::net::IpAddr;

use super::{Packet, Payload};
use crate::topology::LogicalTopology;
use crate::topology::facts::Network;

/// Why no packet can be built.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PacketError {
    /// The request is invalid.
    Invalid(String),
    /// The destination is in the guest's subnet, but no interface has that address, so ARP or neighbour discovery would
    /// get no reply.
    NoNeighbour(String),
}

/// The packet that the interface with this logical port would send.
pub fn build_packet(facts: &LogicalTopology, port: &str, to: IpAddr, payload: Payload) -> Result<Packet, PacketError> {
    let network_and_port =
        facts.networks.iter().find_map(|net| Some((net, net.ports.iter().find(|p| p.name == port)?)));
    let not_ready_error =
        || PacketError::Invalid("instance: its interface has no address yet, or is not placed".into());
    let (net, sender) = network_and_port.ok_or_else(not_ready_error)?;
    let family = if to.is_ipv4() { "IPv4" } else { "IPv6" };
    let source = if to.is_ipv4() { sender.ipv4.map(IpAddr::V4) } else { sender.ipv6.map(IpAddr::V6) };
    let source = source
        .ok_or_else(|| PacketError::Invalid(format!("address: the interface has no {family} address to send from")))?;
    if source == to {
        return Err(PacketError::Invalid(format!("address: {to} is the interface's own")));
    }
    let destination_mac = next_hop_mac(net, to).ok_or_else(|| {
        if is_in_subnets(net, to) {
            PacketError::NoNeighbour(format!(
                "no interface of network {} has {to}, so nothing responds at that address",
                net.name
            ))
        } else {
            PacketError::Invalid(format!("address: network {} has no {family} router", net.name))
        }
    })?;
    // The network's internal logical switch, to which its guests are connected.
    let switch = format!("{}-ls-int", net.row_name_prefix());
    Ok(Packet {
        port: port.to_owned(),
        switch,
        mac: sender.mac,
        next_hop_mac: destination_mac,
        from: source,
        to,
        payload,
    })
}

fn is_in_subnets(net: &Network, address: IpAddr) -> bool {
    net.subnets().any(|subnet| subnet.contains(&address))
}

/// The hardware address that the guest would send the packet to.
fn next_hop_mac(net: &Network, destination: IpAddr) -> Option<basalt_model::Mac> {
    let router = match destination {
        IpAddr::V4(_) => net.gateway4.map(|gateway| IpAddr::V4(gateway.addr())),
        IpAddr::V6(_) => net.gateway6.map(|gateway| IpAddr::V6(gateway.addr())),
    };
    if !is_in_subnets(net, destination) || router == Some(destination) {
        // `net.mac` is the hardware address of the network's router.
        return router.map(|_| net.mac);
    }
    let has_destination_address = |port: &&crate::topology::facts::Port| {
        port.ipv4.map(IpAddr::V4) == Some(destination) || port.ipv6.map(IpAddr::V6) == Some(destination)
    };
    net.ports.iter().find(has_destination_address).map(|port| port.mac)
}
