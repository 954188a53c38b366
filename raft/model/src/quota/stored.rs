//! Counts, for the quotas of a project, what the project stores besides its disks: standby copies, images, snapshots
//! and backups. Standby copies and images count only from feature level 10.

use std::collections::BTreeMap;

use super::{Resource, counted_volumes, instances};
use crate::instance::Instance;
use crate::keys::instance::REPLICATION_TARGETS;
use crate::level::LEVEL_10;
use crate::volume::CustomVolume;
use crate::{ClusterState, ProjectName, VolumeId};

/// Returns the number of standby copies that an instance requests. They count towards the quota even while no member
/// can keep them. The leader's later choice of members therefore adds no usage, and is never refused by a quota.
pub(super) fn standby_count(state: &ClusterState, instance: &Instance) -> u64 {
    if state.feature_level < LEVEL_10 {
        return 0;
    }
    REPLICATION_TARGETS.read(state.config_value(&instance.project, &instance.spec, REPLICATION_TARGETS.name())) as u64
}

/// Returns the number of standby copies of each storage volume that has any. It is the highest number that any
/// instance to which the volume is attached requests.
pub(super) fn volume_standby_counts(state: &ClusterState, project: &ProjectName) -> BTreeMap<VolumeId, u64> {
    let mut counts = BTreeMap::new();
    for instance in instances(state, project) {
        let copies = standby_count(state, instance);
        if copies == 0 {
            continue;
        }
        // Several members can have a volume of the same name. The instance uses the volume on its own member.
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

/// Returns the source of `volume`, if `volume` is the copy that a move creates and will replace that source.
pub(super) fn predecessor<'a>(state: &'a ClusterState, volume: &CustomVolume) -> Option<&'a CustomVolume> {
    volume.copy_source().filter(|copy| copy.replaces_source).and_then(|copy| state.volumes.get(&copy.source))
}

/// Returns the bytes of a project's images. Each image counts once, however many members store it, because the
/// administrator chooses that number.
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

/// Returns the number of backups, except the temporary backups that are being sent to a backup target.
pub(super) fn backup_count(state: &ClusterState, project: &ProjectName) -> u64 {
    let backups = state.backups.values().filter(|backup| state.owning_project(backup.volume) == Some(project));
    backups
        .filter(|backup| backup.stage.is_ready_or_being_created() && !state.is_being_sent_to_backup_target(backup))
        .count() as u64
}
