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
    /// `user.*` only.
    pub config: BTreeMap<String, String>,
    pub target: NetworkKey,
    pub generation: Generation,
}

/// Returns the network on the other side, if it has a peer that points back.
pub fn established_target<'a>(state: &'a ClusterState, network: &Network, peer: &Peer) -> Option<&'a Network> {
    let target_network = state.networks.get(&peer.target)?;
    target_network.peers.values().any(|reverse_peer| network.has_id(&reverse_peer.target)).then_some(target_network)
}
