//! Executes the steps that the planner has chosen to bring an instance to its desired state. A failed step is reported,
//! which settles (completes) the user's request.
//!
//! ```text
//!   Step::Host --host::perform--> done, or StepError --failure_action--> report to the cluster, or retry later
//!   Step::Notify ------------------------------------------------------> report to the cluster
//! ```

mod host;

use std::sync::Arc;

use basalt_model::command::{InstanceCommand, SnapshotCommand};
use basalt_model::instance::{Instance, Intent, Phase, Report, StopMode};
use basalt_model::reason::Problem;
use basalt_model::volume::Job;
use basalt_model::{Command, InstanceId, SnapshotId, StateView, Timestamp};
use basalt_step::StepError;
use basalt_step::user_error::{recorded_reason, redact_for_record};

use super::plan::{Actual, Desired, HostStep, Leftover, Message, Step, is_request_settled};
use super::{memory, observe};
use crate::tasks::propose_ignoring_stale;
use crate::volume::execute::snapshot_size;
use crate::volume::plan::VolumeStep;
use crate::{Agent, Context};

pub(super) use host::destroy;

/// Reason why a pass ended before all steps were done.
pub(crate) enum PassAborted {
    /// A step failed, and the failure was reported.
    FailureReported,
    /// The request is still pending: the pass must be repeated later.
    RetryLater(StepError),
    /// The step failed, the failure was reported, and an immediate retry would fail again.
    RetryIsFutile,
    /// A newer request has replaced this one.
    Superseded,
}

/// State of an instance, as reported to the cluster.
struct Status {
    phase: Phase,
    /// Whether the instance's root volume has been created.
    is_created: bool,
    problems: Vec<Problem>,
}

/// Consequence of a failed step.
enum FailureAction {
    /// The request stays open, and nothing is reported: the step is retried.
    TryAgain,
    SnapshotFailed(SnapshotId),
    /// Report this phase, and whether the instance's root volume has been created.
    Report {
        phase: Phase,
        is_created: bool,
    },
}

/// Executes `steps` in order; the first failure ends the pass. With `may_retry`, a temporary failure is retried later
/// instead of being reported.
pub(crate) async fn run_steps(
    agent: &Arc<Agent>,
    desired: &Desired,
    actual: &Actual,
    steps: &[Step],
    may_retry: bool,
) -> Result<(), PassAborted> {
    let ctx = &agent.ctx;
    for step in steps {
        let view = ctx.cluster.view();
        let Some(instance) = view.instances.get(&desired.id) else { return Ok(()) };
        // The owner supervises a guest unless it is being moved, except in the precopy of a live migration.
        if !instance.placement.is_supervised() {
            // The instance is being moved to another member: start nothing more here.
            return Ok(());
        }
        match step {
            Step::Notify(message) => {
                propose_message(ctx, &view, desired, message).await.map_err(PassAborted::RetryLater)?
            }
            Step::Host(step) => {
                ctx.metrics.steps.inc();
                if matches!(step, HostStep::Stop(_) | HostStep::UpdateRunning | HostStep::Destroy(Leftover::Guest)) {
                    // These steps can remove interfaces, so read their traffic counters first.
                    agent.count_traffic_before_removal(&view, &instance.project).await;
                }
                let result = host::perform(agent, &view, instance, desired, actual, *step).await;
                let Err(error) = result else { continue };
                return Err(match may_retry && error.is_transient() {
                    _ if error == StepError::Superseded => PassAborted::Superseded,
                    true => PassAborted::RetryLater(error),
                    false => report_failure(ctx, desired, instance, *step, error).await,
                });
            }
        }
    }
    Ok(())
}

