//! Sets the VLANs of a bridge port, on a bridge with VLAN filtering. The `u32` arguments are interface indexes.

use std::io;

use basalt_model::device::Vlans;
use futures_util::TryStreamExt;
use netlink_packet_route::link::{BridgeVlanInfoFlags, InfoBridge, InfoData, LinkAttribute, LinkInfo};
use rtnetlink::{LinkBridgeVlan, LinkUnspec};

use super::with_socket;

/// The highest number that a VLAN can have.
const MAX_VLAN_ID: u16 = 4094;

/// Whether a bridge filters VLANs.
pub(crate) async fn filters_vlans(bridge: u32) -> io::Result<bool> {
    with_socket(async |handle| {
        let query = handle.link().dump().match_ifindex(bridge);
        let link_message = std::pin::pin!(query.execute()).try_next().await?;
        Ok(link_message.is_some_and(|message| message.attributes.iter().any(enables_vlan_filtering)))
    })
    .await
}

fn enables_vlan_filtering(attribute: &LinkAttribute) -> bool {
    let has_vlan_filtering = |info: &LinkInfo| match info {
        LinkInfo::Data(InfoData::Bridge(properties)) => properties.contains(&InfoBridge::VlanFiltering(true)),
        _ => false,
    };
    matches!(attribute, LinkAttribute::LinkInfo(infos) if infos.iter().any(has_vlan_filtering))
}

/// Puts a new port of a bridge into its VLANs. Without an untagged VLAN, the port stays in the bridge's default VLAN.
pub(crate) async fn set_vlans(port: u32, vlans: &Vlans) -> io::Result<()> {
    let mut message = LinkBridgeVlan::new(port);
    if let Some(vlan) = vlans.untagged {
        let builder = LinkBridgeVlan::new(port);
        let no_flags = BridgeVlanInfoFlags::empty();
        let all_vlans = builder.vlan_range_start(1, no_flags).vlan_range_end(MAX_VLAN_ID, no_flags).build();
        with_socket(async |handle| handle.link().del(all_vlans).execute().await).await?;
        message = message.vlan(vlan, BridgeVlanInfoFlags::Pvid | BridgeVlanInfoFlags::Untagged);
    }
    for vlan in &vlans.tagged {
        message = message.vlan(*vlan, BridgeVlanInfoFlags::empty());
    }
    let message = message.build();
    with_socket(async |handle| handle.link().set(message).execute().await).await
}

/// Brings a link down.
pub(crate) async fn bring_down(index: u32) -> io::Result<()> {
    let message = LinkUnspec::new_with_ifindex(index).down().build();
    with_socket(async |handle| handle.link().change(message).execute().await).await
}
