//! Traces a packet: runs `ovn-trace`, and translates its output to plain steps.
//!
//! ```text
//!  port, addresses, protocol --argv--> ovn-trace --detailed --> text --read--> steps, and the outcome
//!                           Basalt's ACL rules, by match and priority --'
//! ```
//! The program simulates the current logical flows of the southbound database; no packet is sent. It traces the first
//! packet of a connection. The steps depend on nothing but the inputs above. Output that is not recognised appears
//! only in the raw text, not in the steps.

mod names;
pub mod packet;
pub mod read;

use std::net::IpAddr;

use basalt_model::Mac;

pub use names::Names;
pub use packet::{PacketError, build_packet};
pub use read::parse_output;

/// The program's name.
pub const PROGRAM: &str = "ovn-trace";
/// How many times `--ct=new` is passed. Each occurrence tells `ovn-trace` that the next lookup in the connection
/// tracker finds a new connection.
const CONNTRACK_PASSES: usize = 8;
/// Source port of the traced packet.
const SOURCE_PORT: u16 = 40_000;

/// The payload of a traced packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Payload {
    /// An ICMP echo request.
    Echo,
    /// The first packet of a TCP connection to this port.
    Tcp(u16),
    /// A UDP datagram to this port.
    Udp(u16),
}

/// A packet sent by a guest interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Packet {
    /// The logical port.
    pub port: String,
    /// The logical switch of the port.
    pub switch: String,
    pub mac: Mac,
    /// The destination hardware address that the guest would use.
    pub next_hop_mac: Mac,
    pub from: IpAddr,
    /// The destination, of the same address family as `from`.
    pub to: IpAddr,
    pub payload: Payload,
}

/// What finally happens to the packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PacketOutcome {
    /// The interface with this logical port receives the packet.
    Delivered { port: String },
    /// It leaves through the uplink with this `localnet` port.
    LeftThroughUplink { port: String },
    /// It will leave once the next hop, `neighbour`, has answered with its hardware address.
    AwaitsNeighbour { neighbour: String },
    /// The router itself answers it.
    AnsweredByRouter,
    /// It is dropped by this rule or table.
    Dropped { by: String },
    /// It is dropped by this rule, and the sender is notified.
    Rejected { by: String },
}

/// One step on the path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// The switch or router.
    pub datapath: String,
    /// What happens there.
    pub description: String,
}

/// The path of a traced packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PacketPath {
    pub steps: Vec<Step>,
    pub outcome: PacketOutcome,
}

/// The arguments of `ovn-trace` for a packet, except for those that select the database.
pub fn arguments(packet: &Packet) -> Vec<String> {
    let Packet { port, mac, next_hop_mac, from, to, .. } = packet;
    let (family, icmp) = if from.is_ipv4() { ("ip4", "icmp4.type == 8") } else { ("ip6", "icmp6.type == 128") };
    let payload = match packet.payload {
        Payload::Echo => icmp.to_owned(),
        // The first packet of a connection: SYN.
        Payload::Tcp(destination_port) => {
            format!("tcp.src == {SOURCE_PORT} && tcp.dst == {destination_port} && tcp.flags == 2")
        }
        Payload::Udp(destination_port) => format!("udp.src == {SOURCE_PORT} && udp.dst == {destination_port}"),
    };
    let flow = format!(
        "inport == \"{port}\" && eth.src == {mac} && eth.dst == {next_hop_mac} && {family}.src == {from} \
        && {family}.dst == {to} && ip.ttl == 64 && {payload}"
    );
    let conntrack_options = std::iter::repeat_n("--ct=new".to_owned(), CONNTRACK_PASSES);
    std::iter::once("--detailed".to_owned()).chain(conntrack_options).chain([packet.switch.clone(), flow]).collect()
}
