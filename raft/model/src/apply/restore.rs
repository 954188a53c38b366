//! Restores of instances: their content and their configuration become those of a snapshot.
//!
//! ```text
//!   `begin` sets the new configuration --> the owner replaces the content --> a guest that was running starts again
//!                                              '-- on failure --> `end` reverts the configuration --^
//! ```
//! The owner's report includes the number of the last request that it has handled, which shows when the restore is
//! over. Below feature level 9, an instance keeps the new configuration after a failed restore, and stays stopped.

use super::lookup::{find_active_instance, find_instance_mut};
use super::spec::replace_spec;
use super::{Outcome, not_found};
use crate::instance::{Config, Intent, Memory, Phase, Restore, Spec, StopMode};
use crate::level::LEVEL_9;
use crate::snapshot::Stage;
use crate::{ClusterState, InstanceId, Rejected, SnapshotId};

/// Starts the restore that the user requested. If the instance should be running, its start is recorded as a second
/// request with a higher number. The owner thus completes the restore request before it starts the guest, and never
/// repeats the restore under a running guest.
pub(super) fn begin(
    state: &mut ClusterState,
    id: InstanceId,
    snapshot: SnapshotId,
    spec: &Spec,
    stop: StopMode,
) -> Outcome {
    let old_instance = find_active_instance(state, id)?;
    let name = &old_instance.name;
    let Some(source_snapshot) = state.snapshots.get(&(id, snapshot)) else {
        return Err(not_found("snapshot", snapshot));
    };
    if !source_snapshot.is_ready() {
        return Err(Rejected::Busy(format!("snapshot {} is not ready", source_snapshot.name)));
    }
    if let Some(job) = old_instance.job_in_progress_description() {
        return Err(Rejected::Busy(format!("instance {name} {job}")));
    }
    if state.snapshots_of_instance(id).any(|s| s.stage == Stage::Pending) {
        return Err(Rejected::Busy(format!("a snapshot of instance {name} is being taken")));
    }
    if !old_instance.has_root_volume() {
        return Err(Rejected::Busy(format!("instance {name} has no root file system yet")));
    }
    // `None` selects the whole volume, rather than one of its snapshots.
    super::copy_source::check_not_being_copied(state, id, None)?;
    // The root disk must not shrink, even if the snapshot's configuration has a smaller size.
    let spec = state.with_root_size_kept(&old_instance, spec.clone());
    replace_spec(state, &old_instance, &spec)?;
    // Members of earlier releases do not keep the former configuration.
    let former_spec = (state.feature_level >= LEVEL_9).then(|| Box::new(old_instance.spec));
    let instance = &mut *find_instance_mut(state, id)?;
    let run = &mut instance.desired_run;
    // `run.request_number` counts the user's requests, and `run.start_number` those that start the guest anew.
    run.request_number += 1;
    run.stop_mode = stop;
    // The default handling of a VM's memory: a stop discards it, and a start resumes from saved memory.
    run.memory_action = Memory::Usual;
    instance.pending.last_restore = Some(Restore { snapshot, request_number: run.request_number });
    instance.pending.spec_before_restore = former_spec;
    instance.pending.restore_failure = None;
    if matches!(run.intent, Intent::Running | Intent::Frozen) {
        run.intent = Intent::Running;
        run.request_number += 1;
        run.start_number += 1;
    }
    Ok(())
}

/// Ends a restore whose result the owner has reported. If `failure` is set, the instance reverts to its previous
/// configuration.
pub(super) fn end(state: &mut ClusterState, id: InstanceId, failure: Option<&str>) -> Outcome {
    let mut instance = find_instance_mut(state, id)?;
    let (Some(old_spec), Some(failure)) = (instance.pending.spec_before_restore.take(), failure) else { return Ok(()) };
    if let Some(report) = instance.report.as_mut().filter(|report| report.phase != Phase::Failed) {
        // The reason describes the failed restore, which is recorded below. The instance itself has no problem.
        report.reason = None;
    }
    let mut restored_instance = instance.clone();
    drop(instance);
    // Remove the keys that describe the snapshot's image. `replace_spec` carries volatile keys over, so the reverted
    // configuration could otherwise inherit `volatile.base_image` from the snapshot.
    restored_instance.spec.set_image_config(Config::new());
    let failure = match replace_spec(state, &restored_instance, &old_spec) {
        Ok(()) => failure.to_owned(),
        Err(revert_error) => format!("{failure}; its configuration remains that of the snapshot: {revert_error}"),
    };
    find_instance_mut(state, id)?.pending.restore_failure = Some(failure);
    Ok(())
}
