//! Task of one storage volume: observe, plan, execute. Repeats until there is nothing to do, then waits to be woken.

use std::sync::Arc;

use basalt_model::command::VolumeCommand;
use basalt_model::volume::{CustomVolume, Report, Stage, Volume};
use basalt_model::{Cluster, Command, StateView, VolumeId};
use basalt_step::user_error::hinted;
use basalt_step::{Pass, StepError};
use tokio::sync::Notify;

use super::execute;
use super::steps::{self, Actual, HostStep, Step};
use crate::volume::execute::defer_removals;
use crate::volume::plan::{FoundVolume, SnapshotRequest, VolumeStep, requests};
use crate::{Agent, Context, tasks};

/// Reconciles one volume until shutdown, or until the volume no longer exists on this host.
pub(super) async fn run(agent: Arc<Agent>, id: VolumeId, notify: Arc<Notify>) {
    tasks::run(
        agent,
        |agent| &agent.volumes.tasks,
        id,
        notify,
        |agent, id, may_retry| async move { pass(&agent, id, may_retry).await },
    )
    .await;
}

async fn pass(agent: &Arc<Agent>, id: VolumeId, may_retry: bool) -> Pass {
    let ctx = &agent.ctx;
    let view = ctx.cluster.view();
    let Some(volume) = view.volumes.get(&id).filter(|volume| volume.owner == ctx.me) else {
        return leftover(agent, id).await;
    };
    if !agent.has_work(&view, volume) {
        return Pass::Done;
    }
    if let Some(pool) = view.pools.get(&volume.pool) {
        agent.background.wait_for_pool(ctx, pool).await;
    }
    let mut snapshots = requests(&view, id);
    defer_removals(ctx, &view, id, &mut snapshots);
    let found = match find(ctx, volume).await {
        Ok(found) => found,
        Err(why) => return without_pool(ctx, &view, volume, &snapshots, why, may_retry).await,
    };
    let actual = Actual { volume: found, has_size: agent.volumes.sizes.has(volume) };
    let steps = steps::plan(volume, &snapshots, actual);
    if steps.is_empty() {
        return Pass::Done;
    }
    let mut removal_error = None;
    for step in steps {
        let report = match step {
            Step::Notify(report) => Some(report),
            Step::Host(step) => match run_steps(agent, &view, volume, step, may_retry).await {
                Ok(report) => report,
                Err(StepError::Overtaken) => return Pass::Again,
                // A snapshot that cannot be removed now must not block the remaining steps.
                Err(why) if matches!(step, HostStep::Volume(VolumeStep::RemoveSnapshot(_))) => {
                    removal_error = Some(why);
                    None
                }
                Err(why) => return Pass::Later(why),
            },
        };
        if let Some(report) = report
            && let Err(why) = notify(ctx, volume, report).await
        {
            return Pass::Later(why);
        }
    }
    removal_error.map_or(Pass::Again, Pass::Later)
}

/// Removes a volume that was deleted while this member was away, or that a move has left here.
async fn leftover(agent: &Agent, id: VolumeId) -> Pass {
    let pool = agent.volumes.leftovers.lock().get(&id).cloned();
    let Some(pool) = pool else { return Pass::Gone };
    match execute::remove_leftover(agent, &pool, id).await {
        Ok(()) => {
            agent.volumes.leftovers.lock().remove(&id);
            agent.volumes.sizes.forget(id);
            Pass::Gone
        }
        Err(why) => Pass::Later(why),
    }
}

async fn find(ctx: &Context, volume: &CustomVolume) -> Result<Option<FoundVolume>, StepError> {
    let found = ctx.pools.get(&volume.pool)?.volumes.find(volume.id).await?;
    Ok(found.map(|found| FoundVolume { epoch: found.epoch, complete: found.complete }))
}

/// Waits for an unavailable pool. After a while, those waiting for the volume are notified. A volume that is being
/// deleted waits only for an open pool.
async fn without_pool(
    ctx: &Context,
    view: &StateView,
    volume: &CustomVolume,
    snapshots: &[SnapshotRequest],
    why: StepError,
    may_retry: bool,
) -> Pass {
    let is_closed = || ctx.pools.get(&volume.pool).is_err();
    if !may_retry || volume.stage == Stage::Deleting && is_closed() {
        let reason = hinted(view, ctx.me, &why.to_string(), &[]);
        for report in steps::give_up(volume, snapshots, &reason) {
            if let Err(why) = notify(ctx, volume, report).await {
                return Pass::Later(why);
            }
        }
    }
    Pass::Later(why)
}

/// Executes a step. Returns the report to send, if any.
async fn run_steps(
    agent: &Arc<Agent>,
    view: &StateView,
    volume: &CustomVolume,
    step: HostStep,
    may_retry: bool,
) -> Result<Option<Report>, StepError> {
    let ctx = &agent.ctx;
    let is_long = matches!(step, HostStep::Volume(VolumeStep::Create | VolumeStep::RunJob(_)));
    let semaphore = if is_long { &agent.creation_permits } else { &agent.step_permits };
    // An external upload can take arbitrarily long, so it must not hold a permit.
    let _permit = if Volume::custom(view, volume).awaits_content() { None } else { semaphore.acquire().await.ok() };
    tracing::debug!(volume = %volume.id, ?step, "working");
    ctx.metrics.steps.inc();
    let done = tokio::select! {
        done = execute::perform(agent, view, volume, step) => done,
        () = wait_for_stage_change(&*ctx.cluster, volume), if is_long => return Err(StepError::Overtaken),
    };
    let error = match done {
        Err(error) if error != StepError::Overtaken && !(may_retry && error.is_transient()) => error,
        done => return done,
    };
    let error = error.with_fault(&volume.pool, ctx.pools.fault(&volume.pool));
    let reason = hinted(view, ctx.me, &error.to_string(), &[]);
    let Some(report) = execute::failure(step, &error, reason) else { return Err(error) };
    tracing::warn!(volume = %volume.name, id = %volume.id, ?step, %error, "failed");
    ctx.metrics.failures.inc();
    Ok(Some(report))
}

/// Waits until the volume's stage changes, for example because its user deletes it.
async fn wait_for_stage_change(cluster: &dyn Cluster, volume: &CustomVolume) {
    let mut view = cluster.view();
    while view.volumes.get(&volume.id).is_some_and(|now| now.stage == volume.stage) {
        view = cluster.changed_since(view.version).await;
    }
}

async fn notify(ctx: &Context, volume: &CustomVolume, report: Report) -> Result<(), StepError> {
    tasks::propose(ctx, Command::Volume(VolumeCommand::Report { id: volume.id, epoch: volume.epoch, report })).await
}
