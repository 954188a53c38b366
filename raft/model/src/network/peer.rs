//! Peerings: connections between the routers of two networks. Each side has a record; traffic flows once both exist.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Network;
use crate::{ClusterState, Generation, NetworkKey, PeerName};

/// One side of a peering.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    pub name: PeerName,
    pub description: String,
    /// The configuration, which may contain only `user.*` keys.
    pub config: BTreeMap<String, String>,
    /// The network on the other side of the peering.
    pub target: NetworkKey,
    pub generation: Generation,
}

/// Returns the network that `peer` points to, if the peering is established: that network has a peer that points back
/// to `network`.
pub fn established_target<'a>(state: &'a ClusterState, network: &Network, peer: &Peer) -> Option<&'a Network> {
    let target_network = state.networks.get(&peer.target)?;
    target_network.peers.values().any(|reverse_peer| network.has_id(&reverse_peer.target)).then_some(target_network)
}
