//! Executes the planner's steps. A failed step is reported, which settles the user's request.
//!
//! ```text
//!   Step::Host --host::perform--> done, or StepError --consequence--> report to the cluster, or retry later
//!   Step::Notify ---------------------------------------------------> report to the cluster
//! ```

mod host;

use std::sync::Arc;

use basalt_model::command::{InstanceCommand, SnapshotCommand};
use basalt_model::instance::{Instance, Intent, Phase, Report, StopMode};
use basalt_model::reason::Problem;
use basalt_model::volume::Job;
use basalt_model::{Command, InstanceId, SnapshotId, StateView, Timestamp};
use basalt_step::StepError;
use basalt_step::user_error::{recorded, recorded_reason};

use super::plan::{Actual, Desired, HostStep, Leftover, Message, Step, settled};
use super::{memory, observe};
use crate::tasks::propose;
use crate::volume::execute::snapshot_size;
use crate::volume::plan::VolumeStep;
use crate::{Agent, Context};

pub(super) use host::destroy;

/// Reason why a pass ended before all steps were done.
pub(crate) enum Stopped {
    /// A step failed, and the failure was reported.
    Reported,
    /// Nothing was settled: the pass must be repeated later.
    Later(StepError),
    /// The step failed, the failure was reported, and an immediate retry would fail again.
    Unchanged,
    /// A newer request has replaced this one.
    Overtaken,
}

/// State of an instance, as reported to the cluster.
struct Status {
    phase: Phase,
    made: bool,
    problems: Vec<Problem>,
}

/// Consequence of a failed step.
enum Consequence {
    /// The request stays open, and nothing is reported: the step is retried.
    TryAgain,
    SnapshotFailed(SnapshotId),
    Report(Phase, bool),
}

/// Executes `steps` in order; the first failure ends the pass. With `may_retry`, a temporary failure is retried later
/// instead of being reported.
pub(crate) async fn all(
    agent: &Arc<Agent>,
    wanted: &Desired,
    actual: &Actual,
    steps: &[Step],
    may_retry: bool,
) -> Result<(), Stopped> {
    let ctx = &agent.ctx;
    for step in steps {
        let view = ctx.cluster.view();
        let Some(instance) = view.instances.get(&wanted.id) else { return Ok(()) };
        if !instance.placement.is_supervised() {
            // The instance is being moved to another member: start nothing more here.
            return Ok(());
        }
        match step {
            Step::Notify(message) => notify(ctx, &view, wanted, message).await.map_err(Stopped::Later)?,
            Step::Host(step) => {
                ctx.metrics.steps.inc();
                if matches!(step, HostStep::Stop(_) | HostStep::Prepare | HostStep::Destroy(Leftover::Guest)) {
                    agent.count_last_traffic(&view, &instance.project).await;
                }
                let done = host::perform(agent, &view, instance, wanted, actual, *step).await;
                let Err(error) = done else { continue };
                return Err(match may_retry && error.is_transient() {
                    _ if error == StepError::Overtaken => Stopped::Overtaken,
                    true => Stopped::Later(error),
                    false => settle_failure(ctx, wanted, instance, *step, error).await,
                });
            }
        }
    }
    Ok(())
}

/// Reports to the cluster that a step failed, if that settles anything.
async fn settle_failure(
    ctx: &Context,
    wanted: &Desired,
    instance: &Instance,
    step: HostStep,
    error: StepError,
) -> Stopped {
    let error = match ctx.cluster.view().root_pool(&instance.project, &instance.spec) {
        Some(pool) => error.with_fault(&pool, ctx.pools.fault(&pool)),
        None => error,
    };
    // No user waits for a start after the host boots, and what the guest is missing may appear later: see `plan::keep`.
    let retries_autostart = step == HostStep::Start
        && settled(wanted)
        && error.is_host_condition()
        && host::waits_since_boot(ctx, instance).await;
    let undone_request = undone_request(wanted, instance, step);
    let consequence = match consequence(wanted, step, &error) {
        _ if retries_autostart => Consequence::Report(Phase::Stopped, true),
        Consequence::Report(..) if undone_request.is_some() => Consequence::Report(Phase::Stopped, true),
        // A failed step does not say whether the guest runs: look it up.
        Consequence::Report(Phase::Failed, made) => Consequence::Report(host::phase(ctx, instance).await, made),
        other => other,
    };
    if matches!(consequence, Consequence::Report(phase, _) if is_already_reported(ctx, wanted, phase, &error)) {
        return if retries_autostart { Stopped::Later(error) } else { Stopped::Unchanged };
    }
    // Do not retry a failed live update: clients wait for this pass, and a retry may take as long as the first attempt.
    let keeps_running = step == HostStep::Prepare
        && settled(wanted)
        && matches!(consequence, Consequence::Report(Phase::Running | Phase::Frozen, _));
    tracing::warn!(instance = %instance.name, id = %wanted.id, ?step, %error, "failed");
    ctx.metrics.failures.inc();
    let command = match consequence {
        Consequence::TryAgain => return Stopped::Later(error),
        Consequence::SnapshotFailed(id) => Command::Snapshot(snapshot_failed(ctx, wanted, id, &error.to_string())),
        Consequence::Report(phase, made) => {
            let status = Status { phase, made, problems: error.problems() };
            let mut report = report(ctx, wanted, undone_request.unwrap_or(wanted.run.request), status);
            if retries_autostart {
                // The guest has not run since the last report, so do not advance the time. Otherwise
                // `snapshots.schedule` would request a snapshot for each attempt.
                report.at = earliest_report_time(wanted);
            }
            Command::Instance(
                if step == HostStep::Volume(VolumeStep::Create) && has_former_root(ctx, wanted.id).await {
                    InstanceCommand::AbortRebuild { id: wanted.id, report }
                } else {
                    InstanceCommand::Report { id: wanted.id, report }
                },
            )
        }
    };
    match propose(ctx, command).await {
        Ok(()) if retries_autostart => Stopped::Later(error),
        Ok(()) if keeps_running => Stopped::Unchanged,
        Ok(()) => Stopped::Reported,
        Err(error) => Stopped::Later(error),
    }
}

