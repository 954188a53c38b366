//! Tunnels: interfaces that encapsulate Ethernet in IP.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use basalt_model::network::tunnel::{Protocol, Tunnel};
use futures_util::TryStreamExt;
use netlink_packet_route::link::{InfoData, InfoVxlan, LinkAttribute, LinkInfo, LinkMessage};
use rtnetlink::{LinkGre, LinkGre6, LinkVxlan};

use super::with_socket;
use crate::IfName;

/// How often packets of a tunnel over IPv6 may be further encapsulated in transit, as `ip link` sets it (RFC 2473).
const ENCAPSULATION_LIMIT: u8 = 4;

/// Returns the netlink request that creates a tunnel. The packets of a VXLAN tunnel leave by the interface with the
/// index `link` or, without one, as the host routes them.
pub(crate) fn request(name: &IfName, tunnel: &Tunnel, link: Option<u32>) -> LinkMessage {
    let Tunnel { protocol, local_address: local, remote_address: remote, ttl } = tunnel;
    let (local4, local6) = match local {
        Some(IpAddr::V4(ip)) => (Some(*ip), None),
        Some(IpAddr::V6(ip)) => (None, Some(*ip)),
        None => (None, None),
    };
    let name = name.as_str();
    match (protocol, remote) {
        (Protocol::Gre, IpAddr::V4(remote)) => {
            let local = local4.unwrap_or(Ipv4Addr::UNSPECIFIED);
            LinkGre::new_gretap(name).local(local).remote(*remote).ttl(*ttl).build()
        }
        (Protocol::Gre, IpAddr::V6(remote)) => {
            let local = local6.unwrap_or(Ipv6Addr::UNSPECIFIED);
            let request = LinkGre6::new_gretap6(name).local(local).remote(*remote).ttl(*ttl);
            request.encap_limit(ENCAPSULATION_LIMIT).build()
        }
        (Protocol::Vxlan { id, port, interface: _ }, remote) => {
            let mut request = LinkVxlan::new(name, *id).port(*port).ttl(*ttl);
            // The kernel has one attribute, `group`, for both a unicast remote end and a multicast group.
            request = match remote {
                IpAddr::V4(ip) => request.group(*ip),
                IpAddr::V6(ip) => request.group6(*ip),
            };
            if let Some(ip) = local4 {
                request = request.local(ip);
            }
            if let Some(ip) = local6 {
                request = request.local6(ip);
            }
            if let Some(index) = link {
                request = request.dev(index);
            }
            request.build()
        }
    }
}

/// The request for a VXLAN interface without a remote end: its forwarding database says where frames go.
pub(crate) fn mesh_request(name: &IfName, id: u32, port: u16, local: IpAddr) -> LinkMessage {
    let request = LinkVxlan::new(name.as_str(), id).port(port);
    match local {
        IpAddr::V4(ip) => request.local(ip).build(),
        IpAddr::V6(ip) => request.local6(ip).build(),
    }
}

pub(crate) async fn create(request: LinkMessage) -> io::Result<()> {
    with_socket(async |handle| handle.link().add(request).execute().await).await
}

/// Whether a link is what the request would create.
pub(crate) async fn is_as_requested(index: u32, request: &LinkMessage) -> io::Result<bool> {
    with_socket(async |handle| {
        let query = handle.link().dump().match_ifindex(index);
        let link = std::pin::pin!(query.execute()).try_next().await?;
        Ok(link.is_some_and(|link| has_settings(&link, request)))
    })
    .await
}

/// Whether `link` has the settings in `request`. Settings that Basalt never requests are ignored.
fn has_settings(link: &LinkMessage, request: &LinkMessage) -> bool {
    match (settings(link), settings(request)) {
        (Some(InfoData::GreTap(link_settings)), Some(InfoData::GreTap(requested_settings))) => {
            contains_all(link_settings, requested_settings)
        }
        (Some(InfoData::GreTap6(link_settings)), Some(InfoData::GreTap6(requested_settings))) => {
            contains_all(link_settings, requested_settings)
        }
        (Some(InfoData::Vxlan(link_settings)), Some(InfoData::Vxlan(requested_settings))) => {
            // A request may omit these settings, and the link must then not have them either.
            let is_optional = |setting: &&InfoVxlan| {
                matches!(setting, InfoVxlan::Local(_) | InfoVxlan::Local6(_) | InfoVxlan::Link(_))
            };
            contains_all(link_settings, requested_settings)
                && link_settings.iter().filter(is_optional).all(|setting| requested_settings.contains(setting))
        }
        _ => false,
    }
}

fn contains_all<T: PartialEq>(items: &[T], required_items: &[T]) -> bool {
    required_items.iter().all(|item| items.contains(item))
}

fn settings(message: &LinkMessage) -> Option<&InfoData> {
    let infos = message.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::LinkInfo(infos) => Some(infos),
        _ => None,
    });
    infos?.iter().find_map(|info| match info {
        LinkInfo::Data(data) => Some(data),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_matches_only_a_request_with_the_same_settings() {
        let vxlan = |id, port| Protocol::Vxlan { id, port, interface: None };
        let tunnel = |protocol, local: &str, remote: &str, ttl| {
            let local = local.parse().ok();
            let remote = remote.parse().unwrap();
            request(
                &IfName::new("lab-a").unwrap(),
                &Tunnel { protocol, local_address: local, remote_address: remote, ttl },
                None,
            )
        };
        let requests = [
            tunnel(Protocol::Gre, "192.0.2.1", "192.0.2.2", 64),
            tunnel(Protocol::Gre, "192.0.2.1", "192.0.2.3", 64),
            tunnel(Protocol::Gre, "192.0.2.1", "192.0.2.2", 9),
            tunnel(Protocol::Gre, "any", "192.0.2.2", 64),
            tunnel(Protocol::Gre, "2001:db8::1", "2001:db8::2", 64),
            tunnel(Protocol::Gre, "2001:db8::3", "2001:db8::2", 64),
            tunnel(vxlan(1, 8472), "192.0.2.1", "192.0.2.2", 64),
            tunnel(vxlan(1, 8472), "any", "192.0.2.2", 64),
            tunnel(vxlan(2, 8472), "192.0.2.1", "192.0.2.2", 64),
            tunnel(vxlan(1, 4789), "192.0.2.1", "192.0.2.2", 64),
            tunnel(vxlan(1, 8472), "2001:db8::1", "2001:db8::2", 64),
        ];
        for (index, request) in requests.iter().enumerate() {
            let matching_indexes: Vec<usize> =
                (0..requests.len()).filter(|other| has_settings(&requests[*other], request)).collect();
            assert_eq!(matching_indexes, [index]);
        }
    }
}
