//! Adds elements to nftables sets with one netlink transaction (`linux/netfilter/nf_tables.h`). Running nft instead
//! would add a fifth to the time of a container's start.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd;

use nix::libc;
use nix::sys::socket::{self, AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType};

use super::elements::{Element, Family, Field, TABLE};
use crate::table_changes::{NETLINK_HEADER_LENGTH, NEW_ELEMENT};

/// The netlink attribute types `NFTA_SET_ELEM_LIST_*`, `NFTA_LIST_ELEM`, `NFTA_SET_ELEM_*` and `NFTA_DATA_VALUE`.
const LIST_TABLE: u16 = 1;
const LIST_SET: u16 = 2;
const LIST_ELEMENTS: u16 = 3;
const LIST_ENTRY: u16 = 1;
const ELEMENT_KEY: u16 = 1;
const ELEMENT_DATA: u16 = 2;
const DATA_VALUE: u16 = 1;
/// Marks an attribute that contains attributes.
const NESTED: u16 = 0x8000;
/// The alignment of attributes, and of the fields of a concatenation, in bytes.
const ALIGNMENT: usize = 4;

/// The messages of one transaction.
#[derive(Debug)]
pub(super) struct Batch(Vec<u8>);

impl Batch {
    /// Builds a batch that adds the elements; `None` if one has a field that only nft can encode.
    pub(super) fn add_elements(elements: &BTreeSet<&Element>) -> Option<Self> {
        let mut batch = Batch(Vec::new());
        batch.push_boundary(libc::NFNL_MSG_BATCH_BEGIN);
        for (position, element) in elements.iter().enumerate() {
            let family = match element.family {
                Family::Bridge => libc::NFPROTO_BRIDGE,
                Family::Inet => libc::NFPROTO_INET,
            };
            // Only the last message requests an acknowledgement. The kernel reports errors of the other messages
            // without being asked, and before that acknowledgement, so the first reply gives the result of the batch.
            let ack_flag = if position + 1 == elements.len() { libc::NLM_F_ACK } else { 0 };
            // A `struct nfgenmsg`: the family, the version, and a resource id of two bytes.
            let mut payload = vec![family as u8, 0, 0, 0];
            payload.extend(encode_element(element)?);
            batch.push(NEW_ELEMENT, libc::NLM_F_CREATE | ack_flag, &payload);
        }
        batch.push_boundary(libc::NFNL_MSG_BATCH_END);
        Some(batch)
    }

    /// Adds all elements or none. It blocks while the kernel works on another transaction.
    pub(super) fn commit(&self) -> io::Result<()> {
        let protocol = SockProtocol::NetlinkNetFilter;
        let netlink_socket = socket::socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
        socket::send(netlink_socket.as_raw_fd(), &self.0, MsgFlags::empty())?;
        // The kernel has answered when `send` returns. A `struct nlmsgerr` begins with the negated error number.
        let mut answer = [0; NETLINK_HEADER_LENGTH + 4];
        socket::recv(netlink_socket.as_raw_fd(), &mut answer, MsgFlags::MSG_DONTWAIT)?;
        let [.., a, b, c, d] = answer;
        match i32::from_ne_bytes([a, b, c, d]) {
            0 => Ok(()),
            negated_errno => Err(io::Error::from_raw_os_error(-negated_errno)),
        }
    }

    /// Appends the message that begins or ends the batch. Its resource id names the nftables subsystem.
    fn push_boundary(&mut self, kind: libc::c_int) {
        self.push(kind as u16, 0, &[0, 0, 0, libc::NFNL_SUBSYS_NFTABLES as u8]);
    }

    /// `payload` begins with a `struct nfgenmsg`.
    fn push(&mut self, kind: u16, flags: libc::c_int, payload: &[u8]) {
        self.0.extend(((NETLINK_HEADER_LENGTH + payload.len()) as u32).to_ne_bytes());
        self.0.extend(kind.to_ne_bytes());
        self.0.extend(((libc::NLM_F_REQUEST | flags) as u16).to_ne_bytes());
        // The sequence number and the sender.
        self.0.extend([0; 8]);
        self.0.extend(payload);
    }
}

fn encode_element(element: &Element) -> Option<Vec<u8>> {
    let mut entry = encode_attribute(NESTED | ELEMENT_KEY, &encode_attribute(DATA_VALUE, &encode_key(&element.key)?));
    if let Some(value) = &element.value {
        entry.extend(encode_attribute(NESTED | ELEMENT_DATA, &encode_attribute(DATA_VALUE, &encode_field(value)?)));
    }
    let table = encode_attribute(LIST_TABLE, format!("{TABLE}\0").as_bytes());
    let set = encode_attribute(LIST_SET, format!("{}\0", element.set).as_bytes());
    let list = encode_attribute(NESTED | LIST_ELEMENTS, &encode_attribute(NESTED | LIST_ENTRY, &entry));
    Some([table, set, list].concat())
}

fn encode_attribute(kind: u16, content: &[u8]) -> Vec<u8> {
    // The header, a length and a type, takes four bytes.
    let length = (ALIGNMENT + content.len()) as u16;
    pad_to_alignment([&length.to_ne_bytes()[..], &kind.to_ne_bytes(), content].concat())
}

fn encode_key(fields: &[Field]) -> Option<Vec<u8>> {
    if let [only_field] = fields {
        return encode_field(only_field);
    }
    let mut key = Vec::new();
    for field in fields {
        key.extend(pad_to_alignment(encode_field(field)?));
    }
    Some(key)
}

fn encode_field(field: &Field) -> Option<Vec<u8>> {
    match field {
        Field::Interface(name) => {
            let mut bytes = name.as_str().as_bytes().to_vec();
            bytes.resize(libc::IFNAMSIZ, 0);
            Some(bytes)
        }
        Field::Mac(mac) => Some(mac.0.to_vec()),
        Field::Address(IpAddr::V4(address)) => Some(address.octets().to_vec()),
        Field::Address(IpAddr::V6(address)) => Some(address.octets().to_vec()),
        Field::Mark(mark) => Some(mark.to_ne_bytes().to_vec()),
        Field::Port(port) => Some(port.to_be_bytes().to_vec()),
        Field::Raw(bytes) => Some(bytes.clone()),
        Field::Text(_) => None,
    }
}

fn pad_to_alignment(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.resize(bytes.len().next_multiple_of(ALIGNMENT), 0);
    bytes
}
