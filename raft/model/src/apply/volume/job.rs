//! Jobs that replace the content of a storage volume: restores and refreshes.

use super::{copy, find_volume_mut, snapshot, user};
use crate::apply::lookup::find_available_volume;
use crate::apply::{Outcome, copy_source, invalid, not_found, snapshot_stage};
use crate::snapshot::{Snapshot, Stage, VolumeSpec};
use crate::volume::{JobRecord, Work};
use crate::{ClusterState, Rejected, SnapshotId, VolumeId};

/// Starts a job on a volume. `snapshots` are the new snapshots that arrive with a refresh, and `obsolete_snapshots` are
/// the existing snapshots that are removed if the refresh succeeds.
pub(super) fn begin(
    state: &mut ClusterState,
    id: VolumeId,
    work: &Work,
    snapshots: &[Snapshot<VolumeSpec>],
    obsolete_snapshots: &[SnapshotId],
) -> Outcome {
    let volume = find_available_volume(state, id)?;
    let name = &volume.name;
    // The module `user` deals with the instances and profiles that use the volume.
    user::check_not_in_use(state, &volume)?;
    // `None` checks the whole volume, and not a single snapshot.
    copy_source::check_not_being_copied(state, id, None)?;
    if state.snapshots_of_volume(id).any(|s| s.stage == Stage::Pending) {
        return Err(Rejected::Busy(format!("a snapshot of storage volume {name} is being taken")));
    }
    match work {
        Work::Restore(_) if !snapshots.is_empty() => return Err(invalid("snapshots", "none comes with a restore")),
        Work::Restore(_) if !obsolete_snapshots.is_empty() => {
            return Err(invalid("obsolete", "a restore keeps all snapshots"));
        }
        Work::Restore(snapshot_id) => {
            if !state.volume_snapshots.get(&(id, *snapshot_id)).is_some_and(Snapshot::is_ready) {
                return Err(not_found("snapshot", snapshot_id));
            }
        }
        // `replaces_source` marks a move, after which the source is deleted.
        Work::Refresh(source) if source.replaces_source => {
            return Err(invalid("source", "a refresh leaves its source as it is"));
        }
        Work::Refresh(source) => copy::check(state, &volume, source, snapshots)?,
        // A refresh from outside the cluster.
        Work::Receive => {}
    }
    let mut new_state = state.clone();
    snapshot_stage::mark_obsolete(&mut new_state, id, obsolete_snapshots);
    let incoming_snapshots = snapshot::incoming_snapshots(&new_state, id, snapshots)?;
    find_volume_mut(&mut new_state, id)?.job =
        JobRecord { number: volume.job.number + 1, work: Some(work.clone()), failure: None };
    snapshot::insert(&mut new_state, incoming_snapshots);
    *state = new_state;
    Ok(())
}

/// Ends the job with this number, unless it has already ended.
pub(super) fn end(state: &mut ClusterState, id: VolumeId, number: u64, failure: Option<&String>) {
    let Some(volume) = state.volumes.get_mut(&id).filter(|v| v.job.number == number && v.job.work.is_some()) else {
        return;
    };
    volume.job.work = None;
    volume.job.failure = failure.cloned();
    snapshot_stage::end_job(state, id, failure.is_none());
}
