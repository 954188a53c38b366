//! Lookup of storage volumes and their users. A project has its own volumes, or uses those of the default project. A
//! volume's name is unique only within a pool, a project and a member. A device therefore refers to the volume of that
//! name on the instance's member, in the project whose volumes the instance uses.

use std::collections::{BTreeMap, BTreeSet};

use super::{CopyOf, CustomVolume, Stage, Work};
use crate::device::{VolumeDisk, refers_to_volume};
use crate::instance::{Devices, Instance, Placement, Spec};
use crate::keys::{Key, project};
use crate::profile::Profile;
use crate::{ClusterState, Epoch, InstanceId, NodeId, PoolName, ProfileName, ProjectName, VolumeId, VolumeName};

/// Project key that gives a project its own volumes; on by default.
pub const OWN_VOLUMES_KEY: Key<bool> = project::FEATURES_STORAGE_VOLUMES;

/// Whether a project with this configuration has its own volumes.
pub(crate) fn has_own_volumes(project: &ProjectName, config: &BTreeMap<String, String>) -> bool {
    project.is_default() || OWN_VOLUMES_KEY.of(config)
}

/// Whether one of the devices attaches the volume, or a path within it.
fn has_volume(devices: &Devices, volume: &CustomVolume) -> bool {
    devices.values().any(|device_config| refers_to_volume(device_config, &volume.pool, &volume.name))
}

/// Whether the instance is on the member of the volume, is moving there, or can be placed there.
fn can_reach(instance: &Instance, volume: &CustomVolume) -> bool {
    matches!(instance.placement, Placement::Unplaced { .. }) || instance.placement.is_on_or_moving_to(volume.owner)
}

impl ClusterState {
    /// Returns the project whose storage volumes `project` uses: itself or the default project.
    pub fn volume_project(&self, project: &ProjectName) -> ProjectName {
        match self.projects.get(project) {
            Some(project_record) if !has_own_volumes(project, &project_record.config) => ProjectName::default_project(),
            Some(_) | None => project.clone(),
        }
    }

    /// Returns the volumes that `name` refers to in a project: at most one on each member.
    pub fn volumes_named(
        &self,
        pool: &PoolName,
        project: &ProjectName,
        name: &VolumeName,
    ) -> impl Iterator<Item = &CustomVolume> {
        let project = self.volume_project(project);
        let key = |node: u64| (pool.clone(), project.clone(), name.clone(), NodeId(node));
        self.volume_names.range(key(0)..=key(u64::MAX)).filter_map(|(_, id)| self.volumes.get(id))
    }

    /// Returns the volume that a disk device refers to, for an instance of this project on `node`.
    pub fn volume_on(&self, node: NodeId, project: &ProjectName, disk: &VolumeDisk) -> Option<&CustomVolume> {
        let key = (disk.pool.clone(), self.volume_project(project), disk.volume.clone(), node);
        self.volumes.get(self.volume_names.get(&key)?)
    }

    /// Returns the pool of a volume. The root volume of an instance has the instance's id.
    pub fn pool_of(&self, id: VolumeId) -> Option<PoolName> {
        self.volume(id)?.pool_name()
    }

    /// Whether a member may remove data that it holds for a volume that is not placed on it. It may if the volume has
    /// another owner, or was deleted. A volume that the state does not know is from another cluster or from a forcibly
    /// removed member, and can be recovered. Data with a higher `epoch` than the cluster has ever issued is also kept:
    /// it is newer than the copy that a recovery found. An instance's root volume has the instance's id.
    pub fn may_remove_volume_data(&self, id: VolumeId, epoch: Epoch) -> bool {
        let instance = InstanceId(id.0);
        let latest_epoch = self.instances.get(&instance).map(Instance::latest_epoch);
        if let Some(latest_epoch) =
            latest_epoch.or_else(|| self.volumes.get(&id).map(|volume| self.latest_epoch_of(volume)))
        {
            return epoch <= latest_epoch;
        }
        // A tombstone records a deleted instance or volume. `leftover_root_disks` has the instances that were deleted
        // while their member was fenced. `lost_volumes` have tombstones only because their member was removed by force.
        let is_deleted = self.instance_tombstones.contains_key(&instance)
            || self.leftover_root_disks.contains_key(&instance)
            || self.volume_tombstones.contains_key(&id);
        // A standby copy may be removed if the data of its original volume may be. The id of a copy is derived from the
        // original's id and the member that made the copy. That member is unknown here, so every member is tried.
        let may_remove_original =
            |node: &NodeId| self.may_remove_volume_data(id.original_of_standby_copy_on(*node), Epoch::default());
        is_deleted && !self.lost_volumes.contains_key(&id)
            || id.is_standby() && self.members.keys().any(may_remove_original)
    }