/// Returns the request number of a failed refresh or restore. Such a failure leaves the instance unchanged, and later
/// requests proceed: a guest that was running starts again.
fn undone_request(wanted: &Desired, instance: &Instance, step: HostStep) -> Option<u64> {
    let HostStep::Volume(VolumeStep::RunJob(number)) = step else { return None };
    // A restore that was requested below feature level 9 has replaced the configuration for good.
    (!restores(wanted) || instance.pending.former_spec.is_some()).then_some(number)
}

fn restores(wanted: &Desired) -> bool {
    wanted.job.as_ref().and_then(Job::restores).is_some()
}

/// Whether the volume that a rebuild was to replace still exists.
async fn has_former_root(ctx: &Context, id: InstanceId) -> bool {
    let view = ctx.cluster.view();
    let Some(instance) = view.instances.get(&id) else { return false };
    let Some(former) = &instance.pending.former_root else { return false };
    let found = observe::actual(ctx, id, Some(instance)).await.ok().and_then(|actual| actual.volume);
    found.is_some_and(|found| found.complete && found.epoch == former.epoch)
}

/// Answers a pending request although the host's state cannot be read.
pub(super) async fn give_up(ctx: &Context, wanted: &Desired, instance: &Instance, why: StepError) -> Stopped {
    let made = wanted.report.as_ref().is_some_and(|last_report| last_report.made);
    let status = Status { phase: host::phase(ctx, instance).await, made, problems: why.problems() };
    let report = report(ctx, wanted, wanted.run.request, status);
    match propose(ctx, Command::Instance(InstanceCommand::Report { id: wanted.id, report })).await {
        Ok(()) => Stopped::Reported,
        Err(error) => Stopped::Later(error),
    }
}

/// Reports a guest as stopped if it ran before the host's boot and its volume is unavailable. The recorded reason makes
/// the guest start once the volume is back: see `plan::keep`.
pub(super) async fn report_down_since_boot(
    ctx: &Context,
    wanted: &Desired,
    instance: &Instance,
    why: &StepError,
) -> Result<(), StepError> {
    let is_shown_up =
        wanted.report.as_ref().is_some_and(|last_report| matches!(last_report.phase, Phase::Running | Phase::Frozen));
    if !is_shown_up || !host::waits_since_boot(ctx, instance).await {
        return Ok(());
    }
    let status = Status { phase: Phase::Stopped, made: true, problems: why.problems() };
    let report = report(ctx, wanted, wanted.run.request, status);
    propose(ctx, Command::Instance(InstanceCommand::Report { id: wanted.id, report })).await
}

/// Whether the last report already has this failure, for a guest that only needs to be kept running or started after a
/// boot. The next edit of its configuration, or the next full pass, tries again.
fn is_already_reported(ctx: &Context, wanted: &Desired, phase: Phase, error: &StepError) -> bool {
    let retries_autostart = matches!(phase, Phase::Running | Phase::Frozen | Phase::Stopped);
    let reason = recorded_reason(&ctx.cluster.view(), wanted.id, ctx.me, &error.problems());
    let same = |last_report: &Report| {
        last_report.request >= wanted.run.request
            && last_report.generation >= wanted.generation
            && last_report.phase == phase
            && last_report.reason.as_ref() == Some(&reason)
    };
    retries_autostart && !restores(wanted) && wanted.report.as_ref().is_some_and(same)
}

