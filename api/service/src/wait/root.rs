//! Waits until an instance has been moved, or its root file system has been rebuilt or restored from a snapshot.

use basalt_model::instance::{Instance, Intent, LiveStage, Phase, Report};
use basalt_model::reason::Cause;
use basalt_model::{Epoch, InstanceId};
use serde_json::{Map, Value};
use tokio::time::Instant;

use super::downtime::Cutover;
use super::{owner_offline_error, progress, settled, until, with_transfer_progress};
use crate::context::TaskContext;
use crate::error::Error;
use crate::operation::OperationHandle;

/// Metadata key in which clients look for progress.
const PROGRESS_KEY: &str = "fs_progress";

/// Waits until the move that gives the instance `new_epoch` has ended. For a move of a running instance (`is_live`),
/// returns metadata on the downtime.
///
/// # Errors
/// The instance was not moved, or is not running on the target. The error says where it is, and in which state.
pub async fn moved(
    tasks: &TaskContext,
    id: InstanceId,
    new_epoch: Epoch,
    is_live: bool,
    handle: &OperationHandle,
) -> Result<Option<Map<String, Value>>, Error> {
    let mut cutover = Cutover::default();
    let move_end = until(tasks, |view| {
        let Some(instance) = view.instances.get(&id) else {
            return Some(Err(Error::Refused("the instance was deleted meanwhile".into())));
        };
        if let Some(current_move) =
            instance.placement.current_move().filter(|current_move| current_move.target_epoch == new_epoch)
        {
            if let Some(stage) = current_move.stage().filter(|stage| *stage != LiveStage::Copying) {
                if !cutover.has_begun() {
                    handle.forbid_cancel();
                }
                cutover.record_stage(stage, Instant::now());
            }
            handle.set_progress(PROGRESS_KEY, progress::migration_text(view, current_move));
            // An unreachable owner is not a failure: either it comes back, or the other member of the move aborts it.
            return None;
        }
        let (owner, epoch) = instance.placement.owner()?;
        let member = view.members.get(&owner)?.name.as_str();
        let has_moved = epoch >= new_epoch;
        // Note when the move was first seen to have ended, for the calculation of the downtime.
        cutover.record_commit(Instant::now());
        let awaits_report = is_live && !instance.is_settled();
        if awaits_report && view.is_online(owner) {
            handle.set_progress(
                PROGRESS_KEY,
                if has_moved { "Starting the instance" } else { "Recovering the instance" },
            );
            return None;
        }
        if !has_moved {
            return Some(Err(aborted_move_error(instance, member, view.is_online(owner))));
        }
        if awaits_report {
            let state = describe_offline_state(instance);
            return Some(Err(Error::Unavailable(format!(
                "The instance was moved to {member}, which is offline. {state}"
            ))));
        }
        let is_down = match instance.desired_run.intent {
            Intent::Running => instance.phase() != Some(Phase::Running),
            Intent::Frozen => !instance.is_running_or_frozen(),
            Intent::Stopped | Intent::Deleted => false,
        };
        if is_live && cutover.has_begun() && is_down {
            let why = instance.current_report().and_then(Report::reason_text).unwrap_or_default();
            let state = state_word(instance);
            let text = format!("The instance was moved, but does not run there: {why}. It is {state} on {member}");
            return Some(Err(Error::Refused(text)));
        }
        // A VM that stays paused has no downtime.
        Some(Ok(if instance.desired_run.intent == Intent::Frozen { None } else { cutover.metadata(Instant::now()) }))
    });
    with_transfer_progress(tasks, handle, PROGRESS_KEY, id.into(), move_end).await
}

/// Returns the error for a move that was aborted, which has left the instance on `member`.
fn aborted_move_error(instance: &Instance, member: &str, is_online: bool) -> Error {
    let why = match &instance.pending.move_failure {
        Some(why) if why.has_cause(Cause::TargetRestarted) => {
            Error::Refused("the agent of the target member was restarted".into())
        }
        Some(why) => Error::from(why),
        None => Error::Refused("the move was aborted".into()),
    };
    let location_text = if is_online {
        format!("It is {} on {member}", state_word(instance))
    } else {
        format!("It stays on {member}, which is offline. {}", describe_offline_state(instance))
    };
    why.for_whole_request(format!("Failed moving instance: {why}. {location_text}"))
}

