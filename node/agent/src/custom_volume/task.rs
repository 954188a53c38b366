//! The task that brings one storage volume to its desired state. Each pass observes the volume, plans steps and
//! executes them. The task repeats passes until there is nothing to do, and then waits to be woken.
//!
//! `may_retry` is true until passes have been failing for 10 seconds. Until then, a transient error leads to another
//! attempt. Afterwards, it is reported as a failure of the user's request.

use std::sync::Arc;

use basalt_model::command::VolumeCommand;
use basalt_model::volume::{CustomVolume, Report, Stage, Volume};
use basalt_model::{Cluster, Command, StateView, VolumeId};
use basalt_step::user_error::redact_with_hint;
use basalt_step::{Pass, StepError};
use tokio::sync::Notify;

use super::execute;
use super::steps::{self, HostStep, ObservedState, Step};
use crate::volume::execute::defer_removals;
use crate::volume::plan::{FoundVolume, SnapshotRequest, VolumeStep, snapshot_requests};
use crate::{Agent, Context, tasks};

/// Reconciles one volume until shutdown, or until the volume no longer exists on this host.
pub(super) async fn run(agent: Arc<Agent>, id: VolumeId, notify: Arc<Notify>) {
    tasks::run(
        agent,
        |agent| &agent.custom_volumes.tasks,
        id,
        notify,
        |agent, id, may_retry| async move { reconcile_once(&agent, id, may_retry).await },
    )
    .await;
}

async fn reconcile_once(agent: &Arc<Agent>, id: VolumeId, may_retry: bool) -> Pass {
    let ctx = &agent.ctx;
    let view = ctx.cluster.view();
    let Some(volume) = view.volumes.get(&id).filter(|volume| volume.owner == ctx.local_member) else {
        return clean_up_leftover(agent, id).await;
    };
    if !agent.volume_has_work(&view, volume) {
        return Pass::Done;
    }
    if let Some(pool) = view.pools.get(&volume.pool) {
        agent.background.wait_for_pool(ctx, pool).await;
    }
    let mut snapshots = snapshot_requests(&view, id);
    // Keep expired snapshots that are being sent to a standby copy.
    defer_removals(ctx, &view, id, &mut snapshots);
    let volume_on_disk = match find_in_pool(ctx, volume).await {
        Ok(volume_on_disk) => volume_on_disk,
        Err(error) => return handle_unavailable_pool(ctx, &view, volume, &snapshots, error, may_retry).await,
    };
    let actual = ObservedState {
        volume: volume_on_disk,
        is_size_applied: agent.custom_volumes.applied_sizes.is_applied(volume),
    };
    let steps = steps::plan(volume, &snapshots, actual);
    if steps.is_empty() {
        return Pass::Done;
    }
    let mut removal_error = None;
    for step in steps {
        let report = match step {
            Step::SendReport(report) => Some(report),
            Step::Host(step) => match run_step(agent, &view, volume, step, may_retry).await {
                Ok(report) => report,
                Err(StepError::Superseded) => return Pass::Again,
                // A snapshot that cannot be removed now must not block the remaining steps.
                Err(error) if matches!(step, HostStep::Volume(VolumeStep::RemoveSnapshot(_))) => {
                    removal_error = Some(error);
                    None
                }
                Err(error) => return Pass::RetryLater(error),
            },
        };
        if let Some(report) = report
            && let Err(error) = propose_report(ctx, volume, report).await
        {
            return Pass::RetryLater(error);
        }
    }
    removal_error.map_or(Pass::Again, Pass::RetryLater)
}

/// Removes a volume that was deleted while this member was away, or that a move has left here.
async fn clean_up_leftover(agent: &Agent, id: VolumeId) -> Pass {
    let pool = agent.custom_volumes.leftovers.lock().get(&id).cloned();
    let Some(pool) = pool else { return Pass::Gone };
    match execute::remove_leftover(agent, &pool, id).await {
        Ok(()) => {
            agent.custom_volumes.leftovers.lock().remove(&id);
            agent.custom_volumes.applied_sizes.forget(id);
            Pass::Gone
        }
        Err(error) => Pass::RetryLater(error),
    }
}

