//! Work that replaces the content of a storage volume.

use super::{copy, find_volume_mut, snapshot, user};
use crate::apply::lookup::find_available_volume;
use crate::apply::{Outcome, copy_source, invalid, not_found, snapshot_stage};
use crate::snapshot::{Snapshot, Stage, VolumeSpec};
use crate::volume::{JobRecord, Work};
use crate::{ClusterState, Rejected, SnapshotId, VolumeId};

pub(super) fn begin(
    state: &mut ClusterState,
    id: VolumeId,
    work: &Work,
    snapshots: &[Snapshot<VolumeSpec>],
    obsolete: &[SnapshotId],
) -> Outcome {
    let found = find_available_volume(state, id)?;
    let name = &found.name;
    user::check_not_in_use(state, &found)?;
    copy_source::check_not_being_copied(state, id, None)?;
    if state.snapshots_of_volume(id).any(|s| s.stage == Stage::Pending) {
        return Err(Rejected::Busy(format!("a snapshot of storage volume {name} is being taken")));
    }
    match work {
        Work::Restore(_) if !snapshots.is_empty() => return Err(invalid("snapshots", "none comes with a restore")),
        Work::Restore(_) if !obsolete.is_empty() => return Err(invalid("obsolete", "a restore keeps all snapshots")),
        Work::Restore(wanted) => {
            if !state.volume_snapshots.get(&(id, *wanted)).is_some_and(Snapshot::is_ready) {
                return Err(not_found("snapshot", wanted));
            }
        }
        Work::Refresh(source) if source.moves => return Err(invalid("source", "a refresh leaves its source as it is")),
        Work::Refresh(source) => copy::check(state, &found, source, snapshots)?,
        Work::Receive => {}
    }
    let mut after = state.clone();
    snapshot_stage::mark_obsolete(&mut after, id, obsolete);
    let incoming = snapshot::incoming_snapshots(&after, id, snapshots)?;
    find_volume_mut(&mut after, id)?.job =
        JobRecord { number: found.job.number + 1, work: Some(work.clone()), failed: None };
    snapshot::insert(&mut after, incoming);
    *state = after;
    Ok(())
}

/// Ends the job with this number, unless it has already ended.
pub(super) fn end(state: &mut ClusterState, id: VolumeId, number: u64, failed: Option<&String>) {
    let Some(volume) = state.volumes.get_mut(&id).filter(|v| v.job.number == number && v.job.work.is_some()) else {
        return;
    };
    volume.job.work = None;
    volume.job.failed = failed.cloned();
    snapshot_stage::end_job(state, id, failed.is_none());
}
