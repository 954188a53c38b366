//! Looks up network interfaces in the namespace of the calling thread.

use std::io;

use rtnetlink::packet_core::{Emitable, NLM_F_REQUEST, NetlinkMessage};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::link::{LinkAttribute, LinkMessage};
use rtnetlink::sys::Socket;

/// Whether the host has a network interface of this name.
///
/// `if_nametoindex` is unsuitable: for a missing interface, the kernel runs `modprobe` twice, and loads any module of that
/// name. `/sys/class/net` may show another namespace.
pub fn interface_exists(name: &str) -> bool {
    name.len() < nix::libc::IFNAMSIZ && get_link_reply_type(name).is_ok_and(|kind| kind == nix::libc::RTM_NEWLINK)
}

fn get_link_reply_type(name: &str) -> io::Result<u16> {
    let mut link = LinkMessage::default();
    // As in LXC, the address label `eth0:1` names the interface `eth0`.
    link.attributes.push(LinkAttribute::IfName(name.split_once(':').map_or(name, |(link, _)| link).into()));
    let mut request = NetlinkMessage::from(RouteNetlinkMessage::GetLink(link));
    request.header.flags = NLM_F_REQUEST;
    let mut bytes = Vec::new();
    request.emit(&mut bytes).map_err(io::Error::other)?;
    let socket = Socket::new(nix::libc::NETLINK_ROUTE)?;
    socket.send(&bytes, 0)?;
    // Only the length and the type in `nlmsghdr` are read. The kernel has already replied, and discards the rest of the
    // reply.
    let mut header = [0; 6];
    socket.recv(&mut header, 0)?;
    Ok(u16::from_ne_bytes([header[4], header[5]]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_existing_interfaces_are_found() {
        assert!(interface_exists("lo") && interface_exists("lo:1"));
        for name in ["", "l", "no-such-link", &"lo".repeat(40_000)] {
            assert!(!interface_exists(name), "{name:.20}");
        }
    }
}
