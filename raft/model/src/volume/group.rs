//! Instance groups: an instance, its storage volumes, and the other instances that share one of them.
//!
//! A volume is local to the member that owns it, so a group can move to another member only as a whole. Groups are not
//! stored: they are computed from the instances' disk devices.

use std::collections::BTreeMap;

use super::{Content, CustomVolume};
use crate::instance::Instance;
use crate::level::LEVEL_10;
use crate::{ClusterState, VolumeId};

/// Instances and volumes of one member, each in the order of their ids. There is at least one instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstanceGroup<'a> {
    pub instances: Vec<&'a Instance>,
    pub volumes: Vec<&'a CustomVolume>,
}

impl<'a> InstanceGroup<'a> {
    /// Returns a group that consists of one instance, without its volumes.
    pub fn single_without_volumes(instance: &'a Instance) -> Self {
        InstanceGroup { instances: vec![instance], volumes: Vec::new() }
    }

    /// Returns the instance that represents the group in work that is done once for the whole group.
    pub fn first(&self) -> &'a Instance {
        self.instances[0]
    }

    /// Returns the ids of the root volumes and the storage volumes.
    pub fn volume_ids(&self) -> impl Iterator<Item = VolumeId> {
        let roots = self.instances.iter().map(|instance| VolumeId::from(instance.id));
        roots.chain(self.volumes.iter().map(|volume| volume.id))
    }

    /// Whether there are several instances.
    pub fn has_several_instances(&self) -> bool {
        self.instances.len() > 1
    }

    /// Whether the group's volumes must all be copied at the same point in time. This is so if the group has a storage
    /// volume other than an ISO image, which never changes.
    pub fn needs_atomic_copy(&self) -> bool {
        self.volumes.iter().any(|volume| volume.content != Content::Iso)
    }
}

impl ClusterState {
    /// Returns the storage volumes that an instance has on its member.
    pub fn volumes_of(&self, instance: &Instance) -> Vec<&CustomVolume> {
        self.volumes_to_move(instance, &instance.project, &instance.spec)
    }

    /// Returns the group of an instance. Below feature level 10, the group is the instance alone.
    pub fn instance_group_of<'a>(&'a self, instance: &'a Instance) -> InstanceGroup<'a> {
        self.instance_group_among(instance, |_| true)
    }

    /// Returns the group of an instance, limited to the other instances for which `is_included` returns true.
    pub(crate) fn instance_group_among<'a>(
        &'a self,
        instance: &'a Instance,
        is_included: impl Fn(&Instance) -> bool,
    ) -> InstanceGroup<'a> {
        if self.feature_level < LEVEL_10 || self.volumes.is_empty() {
            return InstanceGroup::single_without_volumes(instance);
        }
        let mut instances = BTreeMap::from([(instance.id, instance)]);
        let mut volumes = BTreeMap::new();
        let mut unvisited_volumes = self.volumes_of(instance);
        while let Some(volume) = unvisited_volumes.pop() {
            if volumes.insert(volume.id, volume).is_some() {
                continue;
            }
            // An instance that is not placed yet is left out: it has no data, and will be placed where the volume is.
            let is_on_volume_owner =
                |user: &&Instance| user.placement.owner().is_some_and(|(node, _)| node == volume.owner);
            for user in self.instances_using(volume).filter(is_on_volume_owner) {
                if !instances.contains_key(&user.id) && is_included(user) {
                    instances.insert(user.id, user);
                    unvisited_volumes.extend(self.volumes_of(user));
                }
            }
        }
        InstanceGroup { instances: instances.into_values().collect(), volumes: volumes.into_values().collect() }
    }

    /// Returns an instance that is being moved, with the instances and volumes that move together with it.
    pub fn moving_group<'a>(&'a self, instance: &'a Instance) -> InstanceGroup<'a> {
        let other_instances = instance.pending.instances_moving_along.iter().filter_map(|id| self.instances.get(id));
        let mut instances: Vec<&Instance> = other_instances.chain([instance]).collect();
        instances.sort_by_key(|instance| instance.id);
        let mut volumes: Vec<&CustomVolume> = instances.iter().flat_map(|i| self.volumes_moving_with(i.id)).collect();
        volumes.sort_by_key(|volume| volume.id);
        InstanceGroup { instances, volumes }
    }
}