/// Reports to the cluster that a step failed, unless the step is to be retried or the failure is already reported.
async fn report_failure(
    ctx: &Context,
    desired: &Desired,
    instance: &Instance,
    step: HostStep,
    error: StepError,
) -> PassAborted {
    let error = match ctx.cluster.view().root_pool(&instance.project, &instance.spec) {
        Some(pool) => error.with_pool_fault(&pool, ctx.pools.fault(&pool)),
        None => error,
    };
    // No user waits for an automatic start after the host boots, and a resource that the guest lacks may appear later,
    // for example when a disk is mounted. So the planner retries such a start (in `plan::keep`).
    let retries_autostart = step == HostStep::Start
        && is_request_settled(desired)
        && error.is_host_condition()
        && host::is_down_since_host_boot(ctx, instance).await;
    let rolled_back_number = rolled_back_request(desired, instance, step);
    let consequence = match failure_action(desired, step, &error) {
        _ if retries_autostart => FailureAction::Report { phase: Phase::Stopped, is_created: true },
        FailureAction::Report { .. } if rolled_back_number.is_some() => {
            FailureAction::Report { phase: Phase::Stopped, is_created: true }
        }
        // The failure of a step does not show whether the guest is running, so ask the engine for its phase.
        FailureAction::Report { phase: Phase::Failed, is_created } => {
            FailureAction::Report { phase: host::inspect_phase(ctx, instance).await, is_created }
        }
        other => other,
    };
    if matches!(consequence, FailureAction::Report { phase, .. } if is_already_reported(ctx, desired, phase, &error)) {
        return if retries_autostart { PassAborted::RetryLater(error) } else { PassAborted::RetryIsFutile };
    }
    // Do not retry a failed update of a running guest's configuration. Clients wait for this pass to end, and a retry
    // may take as long as the first attempt.
    let is_failed_live_update = step == HostStep::UpdateRunning
        && is_request_settled(desired)
        && matches!(consequence, FailureAction::Report { phase: Phase::Running | Phase::Frozen, .. });
    tracing::warn!(instance = %instance.name, id = %desired.id, ?step, %error, "failed");
    ctx.metrics.step_failures.inc();
    let command = match consequence {
        FailureAction::TryAgain => return PassAborted::RetryLater(error),
        FailureAction::SnapshotFailed(id) => {
            Command::Snapshot(snapshot_failed_command(ctx, desired, id, &error.to_string()))
        }
        FailureAction::Report { phase, is_created } => {
            let status = Status { phase, is_created, problems: error.problems() };
            let mut report =
                build_report(ctx, desired, rolled_back_number.unwrap_or(desired.run_request.request_number), status);
            if retries_autostart {
                // The guest has not run since the last report, so advance the report's time as little as possible. A
                // current time would make `snapshots.schedule` request a snapshot for each attempt.
                report.at = earliest_report_time(desired);
            }
            Command::Instance(
                if step == HostStep::Volume(VolumeStep::Create) && has_former_root(ctx, desired.id).await {
                    InstanceCommand::AbortRebuild { id: desired.id, report }
                } else {
                    InstanceCommand::Report { id: desired.id, report }
                },
            )
        }
    };
    match propose_ignoring_stale(ctx, command).await {
        Ok(()) if retries_autostart => PassAborted::RetryLater(error),
        Ok(()) if is_failed_live_update => PassAborted::RetryIsFutile,
        Ok(()) => PassAborted::FailureReported,
        Err(error) => PassAborted::RetryLater(error),
    }
}

/// Returns the request number of the failed `step`, if it is a refresh or restore that leaves the instance unchanged.
/// Only that request is then reported as failed, and later requests proceed: a guest that was running starts again.
fn rolled_back_request(desired: &Desired, instance: &Instance, step: HostStep) -> Option<u64> {
    let HostStep::Volume(VolumeStep::RunJob(number)) = step else { return None };
    // A restore that was requested below feature level 9 has replaced the configuration permanently, so it cannot be
    // rolled back. From that level on, a restore keeps the previous configuration in `spec_before_restore`.
    (!is_restore_job(desired) || instance.pending.spec_before_restore.is_some()).then_some(number)
}

fn is_restore_job(desired: &Desired) -> bool {
    desired.job.as_ref().and_then(Job::restored_snapshot).is_some()
}

/// Whether the volume that a rebuild was to replace still exists.
async fn has_former_root(ctx: &Context, id: InstanceId) -> bool {
    let view = ctx.cluster.view();
    let Some(instance) = view.instances.get(&id) else { return false };
    let Some(former_root) = &instance.pending.former_root else { return false };
    let volume_on_disk =
        observe::read_actual_state(ctx, id, Some(instance)).await.ok().and_then(|actual| actual.volume);
    volume_on_disk.is_some_and(|volume_on_disk| volume_on_disk.is_complete && volume_on_disk.epoch == former_root.epoch)
}

