//! Standby copies: which members keep a copy of an instance, and which of its storage volumes they copy.
//!
//! ```text
//!  leader --SetStandbys--> standby_members --> each of these members periodically fetches the changes
//! ```
//! The age of the copies changes constantly, and is not part of the state.

use std::collections::BTreeSet;

use crate::instance::{Instance, Kind};
use crate::volume::{Content, InstanceGroup};
use crate::{ClusterState, InstanceId, NodeId, PoolName, VolumeId};

impl ClusterState {
    /// Returns the members that keep a copy of an instance.
    pub fn standby_members_of(&self, id: InstanceId) -> impl Iterator<Item = NodeId> {
        self.standby_members.get(&id).into_iter().flatten().copied()
    }

    /// Returns the members that have the data to take over an instance.
    pub fn takeover_candidates(&self, instance: &Instance) -> Vec<NodeId> {
        if !self.has_only_shared_volumes(instance) {
            return self.standby_members_of(instance.id).collect();
        }
        let owner = instance.placement.owner().map(|(owner, _)| owner);
        self.members.keys().copied().filter(|node| Some(*node) != owner).collect()
    }

    /// Returns the instances of which a member keeps a copy.
    pub fn standby_instances_on(&self, node: NodeId) -> impl Iterator<Item = InstanceId> {
        let id_if_on_node = move |(id, nodes): (&InstanceId, &BTreeSet<NodeId>)| nodes.contains(&node).then_some(*id);
        self.standby_members.iter().filter_map(id_if_on_node)
    }

    /// Returns the part of an instance's group of which a member keeps copies. The member updates these copies
    /// together. If the group's storage volumes cannot get standby copies, the result is only the instance itself.
    pub fn standby_group_on<'a>(&'a self, node: NodeId, instance: &'a Instance) -> InstanceGroup<'a> {
        let group = self.instance_group_among(instance, |other| self.is_assigned_standby(node, other.id));
        if self.standby_copy_blocker(&group).is_some() {
            InstanceGroup::single_without_volumes(instance)
        } else {
            group
        }
    }

    /// Whether a member is assigned a copy of an instance.
    pub fn is_assigned_standby(&self, node: NodeId, id: InstanceId) -> bool {
        self.standby_members_of(id).any(|standby_member| standby_member == node)
    }

    /// Whether a member is assigned a copy of a root volume or a storage volume.
    pub fn is_assigned_volume_standby(&self, node: NodeId, id: VolumeId) -> bool {
        // `volumes` has only storage volumes. A root volume has the same id as its instance.
        let Some(volume) = self.volumes.get(&id) else { return self.is_assigned_standby(node, InstanceId(id.0)) };
        let mut instances = self.instances_using(volume).filter(|instance| self.is_assigned_standby(node, instance.id));
        instances.any(|instance| {
            self.standby_group_on(node, instance).volumes.iter().any(|copied_volume| copied_volume.id == id)
        })
    }

    /// Returns the owner of a root volume or a storage volume.
    pub fn volume_owner(&self, id: VolumeId) -> Option<NodeId> {
        self.volume(id)?.owner().map(|(node, _)| node)
    }

    /// Whether a member must keep this volume in this pool, as a standby copy. While the original's owner is offline,
    /// every copy must be kept: it may be the last one, even if another member has since been assigned to make a copy.
    pub fn must_keep_standby_copy(&self, node: NodeId, volume: VolumeId, pool: &PoolName) -> bool {
        // The id of a standby copy is derived from the id of the original volume and the member that holds the copy.
        let original_id = volume.original_of_standby_copy_on(node);
        let is_owner_offline = self.volume_owner(original_id).is_some_and(|owner| !self.is_online(owner));
        let is_assigned =
            || self.is_assigned_volume_standby(node, original_id) && self.pool_of(original_id).as_ref() == Some(pool);
        volume.is_standby() && (is_owner_offline || is_assigned())
    }

    /// Returns the reason, if any, why the storage volumes of a group cannot get standby copies. Such a group cannot
    /// fail over.
    pub fn standby_copy_blocker(&self, group: &InstanceGroup<'_>) -> Option<String> {
        if self.has_shared_and_local_volumes(group) {
            return Some("only some of its volumes are in shared pools: move the others there, too".to_owned());
        }
        if !group.needs_atomic_copy() {
            return None;
        }
        // All volumes of the group must be copied as of the same moment. In a pool without atomic snapshots, a VM would
        // have to be paused during a full copy of its disk at each update.
        let vms = group.instances.iter().filter(|instance| instance.spec.kind == Kind::VirtualMachine);
        let disks = group.volumes.iter().filter(|volume| volume.content == Content::Block).map(|volume| volume.id);
        let pool = vms.map(|vm| VolumeId::from(vm.id)).chain(disks).find_map(|id| self.non_atomic_pool_of(id))?;
        Some(format!(
            "storage volumes are not copied with a VM disk in dir pool {pool}: move that to a zfs or btrfs pool"
        ))
    }

    /// Returns the pool of a volume, if it is a local pool without atomic snapshots.
    pub(crate) fn non_atomic_pool_of(&self, id: VolumeId) -> Option<PoolName> {
        self.pool_of(id).filter(|name| {
            self.pools.get(name).is_some_and(|pool| !pool.kind.has_instant_clones() && !pool.kind.is_shared())
        })
    }
}
