//! Notices when this host gets a global address, as from DHCP, a router advertisement or an administrator.

use std::collections::BTreeSet;
use std::io;

use nix::libc;
use rtnetlink::sys::{AsyncSocket, AsyncSocketExt, SocketAddr, TokioSocket};

use crate::table_changes::NETLINK_HEADER_LENGTH;

/// Position of the scope in a message: `struct ifaddrmsg` follows the header.
const SCOPE_OFFSET: usize = NETLINK_HEADER_LENGTH + 3;
/// Position of the first attribute, which is the address.
const ATTRIBUTE_OFFSET: usize = NETLINK_HEADER_LENGTH + 8;

/// A subscription to changes of the IP addresses in the network namespace of this process.
pub struct NewAddresses {
    socket: TokioSocket,
    /// The addresses seen so far. The kernel also reports each renewal of an address, which must be ignored.
    known_addresses: BTreeSet<Vec<u8>>,
}

impl std::fmt::Debug for NewAddresses {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NewAddresses").finish_non_exhaustive()
    }
}

impl NewAddresses {
    /// Subscribes to the kernel's notifications about IPv4 and IPv6 addresses. Must be called in a tokio runtime.
    pub fn watch() -> io::Result<Self> {
        let socket = TokioSocket::new(libc::NETLINK_ROUTE)?;
        let groups = 1 << (libc::RTNLGRP_IPV4_IFADDR - 1) | 1 << (libc::RTNLGRP_IPV6_IFADDR - 1);
        // With the port id 0, the kernel assigns one.
        socket.socket_ref().bind(&SocketAddr::new(0, groups))?;
        Ok(Self { socket, known_addresses: BTreeSet::new() })
    }

    /// Waits until this host may have a new global address.
    pub async fn next(&mut self) -> io::Result<()> {
        loop {
            match self.socket.recv_from_full().await {
                Ok((message, _)) if record_address(&mut self.known_addresses, &message) => return Ok(()),
                Ok(_) => {}
                // The kernel has dropped messages, which may have announced or removed addresses.
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => {
                    self.known_addresses.clear();
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
        }
    }
}

/// Updates `known_addresses` from a netlink message, and returns whether it adds a global address. The kernel sends
/// each message in its own datagram.
fn record_address(known_addresses: &mut BTreeSet<Vec<u8>>, message: &[u8]) -> bool {
    let read_u16 = |position: usize| Some(u16::from_ne_bytes(*message.get(position..)?.first_chunk()?));
    if message.get(SCOPE_OFFSET) != Some(&libc::RT_SCOPE_UNIVERSE) {
        return false;
    }
    let length = read_u16(ATTRIBUTE_OFFSET).map_or(0, usize::from);
    let Some(address) = message.get(ATTRIBUTE_OFFSET..ATTRIBUTE_OFFSET + length) else { return false };
    // The message type is at offset 4 of the netlink header.
    if read_u16(4) == Some(libc::RTM_NEWADDR) {
        return known_addresses.insert(address.to_vec());
    }
    known_addresses.remove(address);
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a netlink message about 192.0.2.1/24: the header, an `ifaddrmsg` and the attribute `IFA_ADDRESS`.
    fn message(kind: u16, scope: u8) -> Vec<u8> {
        let head = [&[0; 4][..], &kind.to_ne_bytes(), &[0; NETLINK_HEADER_LENGTH - 6]].concat();
        [&head[..], &[2, 24, 0, scope, 0, 0, 0, 0], &8_u16.to_ne_bytes(), &[1, 0, 192, 0, 2, 1]].concat()
    }

    #[test]
    fn only_global_addresses_count_and_not_their_renewals() {
        let mut known_addresses = BTreeSet::new();
        for (kind, scope, is_new) in [
            (libc::RTM_NEWADDR, libc::RT_SCOPE_LINK, false),
            (libc::RTM_NEWADDR, libc::RT_SCOPE_UNIVERSE, true),
            (libc::RTM_NEWADDR, libc::RT_SCOPE_UNIVERSE, false),
            (libc::RTM_DELADDR, libc::RT_SCOPE_UNIVERSE, false),
            (libc::RTM_NEWADDR, libc::RT_SCOPE_UNIVERSE, true),
        ] {
            assert_eq!(record_address(&mut known_addresses, &message(kind, scope)), is_new, "{kind} {scope}");
        }
    }
}