/// Reports the pending request as failed with the error `cause`, when the host's state cannot be read.
pub(super) async fn fail_pending_request(
    ctx: &Context,
    desired: &Desired,
    instance: &Instance,
    cause: StepError,
) -> PassAborted {
    let is_created = desired.last_report.as_ref().is_some_and(|last_report| last_report.is_root_created);
    let status = Status { phase: host::inspect_phase(ctx, instance).await, is_created, problems: cause.problems() };
    let report = build_report(ctx, desired, desired.run_request.request_number, status);
    match propose_ignoring_stale(ctx, Command::Instance(InstanceCommand::Report { id: desired.id, report })).await {
        Ok(()) => PassAborted::FailureReported,
        Err(error) => PassAborted::RetryLater(error),
    }
}

/// Reports a guest whose volume is unavailable as stopped, if it last ran before the host's boot. Because the report
/// contains a reason, the planner (`plan::keep`) starts the guest once the volume is available again.
pub(super) async fn report_down_since_boot(
    ctx: &Context,
    desired: &Desired,
    instance: &Instance,
    cause: &StepError,
) -> Result<(), StepError> {
    let is_reported_running = desired
        .last_report
        .as_ref()
        .is_some_and(|last_report| matches!(last_report.phase, Phase::Running | Phase::Frozen));
    if !is_reported_running || !host::is_down_since_host_boot(ctx, instance).await {
        return Ok(());
    }
    let status = Status { phase: Phase::Stopped, is_created: true, problems: cause.problems() };
    let report = build_report(ctx, desired, desired.run_request.request_number, status);
    propose_ignoring_stale(ctx, Command::Instance(InstanceCommand::Report { id: desired.id, report })).await
}

/// Whether the last report already has this failure, for a guest that only needs to be kept running or started after a
/// boot. The step is tried again when the instance's configuration is edited, or in the agent's next periodic pass over
/// all instances.
fn is_already_reported(ctx: &Context, desired: &Desired, phase: Phase, error: &StepError) -> bool {
    let is_retryable_phase = matches!(phase, Phase::Running | Phase::Frozen | Phase::Stopped);
    let reason = recorded_reason(&ctx.cluster.view(), desired.id, ctx.local_member, &error.problems());
    let has_same_failure = |last_report: &Report| {
        last_report.request_number >= desired.run_request.request_number
            && last_report.generation >= desired.generation
            && last_report.phase == phase
            && last_report.reason.as_ref() == Some(&reason)
    };
    is_retryable_phase && !is_restore_job(desired) && desired.last_report.as_ref().is_some_and(has_same_failure)
}

fn failure_action(desired: &Desired, step: HostStep, error: &StepError) -> FailureAction {
    let is_created = desired.last_report.as_ref().is_some_and(|r| r.is_root_created);
    match step {
        HostStep::Volume(VolumeStep::TakeSnapshot(id)) => FailureAction::SnapshotFailed(id),
        HostStep::Volume(VolumeStep::RemoveSnapshot(_)) | HostStep::Destroy(Leftover::StrayVolumes) => {
            FailureAction::TryAgain
        }
        _ if desired.run_request.intent == Intent::Deleted => FailureAction::TryAgain,
        HostStep::Volume(VolumeStep::Create) => FailureAction::Report { phase: Phase::Failed, is_created: false },
        // The guest did not shut down: report that it still runs.
        HostStep::Stop(_) if matches!(error, StepError::StillRunning(_)) => {
            FailureAction::Report { phase: Phase::Running, is_created: true }
        }
        // This is an automatic start, such as one by `boot.autorestart`. No user waits for its result, so keep trying.
        HostStep::Start if error.is_transient() && is_request_settled(desired) => FailureAction::TryAgain,
        // Do not report a failure without a quorum: the job may have completed in an earlier pass whose report failed.
        HostStep::Volume(VolumeStep::RunJob(_)) if matches!(error, StepError::NoQuorum(_)) => FailureAction::TryAgain,
        HostStep::Pause => FailureAction::Report { phase: Phase::Running, is_created: true },
        HostStep::Resume => FailureAction::Report { phase: Phase::Frozen, is_created: true },
        HostStep::UpdateRunning | HostStep::Start | HostStep::Stop(_) | HostStep::Volume(VolumeStep::RunJob(_)) => {
            FailureAction::Report { phase: Phase::Failed, is_created: true }
        }
        HostStep::Destroy(Leftover::Guest | Leftover::Volume) => {
            FailureAction::Report { phase: Phase::Failed, is_created }
        }
    }
}

