//! Applies the reports from the owner of a storage volume. A `Stage` is the position of a volume or snapshot in its
//! life cycle. A tombstone records the id of a volume that was removed recently.

use super::{copy, find_volume_mut, job, remove};
use crate::apply::{Outcome, snapshot_stage};
use crate::volume::{Report, Stage};
use crate::{ClusterState, Epoch, Rejected, VolumeId, snapshot as stages};

/// Accepts a report. A duplicate or late report changes nothing. `Ready`, `Failed` and `Gone` are about the creation
/// and removal of the volume, `JobEnded` is about a job, and the others are about snapshots.
pub(super) fn accept(state: &mut ClusterState, id: VolumeId, epoch: Epoch, report: &Report) -> Outcome {
    if *report == Report::Gone && state.volume_tombstones.contains_key(&id) {
        return Ok(());
    }
    let volume = find_volume_mut(state, id)?;
    if volume.epoch != epoch {
        return Err(Rejected::Stale(format!("storage volume {id} is at epoch {}, not {epoch}", volume.epoch)));
    }
    match report {
        Report::Ready if volume.stage == Stage::Pending => {
            // `copy::complete` marks the volume as ready. If a move created the volume, it also replaces the source
            // volume. It may leave the state half changed if it fails, so it works on a clone of the state.
            let mut new_state = state.clone();
            match copy::complete(&mut new_state, id) {
                Ok(()) => *state = new_state,
                Err(why) => find_volume_mut(state, id)?.stage = Stage::Failed { reason: why.to_string() },
            }
        }
        Report::Failed { reason } if volume.stage == Stage::Pending => {
            volume.stage = Stage::Failed { reason: reason.clone() };
        }
        Report::Ready | Report::Failed { .. } => {}
        Report::JobEnded { job_number: job, failure } => job::end(state, id, *job, failure.as_ref()),
        Report::Gone if volume.stage == Stage::Deleting => remove(state, id),
        Report::Gone => return Err(Rejected::Busy(format!("storage volume {} is not being deleted", volume.name))),
        Report::SnapshotTaken { snapshot, size } => {
            snapshot_stage::record_result(state, (id, *snapshot), stages::Stage::Ready, *size)
        }
        Report::SnapshotFailed { snapshot, reason } => {
            let stage = stages::Stage::Failed { reason: reason.clone() };
            let size = 0;
            snapshot_stage::record_result(state, (id, *snapshot), stage, size);
        }
        Report::SnapshotRemoved(snapshot) => snapshot_stage::remove_deleted(state, (id, *snapshot)),
    }
    Ok(())
}
