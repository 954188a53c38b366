//! Ethernet frames that this host builds itself. The calls of [`PacketSocket`] block.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{self, AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, sockopt};
use nix::sys::time::TimeVal;

use crate::{HwAddr, IfName};

const ETHERTYPE_ARP: [u8; 2] = [0x08, 0x06];
/// The first bytes of an ARP message for IPv4 over Ethernet. The last two are the operation.
const ARP_REQUEST: [u8; 8] = [0, 1, 0x08, 0, 6, 4, 0, 1];
const ARP_REPLY: [u8; 8] = [0, 1, 0x08, 0, 6, 4, 0, 2];
const ETHERTYPE_IPV6: [u8; 2] = [0x86, 0xdd];
/// Length of a frame with an ARP message for IPv4. The sender's IPv4 address is in bytes 28 to 31.
const ARP_FRAME_BYTES: usize = 42;
/// Length of the Ethernet header, whose last two bytes are the EtherType.
pub(crate) const ETHERNET_HEADER_BYTES: usize = 14;

/// Sends and receives the frames of one interface.
pub(crate) struct PacketSocket(OwnedFd);

impl PacketSocket {
    pub(crate) fn open(interface: &IfName) -> io::Result<Self> {
        let entries = nix::ifaddrs::getifaddrs()?.filter(|entry| entry.interface_name == interface.as_str());
        let address = entries.filter_map(|entry| entry.address).find_map(|address| address.as_link_addr().copied());
        let socket =
            socket::socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::EthAll)?;
        socket::bind(socket.as_raw_fd(), &address.ok_or(Errno::ENODEV)?)?;
        // A receive call waits for at most 50 ms.
        socket::setsockopt(&socket, sockopt::ReceiveTimeout, &TimeVal::new(0, 50_000))?;
        Ok(Self(socket))
    }

    pub(crate) fn send(&self, frame: &[u8]) -> io::Result<()> {
        socket::send(self.0.as_raw_fd(), frame, MsgFlags::empty())?;
        Ok(())
    }

    /// Waits briefly for a frame. If the frame is an ARP reply, returns the address of its sender.
    pub(crate) fn receive_arp_reply(&self) -> io::Result<Option<Ipv4Addr>> {
        let mut frame = [0; ARP_FRAME_BYTES];
        match socket::recv(self.0.as_raw_fd(), &mut frame, MsgFlags::empty()) {
            Ok(_)
                if frame[12..ETHERNET_HEADER_BYTES] == ETHERTYPE_ARP
                    && frame[ETHERNET_HEADER_BYTES..].starts_with(&ARP_REPLY) =>
            {
                Ok(Some(Ipv4Addr::new(frame[28], frame[29], frame[30], frame[31])))
            }
            Ok(_) | Err(Errno::EAGAIN | Errno::EINTR) => Ok(None),
            Err(errno) => Err(errno.into()),
        }
    }
}

/// An ARP request (RFC 826).
pub(crate) struct ArpRequest {
    /// The addresses in the Ethernet header.
    pub(crate) source: HwAddr,
    pub(crate) destination: HwAddr,
    pub(crate) sender_mac: HwAddr,
    pub(crate) sender_ip: Ipv4Addr,
    pub(crate) target_ip: Ipv4Addr,
}

impl ArpRequest {
    pub(crate) fn frame(&self) -> Vec<u8> {
        let header = [&self.destination.0[..], &self.source.0, &ETHERTYPE_ARP].concat();
        // The six zeros are the target's hardware address, which is unknown in a request.
        [&header[..], &ARP_REQUEST, &self.sender_mac.0, &self.sender_ip.octets(), &[0; 6], &self.target_ip.octets()]
            .concat()
    }
}

/// An unsolicited neighbour advertisement (RFC 4861, 7.2.6) from `source`, which announces that `address` belongs to
/// `target_mac`.
pub(crate) fn neighbour_advertisement(source: HwAddr, target_mac: HwAddr, address: Ipv6Addr) -> Vec<u8> {
    const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
    const ALL_NODES_MAC: [u8; 6] = [0x33, 0x33, 0, 0, 0, 1];
    const ICMPV6: u8 = 58;
    const MESSAGE_BYTES: u8 = 32;
    // Version 6, no traffic class or flow label, the payload length, the next header, and a hop limit of 255.
    const IPV6_HEADER_START: [u8; 8] = [0x60, 0, 0, 0, 0, MESSAGE_BYTES, ICMPV6, 255];
    // The ICMPv6 type, the code, two bytes for the checksum, and the flags, of which only Override is set.
    const ADVERTISEMENT_WITH_OVERRIDE: [u8; 8] = [136, 0, 0, 0, 0x20, 0, 0, 0];
    // The type of the option Target Link-Layer Address, and its length in units of 8 bytes.
    const LINK_LAYER_OPTION: [u8; 2] = [2, 1];
    let addresses = [address.octets(), ALL_NODES.octets()].concat();
    let mut message = [&ADVERTISEMENT_WITH_OVERRIDE[..], &address.octets(), &LINK_LAYER_OPTION, &target_mac.0].concat();
    // The checksum also covers the IPv6 pseudo-header: the addresses, the length and the protocol.
    let sum = checksum(&[&addresses[..], &[0, MESSAGE_BYTES, 0, ICMPV6], &message].concat());
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    [&ALL_NODES_MAC[..], &source.0, &ETHERTYPE_IPV6, &IPV6_HEADER_START, &addresses, &message].concat()
}

/// The Internet checksum (RFC 1071) of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let (words, _) = bytes.as_chunks::<2>();
    let add = |sum: u16, word: &[u8; 2]| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    };
    !words.iter().fold(0, add)
}