    /// Returns the storage volumes among an instance's expanded devices.
    pub fn volume_disks(&self, project: &ProjectName, spec: &Spec) -> Vec<(String, VolumeDisk)> {
        let devices = self.parsed_devices(project, spec).into_iter();
        devices.filter_map(|(name, device)| Some((name, device.volume()?.clone()))).collect()
    }

    /// Returns why no guest may use a volume now: its content is about to be replaced, or to move away. The agent
    /// delays the start of a guest until that is over.
    pub fn volume_busy_reason(&self, volume: &CustomVolume) -> Option<&'static str> {
        let move_reason = || {
            self.copies_in_progress_from(volume.id).any(|(_, copy)| copy.replaces_source).then_some("is being moved")
        };
        volume.job.work.as_ref().map(Work::busy_description).or_else(move_reason)
    }

    /// Returns the volumes that are being copied from this one.
    pub(crate) fn copies_in_progress_from(&self, id: VolumeId) -> impl Iterator<Item = (&CustomVolume, &CopyOf)> {
        let copies = self.volumes.values().filter_map(|volume| Some((volume, volume.copy_source()?)));
        copies.filter(move |(_, copy)| copy.source == id)
    }

    /// Returns the instances that have the volume as a device, themselves or through a profile.
    pub fn instances_using<'a>(&'a self, volume: &'a CustomVolume) -> impl Iterator<Item = &'a Instance> {
        let profiles = self.profiles.values().filter(|profile| has_volume(&profile.devices, volume));
        let profile_names: BTreeSet<&ProfileName> = profiles.map(|profile| &profile.name).collect();
        // Few instances have volumes, so expand devices only if a profile with the volume is in use.
        self.instances.values().filter(move |i| {
            let has_through_profile = || {
                i.spec.profiles.iter().any(|profile| profile_names.contains(profile))
                    && has_volume(&self.expanded_devices(&i.project, &i.spec), volume)
            };
            (has_volume(&i.spec.devices, volume) || has_through_profile())
                && can_reach(i, volume)
                && self.volume_project(&i.project) == volume.project
        })
    }

    /// Returns the profiles that have the volume as a device.
    pub(crate) fn profiles_using<'a>(&'a self, volume: &'a CustomVolume) -> impl Iterator<Item = &'a Profile> {
        let profiles = self.profiles.values().filter(move |profile| has_volume(&profile.devices, volume));
        profiles.filter(move |profile| self.volume_project(&profile.project) == volume.project)
    }

    /// Returns the URLs of the instances and profiles that use a storage volume. An instance that has the device
    /// through a profile is normally represented by that profile. It is listed itself only if the profile's project
    /// uses other volumes than the instance's project, so that the profile does not count as a user.
    pub fn volume_user_urls(&self, id: VolumeId) -> Vec<String> {
        let Some(volume) = self.volumes.get(&id).filter(|volume| volume.stage != Stage::Deleting) else {
            return Vec::new();
        };
        let is_listed = |i: &&Instance| {
            has_volume(&i.spec.devices, volume)
                || self.volume_project(&self.profile_project(&i.project)) != volume.project
        };
        let instances = self.instances_using(volume).filter(is_listed);
        let instances = instances.map(|i| format!("/1.0/instances/{}{}", i.name, i.project.query_suffix()));
        let profiles = self.profiles_using(volume);
        let profiles = profiles.map(|p| format!("/1.0/profiles/{}{}", p.name, p.project.query_suffix()));
        instances.chain(profiles).collect()
    }
}
