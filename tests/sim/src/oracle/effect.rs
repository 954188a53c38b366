//! Checks before effects on a host that could lose data or run a guest twice.

use basalt_agent::instance::plan::Desired;
use basalt_driver::State;
use basalt_model::instance::Intent;
use basalt_model::{InstanceId, NodeId, SnapshotId};

use super::snapshot_content;
use crate::world::World;

/// Before a volume is sent: it has all its snapshots.
pub(crate) fn may_send(world: &World, at: NodeId, id: InstanceId, ready: &[SnapshotId]) -> Result<(), String> {
    let view = &world.nodes[&at].replica.state;
    match ready.iter().find(|s| snapshot_content(world, view, id, **s).is_none()) {
        Some(lost) => Err(format!("snapshot {lost} of {id} is missing on the member that the instance leaves")),
        None => Ok(()),
    }
}

/// Before a restore, which discards what the guest has written: it must have been asked for, and is never repeated
/// later.
pub(crate) fn may_restore(world: &World, at: NodeId, id: InstanceId, snapshot: SnapshotId) -> Result<(), String> {
    let host = &world.nodes[&at].host;
    if host.guests.get(&id).is_some_and(|g| g.state != State::Stopped) {
        return Err(format!("{at} restores {id} while its guest is running"));
    }
    let pending = world.log.head().instances.get(&id).is_none_or(|i| i.pending_restore().is_some());
    let now = host.volumes.get(&id).map(|v| v.content);
    let then = world.snapshot_contents.get(&snapshot).copied();
    if pending || now == then {
        Ok(())
    } else {
        Err(format!("{at} restores {id} again, and loses what its guest has written since"))
    }
}

/// Before a guest is started.
pub(crate) fn may_start(world: &World, at: NodeId, target: &Desired) -> Result<(), String> {
    let id = target.id;
    let Some(instance) = world.log.head().instances.get(&id) else {
        return Err(format!("{at} starts {id}, which was deleted"));
    };
    if instance.placement.owner() != Some((at, target.epoch)) {
        return Err(format!("{at} starts {id}, whose owner is {:?}", instance.placement));
    }
    let stopped = instance.desired_run.intent == Intent::Stopped && instance.is_settled();
    if stopped && target.autostart != Some(true) {
        Err(format!("{at} starts {}, which the user has stopped", instance.name))
    } else {
        Ok(())
    }
}

/// Before a guest is stopped that should run: only a restart may replace it.
pub(crate) fn may_stop(world: &World, at: NodeId, target: &Desired) -> Result<(), String> {
    // A restore gives up the guest's present state anyway.
    let running = |g: &&basalt_driver::GuestStatus| g.state == State::Running && target.job.is_none();
    let Some(guest) = world.nodes[&at].host.guests.get(&target.id).filter(running) else { return Ok(()) };
    let from = guest.start_number + 1;
    let to = target.run_request.start_number;
    let asked = world.restarts.range((target.id, from)..=(target.id, to.max(from))).next().is_some();
    if target.run_request.intent == Intent::Running && !asked && target.autostart != Some(true) {
        Err(format!("{at} replaces the running guest of {}, without a request", target.id))
    } else {
        Ok(())
    }
}

/// Before a volume is created.
pub(crate) fn may_make_volume(world: &World, at: NodeId, id: InstanceId) -> Result<(), String> {
    if world.has_run.contains(&id) && !world.nodes[&at].host.volumes.contains_key(&id) {
        Err(format!("{at} creates the volume of {id} again, which would silently lose its data"))
    } else {
        Ok(())
    }
}
