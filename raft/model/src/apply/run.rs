//! Requests to start and stop guests, and their owners' reports.

use super::Outcome;
use super::lookup::{find_at_epoch, find_instance_mut};
use super::removal::remove;
use crate::instance::{Intent, LiveStage, Memory, Move, Phase, Placement, Report, StopMode};
use crate::{ClusterState, InstanceId, Rejected, Timestamp, keys, quota};

/// Records a request to start, stop, freeze or delete an instance. `run.request_number` counts such requests, and
/// `run.start_number` those that need a newly started guest.
pub(super) fn set_desired_run(
    state: &mut ClusterState,
    id: InstanceId,
    intent: Intent,
    restart: bool,
    stop: StopMode,
    requested_at: Timestamp,
) -> Outcome {
    if intent == Intent::Deleted {
        super::copy_source::check_not_being_copied(state, id, None)?;
    }
    if intent == Intent::Running
        && let Some(old_instance) = state.instances.get(&id)
    {
        let is_starting = true;
        super::volume::check_instance_can_use_volumes(state, old_instance, is_starting)?;
    }
    let mut instance = find_instance_mut(state, id)?;
    if let Placement::Moving(current_move) = &instance.placement {
        return Err(current_move.busy_error(&instance.name));
    }
    if instance.desired_run.intent == Intent::Deleted {
        return match intent {
            Intent::Deleted => {
                drop(instance);
                super::leftover::remove_if_owner_is_fenced(state, id);
                Ok(())
            }
            Intent::Stopped | Intent::Running | Intent::Frozen => {
                Err(Rejected::Busy(format!("instance {} is being deleted", instance.name)))
            }
        };
    }
    if intent == Intent::Deleted {
        if keys::instance::SECURITY_PROTECTION_DELETE.of(&instance.spec.config) {
            return Err(Rejected::Busy(format!("instance {} is protected from deletion", instance.name)));
        }
        if matches!(instance.placement, Placement::Unplaced { .. }) {
            // Nothing was created for the instance yet, so there is nothing to destroy.
            drop(instance);
            remove(state, id);
            return Ok(());
        }
    }
    // A guest that is running or about to start is kept: unfreezing it, or a start that races with another request,
    // must not replace it. Only a report on the latest request proves that no guest is running.
    let has_no_guest = match instance.phase() {
        Some(Phase::Stopped | Phase::Failed) => instance.is_settled(),
        Some(Phase::Running | Phase::Frozen) | None => false,
    };
    let needs_new_guest =
        intent == Intent::Running && (restart || has_no_guest || instance.desired_run.start_number == 0);
    let run = &mut instance.desired_run;
    run.intent = intent;
    run.request_number += 1;
    run.start_number += u64::from(needs_new_guest);
    run.stop_mode = stop;
    // `Usual` neither saves the VM's memory at its stop, nor deletes saved memory at its start.
    run.memory_action = Memory::Usual;
    if intent == Intent::Running {
        instance.last_used_at = requested_at;
    }
    drop(instance);
    if intent == Intent::Deleted {
        super::leftover::remove_if_owner_is_fenced(state, id);
    }
    Ok(())
}

/// Like `set_desired_run`, for a request that also saves a VM's memory at its stop, or deletes saved memory at its
/// start. The size of memory that will be saved is recorded in the configuration, for the project's quota.
pub(super) fn set_desired_run_and_memory_action(
    state: &mut ClusterState,
    id: InstanceId,
    intent: Intent,
    memory: Memory,
    requested_at: Timestamp,
) -> Outcome {
    let config = if memory == Memory::Save
        && let Some(old_instance) = state.instances.get(&id)
    {
        let mut config = old_instance.spec.config.clone();
        quota::record_memory_size(state, old_instance, &mut config);
        Some(config)
    } else {
        None
    };
    let restart = false;
    set_desired_run(state, id, intent, restart, StopMode::default(), requested_at)?;
    if let Ok(mut instance) = find_instance_mut(state, id) {
        instance.desired_run.memory_action = memory;
        if let Some(config) = config {
            instance.spec.config = config;
        }
    }
    Ok(())
}

/// Corrects the size of saved memory in the instance's configuration, after the owner has sent a report or changed
/// volatile keys. The size is missing if the host saved the memory without a request, and obsolete if the saved memory
/// is gone.
pub(super) fn update_saved_memory_size(state: &mut ClusterState, id: InstanceId) -> Outcome {
    if let Some(config) = state.instances.get(&id).and_then(|instance| quota::with_memory_size(state, instance)) {
        find_instance_mut(state, id)?.spec.config = config;
    }
    Ok(())
}

/// Stores an owner's report, and ends the creation, copy, rebuild, refresh or restore that it completes.
pub(super) fn accept_report(state: &mut ClusterState, id: InstanceId, report: &Report) -> Outcome {
    let mut instance = find_at_epoch(state, id, report.epoch)?;
    // `LiveStage::Lost` marks a failover, during which the former owner's reports are refused.
    if instance.placement.current_move().and_then(Move::stage) == Some(LiveStage::Lost) {
        return Err(Rejected::Stale(format!("another member is taking over instance {}", instance.name)));
    }
    if report.request_number > instance.desired_run.request_number {
        return Err(Rejected::Stale(format!("request {} was never made", report.request_number)));
    }
    let previous_report = instance.current_report();
    // Reports of one agent may arrive out of order when a reply is lost: an older one never wins.
    if previous_report.is_some_and(|previous_report| {
        previous_report.request_number > report.request_number || previous_report.at > report.at
    }) {
        return Ok(());
    }
    // Once set, `is_root_created` stays set: an agent that reports a failure may not have seen its own earlier report
    // yet.
    let has_root_volume =
        report.is_root_created || previous_report.is_some_and(|previous_report| previous_report.is_root_created);
    let is_newly_created =
        has_root_volume && !previous_report.is_some_and(|previous_report| previous_report.is_root_created);
    instance.report = Some(Report { is_root_created: has_root_volume, ..report.clone() });
    // If the limits of a running guest were lowered, the quota still counts the earlier, higher limits (the retained
    // resources) until the guest has stopped or restarted.
    quota::release_retained(&mut instance);
    if !report.phase.is_running_or_frozen() && !report.awaits_automatic_start() {
        super::relocate::make_live_migration_cold(&mut instance);
    }
    // `former_root` is set during a rebuild, and `spec_before_restore` during a restore.
    let is_rebuild_done = has_root_volume && instance.pending.former_root.take().is_some();
    // `None` if no refresh is in progress.
    let is_refresh_done =
        instance.pending.refresh.as_ref().map(|refresh| report.request_number >= refresh.request_number);
    let is_restore_done = instance.pending.spec_before_restore.is_some()
        && instance.pending.last_restore.is_some_and(|restore| report.request_number >= restore.request_number);
    drop(instance);
    if is_newly_created && state.feature_level >= crate::level::LEVEL_10 {
        super::snapshot_group::make_restored_volumes_permanent(state, id);
    }
    if is_restore_done {
        super::restore::end(state, id, report.reason_text().as_deref())?;
    }
    if is_rebuild_done {
        super::rebuild::remove_former_snapshots(state, id);
    }
    match is_refresh_done {
        Some(true) => return super::refresh::end(state, id, report.reason_text().as_deref()),
        // The refresh is unfinished, so its source stays protected.
        Some(false) => {}
        None if has_root_volume || report.phase == Phase::Failed => super::copy::end(state, id, has_root_volume),
        None => {}
    }
    Ok(())
}
