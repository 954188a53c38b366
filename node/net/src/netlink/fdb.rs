//! Forwarding databases: where a VXLAN interface sends frames, and which frames its bridge sends to it.

use std::io;
use std::net::IpAddr;

use futures_util::TryStreamExt;
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::packet_core::{NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};

use super::{dump, with_socket};
use crate::HwAddr;

/// Entries with this all-zero MAC address apply to the frames that match no other entry: broadcasts, and frames for
/// unknown addresses.
pub(crate) const FLOOD_MAC: HwAddr = HwAddr([0; 6]);

/// One entry of a VXLAN interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) mac: HwAddr,
    /// The host that gets the frames; `None` for an entry in the bridge's database, which makes the bridge send the
    /// frames to the VXLAN interface.
    pub(crate) remote_host: Option<IpAddr>,
}

pub(crate) async fn entries(interface_index: u32) -> io::Result<Vec<Entry>> {
    let messages = dump(|handle| handle.neighbour().dump().match_family(AddressFamily::Bridge).execute()).await?;
    Ok(messages.iter().filter(|message| message.header.ifindex == interface_index).filter_map(parse_entry).collect())
}

/// Adds a permanent entry, beside others for the same hardware address.
pub(crate) async fn append(interface_index: u32, entry: Entry) -> io::Result<()> {
    let mut request = NetlinkMessage::from(RouteNetlinkMessage::NewNeighbour(message(interface_index, entry)));
    request.header.flags = NLM_F_REQUEST | NLM_F_ACK | NLM_F_CREATE | NLM_F_APPEND;
    with_socket(async |handle| {
        let mut replies = std::pin::pin!(handle.request(request)?);
        while let Some(reply) = replies.try_next().await? {
            if let NetlinkPayload::Error(error) = reply.payload {
                return Err(rtnetlink::Error::NetlinkError(error));
            }
        }
        Ok(())
    })
    .await
}

/// Removes an entry; succeeds if it does not exist.
pub(crate) async fn remove(interface_index: u32, entry: Entry) -> io::Result<()> {
    match with_socket(async |handle| handle.neighbour().del(message(interface_index, entry)).execute().await).await {
        Err(error) if error.raw_os_error() == Some(nix::libc::ENOENT) => Ok(()),
        result => result,
    }
}

fn message(interface_index: u32, entry: Entry) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = AddressFamily::Bridge;
    message.header.ifindex = interface_index;
    message.header.state = NeighbourState::Permanent;
    // `Own` (NTF_SELF) selects the database of the interface, and `Controller` (NTF_MASTER) that of its bridge.
    message.header.flags = if entry.remote_host.is_some() { NeighbourFlags::Own } else { NeighbourFlags::Controller };
    message.attributes.push(NeighbourAttribute::LinkLayerAddress(entry.mac.0.to_vec()));
    message.attributes.extend(entry.remote_host.map(|ip| NeighbourAttribute::Destination(ip.into())));
    message
}

fn parse_entry(message: &NeighbourMessage) -> Option<Entry> {
    let mut mac = None;
    let mut host = None;
    for attribute in &message.attributes {
        match attribute {
            NeighbourAttribute::LinkLayerAddress(bytes) => mac = <[u8; 6]>::try_from(bytes.as_slice()).ok(),
            NeighbourAttribute::Destination(NeighbourAddress::Inet(ip)) => host = Some(IpAddr::V4(*ip)),
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(ip)) => host = Some(IpAddr::V6(*ip)),
            _ => {}
        }
    }
    Some(Entry { mac: HwAddr(mac?), remote_host: host })
}
