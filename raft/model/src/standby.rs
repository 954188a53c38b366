//! Standby copies: the members that keep a copy of an instance's root volume, and which volume that is there.
//!
//! ```text
//!  leader --SetStandbys--> state.standbys --> each of these members fetches what has changed, again and again
//! ```
//! How old the copies are changes all the time, and is not part of the state.

use std::collections::BTreeSet;

use crate::{ClusterState, InstanceId, NodeId, PoolName, VolumeId};

impl ClusterState {
    /// Returns the members that keep a copy of an instance.
    pub fn standbys_of(&self, id: InstanceId) -> impl Iterator<Item = NodeId> {
        self.standbys.get(&id).into_iter().flatten().copied()
    }

    /// Returns the instances of which a member keeps a copy.
    pub fn standbys_on(&self, node: NodeId) -> impl Iterator<Item = InstanceId> {
        let kept = move |(id, nodes): (&InstanceId, &BTreeSet<NodeId>)| nodes.contains(&node).then_some(*id);
        self.standbys.iter().filter_map(kept)
    }

    /// Whether a member must keep this volume in this pool, as a copy of an instance. While the instance's owner is
    /// offline, that applies to any copy: it may be the last one, even if another member has since been assigned to
    /// make one.
    pub fn keeps_standby(&self, node: NodeId, volume: VolumeId, pool: &PoolName) -> bool {
        let id = volume.original(node);
        let owner = self.instances.get(&id).and_then(|instance| instance.placement.owner());
        let is_needed = owner.is_some_and(|(owner, _)| !self.online(owner));
        let is_chosen =
            || self.standbys_of(id).any(|holder| holder == node) && self.pool_of(id.into()).as_ref() == Some(pool);
        volume.is_standby() && (is_needed || is_chosen())
    }
}