fn consequence(wanted: &Desired, step: HostStep, error: &StepError) -> Consequence {
    let made = wanted.report.as_ref().is_some_and(|r| r.made);
    match step {
        HostStep::Volume(VolumeStep::TakeSnapshot(id)) => Consequence::SnapshotFailed(id),
        HostStep::Volume(VolumeStep::RemoveSnapshot(_)) | HostStep::Destroy(Leftover::Strays) => Consequence::TryAgain,
        _ if wanted.run.intent == Intent::Deleted => Consequence::TryAgain,
        HostStep::Volume(VolumeStep::Create) => Consequence::Report(Phase::Failed, false),
        // The guest did not shut down: report that it still runs.
        HostStep::Stop(_) if matches!(error, StepError::StillRuns(_)) => Consequence::Report(Phase::Running, true),
        // No user waits for this start, as with `boot.autorestart`: start the guest as soon as possible.
        HostStep::Start if error.is_transient() && settled(wanted) => Consequence::TryAgain,
        // The job may have completed in an earlier pass whose report failed.
        HostStep::Volume(VolumeStep::RunJob(_)) if matches!(error, StepError::NoQuorum(_)) => Consequence::TryAgain,
        HostStep::Pause => Consequence::Report(Phase::Running, true),
        HostStep::Resume => Consequence::Report(Phase::Frozen, true),
        HostStep::Prepare | HostStep::Start | HostStep::Stop(_) | HostStep::Volume(VolumeStep::RunJob(_)) => {
            Consequence::Report(Phase::Failed, true)
        }
        HostStep::Destroy(Leftover::Guest | Leftover::Volume) => Consequence::Report(Phase::Failed, made),
    }
}

/// Converts a message to a command, and proposes it.
async fn notify(ctx: &Context, view: &StateView, wanted: &Desired, message: &Message) -> Result<(), StepError> {
    let id = wanted.id;
    let epoch = wanted.epoch;
    let command = match message {
        Message::SnapshotTaken(snapshot) => {
            let size = snapshot_size(ctx, view, id.into(), *snapshot).await;
            Command::Snapshot(SnapshotCommand::Taken { instance: id, id: *snapshot, epoch, size })
        }
        Message::SnapshotFailed(snapshot, why) => Command::Snapshot(snapshot_failed(ctx, wanted, *snapshot, why)),
        Message::SnapshotRemoved(snapshot) => {
            Command::Snapshot(SnapshotCommand::Forget { instance: id, id: *snapshot, epoch })
        }
        Message::JobEnded(request) => {
            memory::record(ctx, view, wanted, false).await;
            // A job always leaves the guest stopped.
            let status = Status { phase: Phase::Stopped, made: true, problems: Vec::new() };
            Command::Instance(InstanceCommand::Report { id, report: report(ctx, wanted, *request, status) })
        }
        Message::DeleteEphemeral => {
            if let Some(moving) = view.instances.get(&id).and_then(|instance| instance.placement.moving()) {
                let target_epoch = moving.target_epoch;
                let reason = "it is ephemeral and has stopped".into();
                propose(ctx, Command::Instance(InstanceCommand::AbortMove { id, target_epoch, reason })).await?;
            }
            let intent = Intent::Deleted;
            let stop = StopMode::default();
            let at = ctx.clock.now();
            Command::Instance(InstanceCommand::SetRun { id, intent, restart: false, stop, at })
        }
        Message::Forget => Command::Instance(InstanceCommand::Forget { id, epoch }),
        Message::Report { phase, made, reason } => {
            if let Some(why) = reason {
                tracing::info!(instance = %wanted.id, why = why.text, ?phase, "reporting a problem");
            }
            memory::record(ctx, view, wanted, phase.runs()).await;
            let status = Status { phase: *phase, made: *made, problems: reason.iter().cloned().collect() };
            Command::Instance(InstanceCommand::Report { id, report: report(ctx, wanted, wanted.run.request, status) })
        }
    };
    propose(ctx, command).await
}

fn snapshot_failed(ctx: &Context, wanted: &Desired, id: SnapshotId, reason: &str) -> SnapshotCommand {
    let reason = recorded(&ctx.cluster.view(), wanted.id, ctx.me, reason);
    SnapshotCommand::Failed { instance: wanted.id, id, epoch: wanted.epoch, reason }
}

/// Builds the report of the instance's state after `request`.
fn report(ctx: &Context, wanted: &Desired, request: u64, status: Status) -> Report {
    let Status { phase, made, problems } = status;
    let at = ctx.clock.now().max(earliest_report_time(wanted));
    let has_reason = problems.iter().any(|problem| !problem.text.is_empty());
    let reason = has_reason.then(|| recorded_reason(&ctx.cluster.view(), wanted.id, ctx.me, &problems));
    let epoch = wanted.epoch;
    let generation = wanted.generation;
    Report { epoch, generation, phase, made, request, reason, at }
}

/// Returns the earliest time that a report can have: an older one would be ignored.
fn earliest_report_time(wanted: &Desired) -> Timestamp {
    wanted.report.as_ref().map_or(Timestamp::default(), |last| Timestamp(last.at.0 + 1))
}
