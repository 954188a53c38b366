//! Lists, adds and removes static routes that lead directly to a link, without a gateway. Also finds the link of the
//! default route.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use rtnetlink::RouteMessageBuilder;

use super::{dump, with_socket};

/// Returns the subnets of the static routes that lead directly to the link with this interface index. To find them,
/// this function has to read all routes of the host.
pub(crate) async fn routes(link_index: u32) -> io::Result<Vec<IpNet>> {
    let mut subnets = Vec::new();
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        subnets.extend(all_routes(family).await?.iter().filter_map(|message| direct_route_subnet(message, link_index)));
    }
    Ok(subnets)
}

async fn all_routes(family: AddressFamily) -> io::Result<Vec<RouteMessage>> {
    dump(|handle| handle.route().dump().match_family(family).execute()).await
}

/// Returns the index of the link of the preferred default route.
pub(crate) async fn default_route_link(is_ipv4: bool) -> io::Result<Option<u32>> {
    let family = if is_ipv4 { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let messages = all_routes(family).await?;
    Ok(messages.iter().filter_map(default_route_metric_and_link).min().map(|(_, index)| index))
}

/// The metric and the link of a default route. The kernel prefers the lowest metric; a route without one has 0.
fn default_route_metric_and_link(message: &RouteMessage) -> Option<(u32, u32)> {
    let header = &message.header;
    let is_main = header.table == RouteHeader::RT_TABLE_MAIN && header.kind == RouteType::Unicast;
    if !is_main || header.destination_prefix_length > 0 {
        return None;
    }
    let mut metric = 0;
    let mut link = None;
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Priority(priority) => metric = *priority,
            RouteAttribute::Oif(index) => link = Some(*index),
            _ => {}
        }
    }
    Some((metric, link?))
}

pub(crate) async fn add_route(link_index: u32, net: IpNet) -> io::Result<()> {
    with_socket(async |handle| handle.route().add(direct_route_message(link_index, net)).execute().await).await
}

/// Removes a route; succeeds if it does not exist.
pub(crate) async fn remove_route(link_index: u32, net: IpNet) -> io::Result<()> {
    match with_socket(async |handle| handle.route().del(direct_route_message(link_index, net)).execute().await).await {
        Err(error) if error.raw_os_error() == Some(nix::libc::ESRCH) => Ok(()),
        result => result,
    }
}

fn direct_route_message(link_index: u32, net: IpNet) -> RouteMessage {
    match net {
        IpNet::V4(net) => {
            let route =
                RouteMessageBuilder::<Ipv4Addr>::new_static().destination_prefix(net.network(), net.prefix_len());
            route.output_interface(link_index).scope(RouteScope::Link).build()
        }
        IpNet::V6(net) => {
            let route =
                RouteMessageBuilder::<Ipv6Addr>::new_static().destination_prefix(net.network(), net.prefix_len());
            route.output_interface(link_index).build()
        }
    }
}

/// The subnet of a static route, if it leads directly to the link.
fn direct_route_subnet(message: &RouteMessage, link_index: u32) -> Option<IpNet> {
    let attributes = &message.attributes;
    let is_gateway =
        |attribute: &RouteAttribute| matches!(attribute, RouteAttribute::Gateway(_) | RouteAttribute::Via(_));
    if (message.header.table, message.header.protocol) != (RouteHeader::RT_TABLE_MAIN, RouteProtocol::Static)
        || !attributes.contains(&RouteAttribute::Oif(link_index))
        || attributes.iter().any(is_gateway)
    {
        return None;
    }
    let address = attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet(ip)) => Some(IpAddr::V4(*ip)),
        RouteAttribute::Destination(RouteAddress::Inet6(ip)) => Some(IpAddr::V6(*ip)),
        _ => None,
    });
    IpNet::new(address?, message.header.destination_prefix_length).ok()
}
