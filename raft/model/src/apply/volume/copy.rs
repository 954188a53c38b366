//! Copies of storage volumes. A copy that is part of a move replaces its source. No data may be removed from the source
//! until the copy is complete or has failed.

use std::collections::BTreeSet;

use super::{find_volume_mut, mark_for_deletion, user};
use crate::apply::copy_source::check_not_being_copied;
use crate::apply::lookup::find_available_volume;
use crate::apply::{Outcome, backup_target, invalid, not_found, snapshot_stage};
use crate::snapshot::{Snapshot, VolumeSpec};
use crate::volume::{Content, CopyOf, CustomVolume, Origin, Stage, size};
use crate::{ClusterState, Rejected, VolumeId};

/// Checks that the new `volume` can be copied from `copy.source`, and that its `snapshots` are exactly the new
/// snapshots in `copy.snapshot_id_pairs`, which pairs the id of each copied snapshot with the id of its copy. If
/// `copy.source_snapshot` is set, the volume gets the content of that snapshot instead of the source's current content.
pub(super) fn check(
    state: &ClusterState,
    volume: &CustomVolume,
    copy: &CopyOf,
    snapshots: &[Snapshot<VolumeSpec>],
) -> Outcome {
    if copy.source == volume.id {
        return Err(invalid("source", "a storage volume cannot be copied to itself"));
    }
    let source = find_available_volume(state, copy.source)?;
    if source.content != volume.content {
        return Err(invalid("content_type", format!("the source is of type {}", source.content.as_str())));
    }
    for source_snapshot_id in
        copy.snapshot_id_pairs.iter().map(|(source_snapshot_id, _)| source_snapshot_id).chain(&copy.source_snapshot)
    {
        if !state.volume_snapshots.get(&(source.id, *source_snapshot_id)).is_some_and(Snapshot::is_ready) {
            return Err(not_found("snapshot", source_snapshot_id));
        }
    }
    let source_snapshot = copy.source_snapshot.and_then(|id| state.volume_snapshots.get(&(source.id, id)));
    let source_size = size(source.content, source_snapshot.map_or(&source.config, |snapshot| &snapshot.spec.config));
    if volume.content == Content::Block && volume.size() < source_size {
        return Err(invalid("config.size", format!("is smaller than the disk {} that is copied", source.name)));
    }
    let planned_ids: BTreeSet<_> = copy.snapshot_id_pairs.iter().map(|(_, target_id)| target_id).collect();
    let incoming_ids: BTreeSet<_> = snapshots.iter().map(|snapshot| &snapshot.id).collect();
    if planned_ids != incoming_ids || planned_ids.len() != copy.snapshot_id_pairs.len() {
        return Err(invalid("snapshots", "are not those that the copy has"));
    }
    if copy.replaces_source {
        // The whole source will be deleted, so no other copy may still need any part of it.
        let only_snapshot = None;
        check_moves_all_snapshots(state, copy).and_then(|()| check_not_being_copied(state, source.id, only_snapshot))
    } else {
        Ok(())
    }
}

/// Refuses a move that would leave a snapshot behind, because the source is deleted afterwards. The member that
/// proposed the move may have read the state before a snapshot was requested, or while it was being taken.
fn check_moves_all_snapshots(state: &ClusterState, copy: &CopyOf) -> Outcome {
    if copy.source_snapshot.is_some() {
        return Err(invalid("source", "a snapshot can be copied, but not moved"));
    }
    let moved_snapshots: BTreeSet<_> = copy.snapshot_id_pairs.iter().map(|(source_id, _)| *source_id).collect();
    match state
        .snapshots_of_volume(copy.source)
        .find(|s| s.is_ready_or_being_created() && !moved_snapshots.contains(&s.id))
    {
        Some(omitted_snapshot) => {
            Err(Rejected::Busy(format!("snapshot {} would be lost: try again once it is taken", omitted_snapshot.name)))
        }
        None => Ok(()),
    }
}

/// Marks a volume as ready. If it is the target of a move, it replaces the source for all instances and profiles, and
/// the source is deleted. After an error, the caller must discard the state.
pub(super) fn complete(state: &mut ClusterState, id: VolumeId) -> Outcome {
    let volume = find_volume_mut(state, id)?;
    volume.stage = Stage::Ready;
    let volume = volume.clone();
    // The copied snapshots become ready too.
    let has_succeeded = true;
    snapshot_stage::end_job(state, id, has_succeeded);
    let Origin::Copy(copy) = &volume.origin else { return Ok(()) };
    let source = state.volumes.get(&copy.source).filter(|source| copy.replaces_source && source.is_ready()).cloned();
    let Some(source) = source else { return Ok(()) };
    mark_for_deletion(state, source.id);
    // Later scheduled backups continue those of the source.
    backup_target::transfer_series(state, source.id, id);
    // The users of a volume are the instances and profiles that have it as a disk.
    user::redirect_users(state, &source, &volume)
}
