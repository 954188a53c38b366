//! Executes the steps of a plan on the simulated host, and reports their results.

use basalt_agent::instance::plan::{Desired, HostStep, Leftover, Message};
use basalt_agent::volume::plan::VolumeStep;
use basalt_driver::State;
use basalt_model::command::{InstanceCommand, SnapshotCommand};
use basalt_model::instance::{Intent, Origin, Phase, Report, StopMode};
use basalt_model::volume::Job;
use basalt_model::{Command, InstanceId, NodeId, Timestamp};

use super::propose;
use crate::log::Proposer;
use crate::world::World;
use crate::{oracle, transfer};

/// The state of an instance after a step, as the agent reports it.
pub(super) struct Observed {
    phase: Phase,
    made: bool,
    reason: String,
}

/// After a failed step: reports it, if the cluster needs to know.
pub(super) fn fail(world: &mut World, at: NodeId, target: &Desired, step: HostStep, failure: Observed) {
    let id = target.id;
    world.count("failed steps");
    world.note(|| format!("{at}: {step:?} of {id} failed: {}", failure.reason));
    let end = |world: &mut World| world.node(at).tasks.get_mut(&id).expect("it was there").failed = true;
    match step {
        HostStep::Volume(VolumeStep::TakeSnapshot(snapshot)) => {
            end(world);
            notify(world, at, target, Message::SnapshotFailed(snapshot, failure.reason));
        }
        HostStep::Volume(VolumeStep::RemoveSnapshot(_)) => {
            world.node(at).tasks.remove(&id);
        }
        _ if target.run_request.intent == Intent::Deleted => {
            world.node(at).tasks.remove(&id);
        }
        // The instance is unchanged, and later requests proceed.
        HostStep::Volume(VolumeStep::RunJob(request)) => {
            end(world);
            report(world, at, target, request, Observed { phase: Phase::Stopped, ..failure });
        }
        _ => {
            end(world);
            report(world, at, target, target.run_request.request_number, failure);
        }
    }
}

/// Proposes a message of the plan to the cluster.
pub(super) fn notify(world: &mut World, at: NodeId, target: &Desired, message: Message) {
    let id = target.id;
    let epoch = target.epoch;
    let command = match message {
        Message::Report { phase, is_root_created: made, reason } => {
            let reason = reason.map(|problem| problem.text).unwrap_or_default();
            return report(world, at, target, target.run_request.request_number, Observed { phase, made, reason });
        }
        Message::JobEnded(request) => {
            let stopped = Observed { phase: Phase::Stopped, made: true, reason: String::new() };
            return report(world, at, target, request, stopped);
        }
        Message::Forget => Command::Instance(InstanceCommand::Forget { id, epoch }),
        Message::DeleteEphemeral => {
            world.client.may_vanish(id);
            let instance = world.nodes[&at].replica.state.instances.get(&id);
            if let Some(target_epoch) = instance.and_then(|i| Some(i.placement.current_move()?.target_epoch)) {
                let reason = "it is ephemeral and has stopped".into();
                let abort = Command::Instance(InstanceCommand::AbortMove { id, target_epoch, reason });
                world.propose(Proposer::Background(at), at, abort);
            }
            let intent = Intent::Deleted;
            let stop = StopMode::default();
            let now = world.clock(at);
            Command::Instance(InstanceCommand::SetRun { id, intent, restart: false, stop_mode: stop, at: now })
        }
        Message::SnapshotTaken(snapshot) => {
            Command::Snapshot(SnapshotCommand::Taken { instance: id, id: snapshot, epoch, size: 1 })
        }
        Message::SnapshotFailed(snapshot, reason) => {
            Command::Snapshot(SnapshotCommand::Failed { instance: id, id: snapshot, epoch, reason })
        }
        Message::SnapshotRemoved(snapshot) => {
            Command::Snapshot(SnapshotCommand::Forget { instance: id, id: snapshot, epoch })
        }
    };
    propose(world, at, id, command);
}

