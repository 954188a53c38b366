//! Standby copies: the members that keep a copy of an instance's root volume, and which volume that is there.
//!
//! ```text
//!  leader --SetStandbys--> state.standbys --> each of these members fetches what has changed, again and again
//! ```
//! How old the copies are changes all the time, and is not part of the state.

use std::collections::BTreeSet;

use uuid::Uuid;

use crate::{ClusterState, Epoch, InstanceId, NodeId, PoolName, VolumeId};

/// A bit in the version of a UUID that no instance and no storage volume has set: a copy is never taken for either.
const MARK: u128 = 1 << 79;

impl VolumeId {
    /// Returns the volume in which a member keeps its copy of an instance. It is another one on each member.
    pub fn standby(instance: InstanceId, node: NodeId) -> Self {
        VolumeId(Uuid::from_u128(instance.0.as_u128() ^ MARK ^ u128::from(node.0)))
    }

    /// Returns the storage volume that keeps an instance's data from a lost owner.
    pub fn abandoned(instance: InstanceId, epoch: Epoch) -> Self {
        VolumeId(Uuid::from_u128(instance.0.as_u128() ^ u128::from(epoch.0) << 16))
    }

    /// Whether the volume is a standby copy.
    pub fn is_standby(self) -> bool {
        self.0.as_u128() & MARK != 0
    }

    /// Returns the instance that this volume is a copy of, if `node` keeps it.
    pub(crate) fn original(self, node: NodeId) -> InstanceId {
        InstanceId(Uuid::from_u128(self.0.as_u128() ^ MARK ^ u128::from(node.0)))
    }
}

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
        let home = self.instances.get(&id).and_then(|instance| instance.placement.home());
        let is_needed = home.is_some_and(|(home, _)| !self.online(home));
        let is_chosen =
            || self.standbys_of(id).any(|holder| holder == node) && self.pool_of(id.into()).as_ref() == Some(pool);
        volume.is_standby() && (is_needed || is_chosen())
    }
}
