//! Snapshots and backups of an instance that include its storage volumes. A snapshot group links the snapshot of the
//! root volume with those of the storage volumes.
//!
//! A snapshot or backup has a `Stage`: `Pending` until the owner has taken it, then `Ready` or `Failed`, and `Deleting`
//! until the owner has removed it. It is `Receiving` while it arrives with a copy of its volume, and `Obsolete` if it
//! will be removed when a rebuild or refresh in progress succeeds.

use super::Outcome;
use crate::keys::volume::VOLATILE_RESTORES;
use crate::snapshot::Stage;
use crate::snapshot_group::GroupVolume;
use crate::{ClusterState, InstanceId, SnapshotId, VolumeId};

/// Starts a group for the snapshot or backup `id` of an instance. `add_record` adds the record of one storage volume;
/// if it refuses any volume, the state is unchanged.
pub(super) fn begin(
    state: &mut ClusterState,
    instance: InstanceId,
    id: SnapshotId,
    add_record: impl Fn(&mut ClusterState, &GroupVolume) -> Outcome,
) -> Outcome {
    let Some(instance_record) = state.instances.get(&instance) else { return Ok(()) };
    let included_volumes = state.volumes_to_back_up(instance_record).into_iter();
    let volumes: Vec<GroupVolume> =
        included_volumes.map(|(volume, devices)| GroupVolume::new(id, volume.id, devices)).collect();
    if volumes.is_empty() {
        return Ok(());
    }
    let mut new_state = state.clone();
    volumes.iter().try_for_each(|volume| add_record(&mut new_state, volume))?;
    new_state.snapshot_groups.insert((instance.into(), id), volumes);
    *state = new_state;
    Ok(())
}

/// Updates the snapshot stages of the storage volumes to match the stage of the root volume's snapshot. This runs after
/// every command, because moves, rebuilds, deletions and failovers all change that stage. The cost is low, because
/// groups are few and short-lived.
pub(super) fn propagate_stages(state: &mut ClusterState) {
    let groups = state.snapshot_groups.clone();
    for (key, volumes) in groups.iter() {
        let snapshot_stage = state.snapshot(*key).map(|snapshot| snapshot.stage.clone());
        let is_taken = snapshot_stage == Some(Stage::Ready);
        let root_stage = snapshot_stage.or_else(|| state.backups.get(key).map(|backup| backup.stage.clone()));
        for key in volumes.iter().map(GroupVolume::key) {
            let backup = state.backups.get(&key).map(|backup| &backup.stage);
            let volume_stage = backup.or_else(|| state.volume_snapshots.get(&key).map(|snapshot| &snapshot.stage));
            let Some(stage) = volume_stage.and_then(|volume_stage| next_stage(root_stage.as_ref(), volume_stage))
            else {
                continue;
            };
            if let Some(backup) = state.backups.get_mut(&key) {
                backup.stage = stage;
            } else if let Some(snapshot) = state.volume_snapshots.get_mut(&key) {
                snapshot.stage = stage;
            }
        }
        if is_taken || root_stage.is_none() {
            state.snapshot_groups.remove(key);
        }
    }
}

/// Returns the stage that the snapshot of a storage volume must change to, or `None` if it stays unchanged.
fn next_stage(root_stage: Option<&Stage>, volume_stage: &Stage) -> Option<Stage> {
    match root_stage {
        Some(Stage::Pending | Stage::Receiving | Stage::Obsolete) => None,
        Some(Stage::Ready) => (*volume_stage == Stage::Pending).then_some(Stage::Ready),
        // Do not delete a pending snapshot yet: the owner may still be taking it, and could leave data on disk that has
        // no record.
        Some(Stage::Deleting) if *volume_stage == Stage::Pending => None,
        Some(Stage::Deleting | Stage::Failed { .. }) | None => {
            (*volume_stage != Stage::Deleting).then_some(Stage::Deleting)
        }
    }
}

/// Makes the volumes that were restored for an instance permanent. Called when the instance is first reported as
/// created. Until then, `VOLATILE_RESTORES` marks them for deletion if the restore is interrupted.
pub(super) fn make_restored_volumes_permanent(state: &mut ClusterState, instance: InstanceId) {
    let restored_volumes =
        state.volumes.values().filter(|volume| VOLATILE_RESTORES.of(&volume.config) == Some(instance.0));
    for id in restored_volumes.map(|volume| volume.id).collect::<Vec<VolumeId>>() {
        if let Some(volume) = state.volumes.get_mut(&id) {
            volume.config.remove(VOLATILE_RESTORES.name());
        }
    }
}
