//! The life cycle of snapshots, which is the same for root volumes and custom volumes.
//!
//! A snapshot is `Pending` until the volume's owner has taken it, and `Deleting` until the owner has removed it. It is
//! `Receiving` while it arrives with a copy of another volume. A tombstone records the id of a recently removed
//! snapshot.

use std::collections::BTreeSet;

use super::backup::{self, Key};
use super::lookup::add_tombstone;
use super::{Outcome, already_exists, not_found};
use crate::snapshot::{AnySnapshot, Stage};
use crate::{ClusterState, InstanceId, Rejected, SnapshotId, SnapshotName, VolumeId, volume};

pub(super) fn check_name_free(state: &ClusterState, volume: VolumeId, name: &SnapshotName) -> Outcome {
    if state
        .snapshots_of_any_volume(volume)
        .any(|snapshot| snapshot.is_ready_or_being_created() && snapshot.name == *name)
    {
        Err(already_exists("snapshot", name))
    } else {
        Ok(())
    }
}

/// Records the owner's result for a requested snapshot or backup, unless that was marked for deletion meanwhile. `key`
/// consists of the ids of the volume and the snapshot. `backup::record_result` returns false if the key does not belong
/// to a backup.
pub(super) fn record_result(state: &mut ClusterState, key: Key, stage: Stage, size: u64) {
    if !backup::record_result(state, key, &stage)
        && let Some(snapshot) = state.snapshot_mut(key).filter(|snapshot| snapshot.stage == Stage::Pending)
    {
        snapshot.stage = stage;
        snapshot.size = size;
    }
}

/// Marks a snapshot for deletion by its owner.
pub(super) fn request_deletion(state: &mut ClusterState, key: Key) -> Outcome {
    let (volume, id) = key;
    super::copy_source::check_not_being_copied(state, volume, Some(id))?;
    if let Some(moving_instance) = state.instance_moving_volume(volume) {
        return Err(Rejected::Busy(format!(
            "its storage volume is being moved with instance {}",
            moving_instance.name
        )));
    }
    let restored_snapshot = state.volume(volume).and_then(|volume| volume.job()?.restored_snapshot());
    let snapshot = state.snapshot_mut(key).ok_or_else(|| not_found("snapshot", id))?;
    if restored_snapshot == Some(id) {
        return Err(Rejected::Busy(format!("snapshot {} is being restored", snapshot.name)));
    }
    if snapshot.stage == Stage::Receiving {
        return Err(Rejected::Busy(format!("snapshot {} is still being copied", snapshot.name)));
    }
    snapshot.stage = Stage::Deleting;
    Ok(())
}

/// Drops the record of a snapshot or backup that its owner has deleted.
pub(super) fn remove_deleted(state: &mut ClusterState, key: Key) {
    if !backup::remove_deleted_record(state, key)
        && state.snapshot(key).is_some_and(|snapshot| snapshot.stage == Stage::Deleting)
    {
        remove(state, key);
    }
}

fn remove(state: &mut ClusterState, key: Key) {
    let (volume, id) = key;
    // The snapshots of root volumes are in `snapshots`, under the instance's id, which is also the root volume's id.
    // Those of custom volumes are in `volume_snapshots`.
    if !state.snapshots.remove(&(InstanceId(volume.0), id)) {
        state.volume_snapshots.remove(&(volume, id));
    }
    // `removed_snapshot_count` counts all removals, and so numbers the tombstones.
    add_tombstone(&mut state.snapshot_tombstones, &mut state.removed_snapshot_count, id);
}

/// Sets each snapshot of a volume to the stage that `stage_for` returns, oldest first. `None` drops the snapshot's
/// record.
pub(super) fn update_stages(
    state: &mut ClusterState,
    volume: VolumeId,
    stage_for: impl Fn(SnapshotId, Stage) -> Option<Stage>,
) {
    let changes = state.snapshots_of_any_volume(volume).filter_map(|snapshot| {
        let new_stage = stage_for(snapshot.id, snapshot.stage.clone());
        (new_stage.as_ref() != Some(&snapshot.stage)).then_some(((volume, snapshot.id), new_stage))
    });
    for (key, new_stage) in changes.collect::<Vec<_>>() {
        match state.snapshot_mut(key).zip(new_stage) {
            Some((snapshot, new_stage)) => snapshot.stage = new_stage,
            None => remove(state, key),
        }
    }
}

/// Marks as `Obsolete` the snapshots that a refresh will remove if it succeeds. Their names become free at once.
pub(super) fn mark_obsolete(state: &mut ClusterState, volume: VolumeId, obsolete_snapshots: &[SnapshotId]) {
    update_stages(state, volume, |id, stage| {
        Some(if stage == Stage::Ready && obsolete_snapshots.contains(&id) { Stage::Obsolete } else { stage })
    });
}

/// Updates the snapshots at the end of a job that replaces the content of a volume. After a success, the received
/// snapshots become ready and the obsolete ones are deleted. After a failure, the received snapshots are dropped and
/// the obsolete ones become ready again.
pub(super) fn end_job(state: &mut ClusterState, volume: VolumeId, has_succeeded: bool) {
    update_stages(state, volume, |_, stage| match stage {
        Stage::Receiving => has_succeeded.then_some(Stage::Ready),
        Stage::Obsolete => Some(if has_succeeded { Stage::Deleting } else { Stage::Ready }),
        Stage::Pending | Stage::Ready | Stage::Failed { .. } | Stage::Deleting => Some(stage),
    });
}

/// Drops the snapshots that a failover has lost: the standby copy has only `kept_snapshots`.
pub(super) fn remove_lost(state: &mut ClusterState, volume: VolumeId, kept_snapshots: &BTreeSet<SnapshotId>) {
    update_stages(state, volume, |id, stage| (stage != Stage::Ready || kept_snapshots.contains(&id)).then_some(stage));
}

/// Describes the invariants of snapshots that the state violates.
pub(super) fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
    let mut names = BTreeSet::new();
    for snapshot in state.all_snapshots() {
        let name = &snapshot.name;
        let is_found = state
            .snapshot((snapshot.volume, snapshot.id))
            .is_some_and(|found_snapshot| std::ptr::addr_eq(found_snapshot, snapshot));
        if !is_found || state.snapshot_tombstones.contains_key(&snapshot.id) {
            violations.push(format!("snapshot {name} is stored under another id, or has a tombstone"));
        }
        let Some(volume) = state.volume(snapshot.volume) else {
            violations.push(format!("snapshot {name} is of a volume that does not exist"));
            continue;
        };
        if snapshot.is_ready_or_being_created() && !names.insert((volume.id, name)) {
            violations.push(format!("two snapshots of {volume} are called {name}"));
        }
        let is_complete =
            volume.stage() == volume::Stage::Ready && volume.job().is_none_or(|job| job.restored_snapshot().is_some());
        if is_complete && matches!(snapshot.stage, Stage::Receiving | Stage::Obsolete) {
            violations.push(format!("snapshot {name} waits for new content, but {volume} expects none"));
        }
    }
    for volume in state.ready_volumes() {
        let restored_snapshot = volume.job().and_then(|job| job.restored_snapshot());
        if restored_snapshot.is_some_and(|id| !state.snapshot((volume.id, id)).is_some_and(AnySnapshot::is_ready)) {
            violations.push(format!("{volume} is being restored from a snapshot that is not ready"));
        }
    }
}