/// Executes a step on the host: `Ok(true)` if it is done, `Ok(false)` if there is more to do.
pub(super) fn execute(
    world: &mut World,
    at: NodeId,
    target: &Desired,
    step: HostStep,
) -> Result<Result<bool, Observed>, String> {
    let id = target.id;
    world.note(|| format!("{at} does {step:?} for {id}"));
    if let Some(failure) = world.fault(3).then(|| injected(target, step)).flatten() {
        return Ok(Err(failure));
    }
    let failed = |made, phase| move |reason: String| Observed { phase, made, reason };
    Ok(match step {
        HostStep::Volume(VolumeStep::Create) if !image_is_there(world, at, id) => Err(no_image()),
        HostStep::Volume(VolumeStep::Create) => {
            oracle::may_make_volume(world, at, id)?;
            transfer::make_volume(world, at, target).map_err(failed(false, Phase::Failed))
        }
        HostStep::UpdateRunning => {
            world.node(at).host.prepare(target).map(|()| true).map_err(failed(true, Phase::Failed))
        }
        HostStep::Start => {
            oracle::may_start(world, at, target)?;
            world.count("starts");
            world.has_run.insert(id);
            let now = world.now;
            let host = &mut world.node(at).host;
            let started = host.prepare(target).and_then(|()| host.start(target, now));
            started.map(|()| true).map_err(failed(true, Phase::Failed))
        }
        HostStep::Stop(mode) => {
            oracle::may_stop(world, at, target)?;
            let stubborn = world.fault(15);
            let stopped = world.node(at).host.stop(id, mode, stubborn);
            stopped.map(|()| true).map_err(failed(true, Phase::Running))
        }
        HostStep::Pause => {
            let paused = world.node(at).host.set_state(id, State::Running, State::Frozen);
            paused.map(|()| true).map_err(failed(true, Phase::Running))
        }
        HostStep::Resume => {
            let resumed = world.node(at).host.set_state(id, State::Frozen, State::Running);
            resumed.map(|()| true).map_err(failed(true, Phase::Frozen))
        }
        HostStep::Volume(VolumeStep::RunJob(_)) => {
            let snapshot =
                target.job.as_ref().and_then(Job::restored_snapshot).ok_or("nobody has asked for a refresh")?;
            oracle::may_restore(world, at, id, snapshot)?;
            world.count("restores");
            world.node(at).host.restore(id, snapshot).map(|()| true).map_err(failed(true, Phase::Failed))
        }
        HostStep::Volume(VolumeStep::TakeSnapshot(snapshot)) => {
            world.count("snapshots");
            world.node(at).host.take_snapshot(id, snapshot)?;
            Ok(true)
        }
        HostStep::Volume(VolumeStep::RemoveSnapshot(snapshot)) => {
            if let Some(volume) = world.node(at).host.volumes.get_mut(&id) {
                volume.snapshots.remove(&snapshot);
            }
            Ok(true)
        }
        HostStep::Destroy(leftover) => {
            destroy(world, at, id, leftover)?;
            Ok(true)
        }
    })
}

/// The failure that a fault causes in a step; `None` if it does not affect that step.
fn injected(target: &Desired, step: HostStep) -> Option<Observed> {
    let failed = |made, reason: &str| Some(Observed { phase: Phase::Failed, made, reason: reason.into() });
    match step {
        HostStep::Volume(VolumeStep::Create) => Some(no_image()),
        HostStep::UpdateRunning | HostStep::Start => failed(true, "the host has failed"),
        HostStep::Volume(VolumeStep::RunJob(_)) => failed(true, "the snapshot cannot be read"),
        HostStep::Volume(VolumeStep::TakeSnapshot(_)) | HostStep::Volume(VolumeStep::RemoveSnapshot(_)) => {
            failed(true, "the pool is full")
        }
        HostStep::Destroy(_) => failed(target.last_report.as_ref().is_some_and(|r| r.is_root_created), "is busy"),
        HostStep::Stop(_) | HostStep::Pause | HostStep::Resume => None,
    }
}

fn no_image() -> Observed {
    Observed { phase: Phase::Failed, made: false, reason: "the image is not available".into() }
}

pub(super) fn destroy(world: &mut World, at: NodeId, id: InstanceId, leftover: Leftover) -> Result<(), String> {
    let host = &mut world.node(at).host;
    match leftover {
        Leftover::Guest => {
            host.guests.remove(&id);
            world.leftovers.remove(&(id, at));
        }
        Leftover::Volume => {
            host.volumes.remove(&id);
        }
        Leftover::StrayVolumes => return Err("there is only one pool".into()),
    }
    Ok(())
}

fn image_is_there(world: &World, at: NodeId, id: InstanceId) -> bool {
    let view = &world.nodes[&at].replica.state;
    view.instances.get(&id).is_none_or(|i| match &i.spec.origin {
        Origin::Empty => true,
        Origin::Image(fingerprint) => view.image_with_fingerprint(fingerprint).is_some(),
        Origin::Copy(_) | Origin::External => true,
    })
}

fn report(world: &mut World, at: NodeId, target: &Desired, request: u64, observed: Observed) {
    let after_last = target.last_report.as_ref().map_or(Timestamp::NEVER, |r| Timestamp(r.at.0 + 1));
    let report = Report {
        epoch: target.epoch,
        generation: target.generation,
        phase: observed.phase,
        is_root_created: observed.made,
        request_number: request,
        reason: Some(observed.reason).filter(|reason| !reason.is_empty()).map(Into::into),
        at: world.clock(at).max(after_last),
    };
    propose(world, at, target.id, Command::Instance(InstanceCommand::Report { id: target.id, report }));
}