/// Returns the state of the guest that its owner has last reported.
fn state_word(instance: &Instance) -> &'static str {
    match instance.phase() {
        Some(Phase::Running) => "running",
        Some(Phase::Frozen) => "paused",
        Some(Phase::Stopped | Phase::Failed) | None => "stopped",
    }
}

/// Describes the last known state of a guest whose owner is offline.
fn describe_offline_state(instance: &Instance) -> String {
    if instance.desired_run.intent == Intent::Running && !instance.is_settled() {
        "It may be paused or stopped for the move, and runs again when that member is back".to_owned()
    } else {
        format!("It was {} when that member last reported", state_word(instance))
    }
}

/// Waits until the root file system has been rebuilt under `epoch`.
///
/// # Errors
/// The owner could not rebuild the root file system, or is offline.
pub async fn rebuilt(tasks: &TaskContext, id: InstanceId, epoch: Epoch, handle: &OperationHandle) -> Result<(), Error> {
    let rebuild_end = until(tasks, |view| {
        let Some(instance) = view.instances.get(&id) else {
            return Some(Err(Error::Refused("the instance was deleted meanwhile".into())));
        };
        // Another epoch means that a later request has begun, which is possible only after this rebuild has ended.
        if instance.placement.owner().is_none_or(|(_, current_epoch)| current_epoch != epoch) {
            return Some(Ok(()));
        }
        if let Some(offline_error) = owner_offline_error(view, instance.id) {
            return Some(Err(offline_error));
        }
        let Some(report) = instance.current_report() else {
            handle.set_progress(PROGRESS_KEY, "Rebuilding the root file system");
            return None;
        };
        // A failed rebuild can leave the old root file system in place (`kept_root_epoch`). In that case too,
        // `report.is_root_created` is true.
        let unchanged_note = if instance.pending.kept_root_epoch.is_some() { ", which stays as it was" } else { "" };
        match (report.is_root_created, report.phase) {
            (true, _) if unchanged_note.is_empty() => Some(Ok(())),
            (true, _) | (false, Phase::Failed) => {
                let why = report.reason_text().unwrap_or_else(|| "the member gave no reason".into());
                Some(Err(Error::Refused(format!("Failed rebuilding the root file system{unchanged_note}: {why}"))))
            }
            (false, Phase::Stopped | Phase::Running | Phase::Frozen) => None,
        }
    });
    with_transfer_progress(tasks, handle, PROGRESS_KEY, id.into(), rebuild_end).await
}

/// Waits until the owner has handled the request with the number `request`, and the guest has reached `desired_phase`.
/// That request is the restore or, if the instance was running, the start that follows the restore.
///
/// # Errors
/// The instance has kept its old content, its guest could not be started, or its owner is offline.
pub async fn restored(tasks: &TaskContext, id: InstanceId, request: u64, desired_phase: Phase) -> Result<(), Error> {
    // The guest is restarted even if the restore fails.
    let request_result = settled(tasks, id, request, desired_phase).await;
    let view = tasks.view();
    let Some(instance) = view.instances.get(&id) else { return request_result };
    match &instance.pending.restore_failure {
        Some(why) => {
            Err(Error::Refused(format!("Failed restoring the root file system, which stays as it was: {why}")))
        }
        None if desired_phase == Phase::Running && instance.pending_restore().is_none() => {
            request_result.map_err(restored_not_started_error)
        }
        None => request_result,
    }
}

/// Adds to the error of a failed start that the snapshot was nevertheless restored.
pub fn restored_not_started_error(error: Error) -> Error {
    match error {
        Error::Refused(why) => {
            Error::Refused(format!("The snapshot was restored, but the instance did not start: {why}"))
        }
        other => other,
    }
}