async fn find_in_pool(ctx: &Context, volume: &CustomVolume) -> Result<Option<FoundVolume>, StepError> {
    let stored_volume = ctx.pools.get(&volume.pool)?.volumes.find(volume.id).await?;
    Ok(stored_volume.map(|stored| FoundVolume { epoch: stored.epoch, is_complete: stored.is_complete }))
}

/// Schedules a retry for a volume whose pool is unavailable. Once `may_retry` is false, also reports the pending
/// requests as failed. A volume that is being deleted is reported as gone at once if its pool is not open.
async fn handle_unavailable_pool(
    ctx: &Context,
    view: &StateView,
    volume: &CustomVolume,
    snapshots: &[SnapshotRequest],
    pool_error: StepError,
    may_retry: bool,
) -> Pass {
    let is_closed = || ctx.pools.get(&volume.pool).is_err();
    if !may_retry || volume.stage == Stage::Deleting && is_closed() {
        let reason = text_for_users(ctx, view, &pool_error);
        for report in steps::failure_reports(volume, snapshots, &reason) {
            if let Err(report_error) = propose_report(ctx, volume, report).await {
                return Pass::RetryLater(report_error);
            }
        }
    }
    Pass::RetryLater(pool_error)
}

/// Executes a step. Returns the report to send, if any.
async fn run_step(
    agent: &Arc<Agent>,
    view: &StateView,
    volume: &CustomVolume,
    step: HostStep,
    may_retry: bool,
) -> Result<Option<Report>, StepError> {
    let ctx = &agent.ctx;
    let is_long = matches!(step, HostStep::Volume(VolumeStep::Create | VolumeStep::RunJob(_)));
    let semaphore = if is_long { &agent.creation_permits } else { &agent.step_permits };
    // Content from outside the cluster can take arbitrarily long to arrive, so its step must not hold a permit.
    let _permit = if Volume::custom(view, volume).awaits_content() { None } else { semaphore.acquire().await.ok() };
    tracing::debug!(volume = %volume.id, ?step, "working");
    ctx.metrics.steps.inc();
    let result = tokio::select! {
        result = execute::perform(agent, view, volume, step) => result,
        () = wait_for_stage_change(&*ctx.cluster, volume), if is_long => return Err(StepError::Superseded),
    };
    let error = match result {
        Err(error) if error != StepError::Superseded && !(may_retry && error.is_transient()) => error,
        result => return result,
    };
    // A fault of the pool's disks may have caused the error, so the message names any such fault.
    let error = error.with_pool_fault(&volume.pool, ctx.pools.fault(&volume.pool));
    let reason = text_for_users(ctx, view, &error);
    let Some(report) = execute::failure_report(step, &error, reason) else { return Err(error) };
    tracing::warn!(volume = %volume.name, id = %volume.id, ?step, %error, "failed");
    ctx.metrics.step_failures.inc();
    Ok(Some(report))
}

/// Returns the text of an error without the host's paths and command lines. If any were removed, the text refers to
/// this member's log.
fn text_for_users(ctx: &Context, view: &StateView, error: &StepError) -> String {
    let paths_known_to_user: &[String] = &[];
    redact_with_hint(view, ctx.local_member, &error.to_string(), paths_known_to_user)
}

/// Waits until the volume's stage changes, for example because a user deletes the volume.
async fn wait_for_stage_change(cluster: &dyn Cluster, volume: &CustomVolume) {
    let mut view = cluster.view();
    while view.volumes.get(&volume.id).is_some_and(|current_volume| current_volume.stage == volume.stage) {
        view = cluster.changed_since(view.version).await;
    }
}

async fn propose_report(ctx: &Context, volume: &CustomVolume, report: Report) -> Result<(), StepError> {
    tasks::propose_ignoring_stale(
        ctx,
        Command::Volume(VolumeCommand::Report { id: volume.id, epoch: volume.epoch, report }),
    )
    .await
}
