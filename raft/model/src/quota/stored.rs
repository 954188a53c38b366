//! What a project stores besides its disks: standby copies, images, snapshots and backups.

use std::collections::BTreeMap;

use super::{Resource, counted_volumes, instances};
use crate::instance::Instance;
use crate::keys::instance::REPLICATION_TARGETS;
use crate::level::LEVEL_10;
use crate::volume::CustomVolume;
use crate::{ClusterState, ProjectName, VolumeId};

/// Returns the number of standby copies that an instance requests. They count even while no member can keep them, so that
/// the leader's choice of members is never refused.
pub(super) fn standby_count(state: &ClusterState, instance: &Instance) -> u64 {
    if state.feature_level < LEVEL_10 {
        return 0;
    }
    REPLICATION_TARGETS.read(state.config_value(&instance.project, &instance.spec, REPLICATION_TARGETS.name())) as u64
}

/// Returns the number of standby copies of each storage volume that has any: the highest that one of its instances
/// requests.
pub(super) fn volume_standby_counts(state: &ClusterState, project: &ProjectName) -> BTreeMap<VolumeId, u64> {
    let mut counts = BTreeMap::new();
    for instance in instances(state, project) {
        let copies = standby_count(state, instance);
        if copies == 0 {
            continue;
        }
        let is_attached =
            |volume: &&CustomVolume| instance.placement.owner().is_none_or(|(owner, _)| owner == volume.owner);
        for (_, disk) in state.volume_disks(project, &instance.spec) {
            for volume in state.volumes_named(&disk.pool, project, &disk.volume).filter(is_attached) {
                let highest_count = counts.entry(volume.id).or_insert(0);
                *highest_count = copies.max(*highest_count);
            }
        }
    }
    counts
}

/// Returns the volume that this one replaces at the end of a move.
pub(super) fn predecessor<'a>(state: &'a ClusterState, volume: &CustomVolume) -> Option<&'a CustomVolume> {
    volume.copy_source().filter(|copy| copy.replaces_source).and_then(|copy| state.volumes.get(&copy.source))
}

/// Returns the bytes of a project's images. Each counts once: the number of replicas is the administrator's choice.
pub(super) fn image_bytes(state: &ClusterState, project: &ProjectName) -> u64 {
    if state.feature_level < LEVEL_10 {
        return 0;
    }
    let images = state.images.values().filter(|image| image.quota_project() == project);
    images.map(|image| image.size).fold(0, u64::saturating_add)
}

/// Returns the number of snapshots. Those of a volume that moves within the project count once.
pub(super) fn snapshot_count(state: &ClusterState, project: &ProjectName) -> u64 {
    let instance_snapshots = instances(state, project).flat_map(|instance| state.snapshots_of_instance(instance.id));
    let volume_snapshots = counted_volumes(state, project, &Resource::Disk)
        .filter(|volume| predecessor(state, volume).is_none_or(|source| source.project != *project))
        .flat_map(|volume| state.snapshots_of_volume(volume.id));
    (instance_snapshots.filter(|s| s.is_ready_or_being_created()).count()
        + volume_snapshots.filter(|s| s.is_ready_or_being_created()).count()) as u64
}

/// Returns the number of backups, except those that exist only until they are in a backup target.
pub(super) fn backup_count(state: &ClusterState, project: &ProjectName) -> u64 {
    let backups = state.backups.values().filter(|backup| state.owning_project(backup.volume) == Some(project));
    backups.filter(|backup| backup.stage.is_ready_or_being_created() && !state.is_in_transit_to_target(backup)).count()
        as u64
}