/// Converts a message to a command, and proposes it.
async fn propose_message(
    ctx: &Context,
    view: &StateView,
    desired: &Desired,
    message: &Message,
) -> Result<(), StepError> {
    let id = desired.id;
    let epoch = desired.epoch;
    let command = match message {
        Message::SnapshotTaken(snapshot) => {
            let size = snapshot_size(ctx, view, id.into(), *snapshot).await;
            Command::Snapshot(SnapshotCommand::Taken { instance: id, id: *snapshot, epoch, size })
        }
        Message::SnapshotFailed(snapshot, reason) => {
            Command::Snapshot(snapshot_failed_command(ctx, desired, *snapshot, reason))
        }
        Message::SnapshotRemoved(snapshot) => {
            Command::Snapshot(SnapshotCommand::Forget { instance: id, id: *snapshot, epoch })
        }
        Message::JobEnded(request) => {
            // A job always leaves the guest stopped.
            let is_running = false;
            // Record in the cluster state whether the instance has saved memory.
            memory::record_saved_memory_presence(ctx, view, desired, is_running).await;
            let status = Status { phase: Phase::Stopped, is_created: true, problems: Vec::new() };
            Command::Instance(InstanceCommand::Report { id, report: build_report(ctx, desired, *request, status) })
        }
        Message::DeleteEphemeral => {
            if let Some(current_move) = view.instances.get(&id).and_then(|instance| instance.placement.current_move()) {
                let target_epoch = current_move.target_epoch;
                let reason = "it is ephemeral and has stopped".into();
                propose_ignoring_stale(ctx, Command::Instance(InstanceCommand::AbortMove { id, target_epoch, reason }))
                    .await?;
            }
            let intent = Intent::Deleted;
            let stop_mode = StopMode::default();
            let requested_at = ctx.clock.now();
            Command::Instance(InstanceCommand::SetRun { id, intent, restart: false, stop_mode, at: requested_at })
        }
        // The instance has been destroyed on this host, so the cluster can remove its record.
        Message::Forget => Command::Instance(InstanceCommand::Forget { id, epoch }),
        Message::Report { phase, is_root_created: is_created, reason } => {
            if let Some(problem) = reason {
                tracing::info!(instance = %desired.id, why = problem.text, ?phase, "reporting a problem");
            }
            memory::record_saved_memory_presence(ctx, view, desired, phase.is_running_or_frozen()).await;
            let status = Status { phase: *phase, is_created: *is_created, problems: reason.iter().cloned().collect() };
            Command::Instance(InstanceCommand::Report {
                id,
                report: build_report(ctx, desired, desired.run_request.request_number, status),
            })
        }
    };
    propose_ignoring_stale(ctx, command).await
}

fn snapshot_failed_command(ctx: &Context, desired: &Desired, id: SnapshotId, reason: &str) -> SnapshotCommand {
    let reason = redact_for_record(&ctx.cluster.view(), desired.id, ctx.local_member, reason);
    SnapshotCommand::Failed { instance: desired.id, id, epoch: desired.epoch, reason }
}

/// Builds the report of the instance's state after the request with the number `request`.
fn build_report(ctx: &Context, desired: &Desired, request: u64, status: Status) -> Report {
    let Status { phase, is_created, problems } = status;
    let reported_at = ctx.clock.now().max(earliest_report_time(desired));
    let has_reason = problems.iter().any(|problem| !problem.text.is_empty());
    let reason = has_reason.then(|| recorded_reason(&ctx.cluster.view(), desired.id, ctx.local_member, &problems));
    let epoch = desired.epoch;
    let generation = desired.generation;
    Report { epoch, generation, phase, is_root_created: is_created, request_number: request, reason, at: reported_at }
}

/// Returns the earliest time that a new report can have. The cluster would ignore a report with an older time.
fn earliest_report_time(desired: &Desired) -> Timestamp {
    desired.last_report.as_ref().map_or(Timestamp::default(), |last_report| Timestamp(last_report.at.0 + 1))
}
