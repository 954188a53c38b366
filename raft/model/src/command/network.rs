//! Commands that change networks, with their addresses, forwards, load balancers and peers.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use serde::{Deserialize, Serialize};

use super::Expect;
use crate::network::Network;
use crate::network::balance::{Balancer, Forward};
use crate::network::peer::Peer;
use crate::{Generation, InstanceId, NetworkKey, NetworkName, PeerName};

/// A command is refused unless its precondition holds. `expected_generation`, if set, is the generation that the
/// network must have. `expect` says whether the forward, load balancer or peer must be absent or present, and
/// optionally at which generation. `listen_address` identifies a forward or a load balancer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkCommand {
    Add(Network),
    Update {
        name: NetworkKey,
        #[serde(rename = "expect")]
        expected_generation: Option<Generation>,
        description: String,
        config: BTreeMap<String, String>,
    },
    /// An update after which a bridge spans the cluster. `leased_addresses` lists the current DHCP leases; interfaces
    /// keep these addresses unless they are duplicates.
    #[serde(rename = "Span")]
    SpanCluster {
        name: NetworkKey,
        #[serde(rename = "expect")]
        expected_generation: Option<Generation>,
        description: String,
        config: BTreeMap<String, String>,
        #[serde(rename = "leased")]
        leased_addresses: Vec<Allocation>,
    },
    Rename {
        name: NetworkKey,
        to: NetworkName,
    },
    Remove(NetworkKey),
    /// Assigns the addresses that the network controller chose for interfaces. Entries that have become invalid since
    /// are skipped; if all are invalid, the command is refused.
    Allocate {
        addresses: Vec<Allocation>,
    },
    /// Assigns the addresses on the uplink that the network controller chose for the router of a logical network.
    AllocateUplink {
        network: NetworkKey,
        ipv4: Option<Ipv4Addr>,
        ipv6: Option<Ipv6Addr>,
    },
    PutForward {
        network: NetworkKey,
        forward: Box<Forward>,
        expect: Expect,
    },
    RemoveForward {
        network: NetworkKey,
        #[serde(rename = "listen")]
        listen_address: IpAddr,
    },
    PutBalancer {
        network: NetworkKey,
        balancer: Box<Balancer>,
        expect: Expect,
    },
    RemoveBalancer {
        network: NetworkKey,
        #[serde(rename = "listen")]
        listen_address: IpAddr,
    },
    PutPeer {
        network: NetworkKey,
        peer: Box<Peer>,
        expect: Expect,
    },
    RemovePeer {
        network: NetworkKey,
        name: PeerName,
    },
}

/// Addresses for an interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allocation {
    pub instance: InstanceId,
    pub device: String,
    pub network: NetworkKey,
    pub ipv4: Option<Ipv4Addr>,
    pub ipv6: Option<Ipv6Addr>,
}
