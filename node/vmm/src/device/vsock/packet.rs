//! The header of a vsock packet (VIRTIO 1.2, section 5.10.6). Its fields are little-endian, at these byte offsets:
//!
//! ```text
//!  0 src_cid  8 dst_cid  16 src_port  20 dst_port  24 len  28 type  30 op  32 flags  36 buf_alloc  40 fwd_cnt
//! ```

use serde::{Deserialize, Serialize};

use crate::device::virtio::little_endian_number;

pub(super) const HEADER_BYTES: usize = 44;
/// Maximum number of bytes from the guest that the monitor buffers for each connection until the host reads them.
pub(super) const WINDOW_BYTES: u32 = 256 << 10;
/// All guests have the same vsock address (CID), because the host distinguishes them by the Unix sockets of their
/// monitors. A copy of a VM therefore needs no new address.
pub(super) const GUEST_CID: u64 = 3;
const HOST_CID: u64 = 2;
const TYPE_STREAM: u64 = 1;
/// Flags of a shutdown.
pub(super) const RECEIVES_NO_MORE: u32 = 1;
pub(super) const SENDS_NO_MORE: u32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Ports {
    pub(super) host: u32,
    pub(super) guest: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Request = 1,
    Response,
    Reset,
    Shutdown,
    Data,
    CreditUpdate,
    CreditRequest,
}

/// The header of a packet from the guest.
#[derive(Debug)]
pub(super) struct Header {
    pub(super) ports: Ports,
    pub(super) length: u32,
    /// `None` if the operation is unknown, or the packet is not for a stream to the host.
    pub(super) operation: Option<Operation>,
    pub(super) flags: u32,
    /// The size of the guest's receive buffer, and the bytes that it has consumed (`buf_alloc` and `fwd_cnt`).
    pub(super) credit: (u32, u32),
}

impl Header {
    pub(super) fn parse(bytes: &[u8; HEADER_BYTES]) -> Self {
        use Operation::*;
        let read_word = |offset: usize| little_endian_number(&bytes[offset..offset + 4]) as u32;
        let is_stream_to_host =
            little_endian_number(&bytes[8..16]) == HOST_CID && little_endian_number(&bytes[28..30]) == TYPE_STREAM;
        let operations = [Request, Response, Reset, Shutdown, Data, CreditUpdate, CreditRequest];
        let operation = operations
            .into_iter()
            .find(|candidate| is_stream_to_host && *candidate as u64 == little_endian_number(&bytes[30..32]));
        let ports = Ports { guest: read_word(16), host: read_word(20) };
        Header { ports, length: read_word(24), operation, flags: read_word(32), credit: (read_word(36), read_word(40)) }
    }
}

/// The header of a packet for the guest. The host has read `forwarded_bytes` bytes of the connection.
pub(super) fn header_for_guest(
    ports: Ports,
    operation: Operation,
    length: u32,
    flags: u32,
    forwarded_bytes: u32,
) -> Vec<u8> {
    let words = [
        ports.host,
        ports.guest,
        length,
        TYPE_STREAM as u32 | (operation as u32) << 16,
        flags,
        WINDOW_BYTES,
        forwarded_bytes,
    ];
    [HOST_CID, GUEST_CID]
        .into_iter()
        .flat_map(u64::to_le_bytes)
        .chain(words.into_iter().flat_map(u32::to_le_bytes))
        .collect()
}
