//! Checks of what an entry of the log has changed.

use basalt_driver::State;
use basalt_model::command::{InstanceCommand, MemberCommand, SnapshotCommand};
use basalt_model::evacuation::{self, Task};
use basalt_model::instance::{Instance, Intent, Phase};
use basalt_model::snapshot::{Snapshot, Stage};
use basalt_model::{ClusterState, Command, Epoch, Fingerprint, InstanceId, NodeId, Rejected, invariant};

use super::snapshot_content;
use crate::node::AgentState;
use crate::world::World;

/// Checks the state after each entry of the log.
pub(crate) fn after_commit(world: &mut World, command: &Command, verdict: &Result<(), Rejected>) -> Result<(), String> {
    let [.., before, after] = world.log.history.as_slice() else { return Ok(()) };
    check_entry(before, after, command, verdict)?;
    for (id, old) in before.instances.iter() {
        match after.instances.get(id) {
            Some(new) => check_kept(old, new)?,
            None => check_removed(world, old, command)?,
        }
    }
    check_snapshots(world, before, after)?;
    if let (Command::Instance(InstanceCommand::CommitMove { id, target_epoch, .. }), Ok(())) = (command, verdict) {
        check_move(world, before, after, *id, *target_epoch)?;
    }
    check_acknowledged(world, after)?;
    check_evacuations(before, after)?;
    record(world, command)
}

fn check_entry(
    before: &ClusterState,
    after: &ClusterState,
    command: &Command,
    verdict: &Result<(), Rejected>,
) -> Result<(), String> {
    let violations = invariant::check(after);
    if !violations.is_empty() {
        return Err(format!("after {command:?}: {}", violations.join("; ")));
    }
    match (command, verdict) {
        (_, Err(_)) if before != after => Err(format!("refused, but changed the state: {command:?}")),
        (Command::Instance(InstanceCommand::Create(instance)), Err(why))
            if before.instances.contains_key(&instance.id) =>
        {
            Err(format!("a repeated creation was refused: {why}"))
        }
        (_, Ok(()) | Err(_)) => Ok(()),
    }
}

/// Records what later checks need, and counts events.
fn record(world: &mut World, command: &Command) -> Result<(), String> {
    let [.., before, after] = world.log.history.as_slice() else { return Ok(()) };
    if let Command::Snapshot(SnapshotCommand::Taken { instance, id, .. }) = command
        && after.snapshots.get(&(*instance, *id)).is_some_and(Snapshot::is_ready)
        && should_exist(world, after, *instance)
    {
        let content = snapshot_content(world, after, *instance, *id);
        let content =
            content.ok_or_else(|| format!("snapshot {id} of {instance} is reported as taken, but missing"))?;
        world.snapshot_contents.entry(*id).or_insert(content);
    }
    if let Some((id, restart)) = asked_to_run(command)
        && let Some(old) = before.instances.get(&id)
        && let Some(new) = after.instances.get(&id)
        && (restart || matches!(old.phase(), Some(Phase::Failed)))
    {
        world.restarts.insert((id, new.desired_run.start_number));
    }
    let owners = after.instances.values().filter_map(|i| i.placement.owner().map(|(node, epoch)| (i.id, node, epoch)));
    world.owners.extend(owners);
    for id in before.instances.keys().filter(|id| !after.instances.contains_key(*id)) {
        world.has_run.remove(id);
    }
    let order_done = after.members.values().any(|m| {
        m.evacuation_order.is_none()
            && before.members.get(&m.id).is_some_and(|before| before.evacuation_order.is_some())
    });
    let returned = after.instances.values().filter(|i| has_returned(before, i)).count();
    for _ in 0..returned {
        world.count("came back");
    }
    if order_done {
        world.count("orders done");
    }
    Ok(())
}

/// Whether an entry has ended the evacuation of an instance, which is back on its member.
fn has_returned(before: &ClusterState, instance: &Instance) -> bool {
    let owner = instance.placement.owner().map(|(owner, _)| owner);
    let trip = before.instances.get(&instance.id).and_then(|old| old.pending.evacuation.as_ref());
    instance.pending.evacuation.is_none()
        && trip.is_some_and(|trip| Some(trip.origin_member) == owner && trip.stage == evacuation::Stage::Arrived)
}

/// The instance that a command starts, and whether a running guest will be replaced.
fn asked_to_run(command: &Command) -> Option<(InstanceId, bool)> {
    match command {
        Command::Instance(InstanceCommand::SetRun { id, intent: Intent::Running, restart, .. }) => {
            Some((*id, *restart))
        }
        Command::Instance(InstanceCommand::Evacuate { id, step }) => {
            step.run_request.filter(|(intent, _)| *intent == Intent::Running).map(|_| (*id, false))
        }
        _ => None,
    }
}

/// When a member's evacuation or restore is done, every instance is where it should be, or has a recorded failure.
fn check_evacuations(before: &ClusterState, after: &ClusterState) -> Result<(), String> {
    for member in before.members.values() {
        let done = after.members.get(&member.id).is_some_and(|m| m.evacuation_order.is_none());
        if !done {
            continue;
        }
        let Some(order) = member.evacuation_order else { continue };
        let kept = |i: &&Instance| i.desired_run.intent != Intent::Deleted;
        for instance in after.instances.values().filter(kept) {
            let trip = instance.pending.evacuation.as_ref();
            let explained = trip.is_some_and(|trip| trip.ordered_at == order.ordered_at && trip.failure.is_some());
            let here = instance.placement.owner().is_some_and(|(owner, _)| owner == member.id);
            let runs = instance.is_settled() && matches!(instance.phase(), Some(Phase::Running | Phase::Frozen));
            let wrong = match order.task {
                // A user may have started it again in the meantime.
                Task::Evacuate(_) => here && runs && trip.is_none_or(|trip| trip.ordered_at != order.ordered_at),
                Task::Restore => trip.is_some_and(|trip| trip.origin_member == member.id),
            };
            if wrong && !explained {
                let name = &instance.name;
                let place = &instance.placement;
                return Err(format!("{:?} of {} is done, and {name} is {place:?}, {trip:?}", order.task, member.name));
            }
        }
    }
    Ok(())
}

/// At the commit of a move: the target has the same data as the source, where the guest is stopped.
fn check_move(
    world: &World,
    before: &ClusterState,
    after: &ClusterState,
    id: InstanceId,
    target_epoch: Epoch,
) -> Result<(), String> {
    let Some(moving) = before.instances.get(&id).and_then(|i| i.placement.current_move()) else { return Ok(()) };
    let Some((owner, epoch)) = after.instances.get(&id).and_then(|i| i.placement.owner()) else { return Ok(()) };
    // A target that was lost after it proposed the commit has no volume left to compare.
    if epoch != target_epoch || world.nodes[&owner].state == AgentState::Gone {
        return Ok(());
    }
    let volume = |node: NodeId| world.nodes[&node].host.volumes.get(&id);
    let Some(new) = volume(owner).filter(|v| v.complete && v.epoch == target_epoch) else {
        return Err(format!("{id} is reported as moved to {owner}, which has {:?}", volume(owner)));
    };
    if let Some(old) = volume(moving.from)
        && old.content != new.content
    {
        return Err(format!("{id} arrived with content {} instead of {}", new.content, old.content));
    }
    let running = world.nodes[&moving.from].host.guests.get(&id).is_some_and(|g| g.state != State::Stopped);
    if running { Err(format!("{id} was moved while its guest was running")) } else { Ok(()) }
}

/// Whether the instance should exist, on a host that is not lost: late reports about others prove nothing.
fn should_exist(world: &World, state: &ClusterState, id: InstanceId) -> bool {
    let Some(instance) = state.instances.get(&id).filter(|i| i.desired_run.intent != Intent::Deleted) else {
        return false;
    };
    let owner = instance.placement.owner().and_then(|(owner, _)| world.nodes.get(&owner));
    owner.is_some_and(|node| node.state != AgentState::Gone)
}

/// Snapshots disappear only on request, and only when nothing is left of them. A restore that is reported as done has
/// been done.
fn check_snapshots(world: &World, before: &ClusterState, after: &ClusterState) -> Result<(), String> {
    for ((instance, id), old) in before.snapshots.iter() {
        if after.snapshots.contains_key(&(*instance, *id)) || !after.instances.contains_key(instance) {
            continue;
        }
        if old.stage != Stage::Deleting {
            return Err(format!("snapshot {} of {instance} was lost", old.name));
        }
        if snapshot_content(world, before, *instance, *id).is_some() {
            return Err(format!("snapshot {} of {instance} was removed from the state, but still exists", old.name));
        }
    }
    for (id, old) in before.instances.iter() {
        let Some((restore, new)) = old.pending_restore().zip(after.instances.get(id)) else { continue };
        let failed = new.pending.restore_failure.is_some();
        if failed || new.pending_restore().is_some() || new.phase() != Some(Phase::Stopped) {
            continue;
        }
        let owner = new.placement.owner().and_then(|(owner, _)| world.nodes.get(&owner));
        let content = owner.and_then(|n| n.host.volumes.get(id)).map(|v| v.content);
        if content.is_some() && content != world.snapshot_contents.get(&restore.snapshot).copied() {
            return Err(format!("instance {} is reported as restored, but has content {content:?}", old.name));
        }
    }
    Ok(())
}

/// An instance that an entry has left in the state.
fn check_kept(old: &Instance, new: &Instance) -> Result<(), String> {
    let name = &old.name;
    if let Some((node, epoch)) = old.placement.owner() {
        match new.placement.owner() {
            None => return Err(format!("instance {name} has lost its owner")),
            Some(owner) if owner != (node, epoch) && owner.1 <= epoch => {
                return Err(format!("instance {name} has moved without a new epoch"));
            }
            Some(_) => {}
        }
        if let Some(last) = old.current_report()
            && new.current_report().is_none_or(|now| now.request_number < last.request_number)
        {
            return Err(format!("instance {name} has lost its last report"));
        }
    }
    let volatile = |i: &Instance| i.spec.config.get("volatile.stray").cloned();
    if volatile(old) != volatile(new) {
        return Err(format!("instance {name} was changed under a wrong epoch"));
    }
    Ok(())
}

/// An instance that an entry has removed: nothing of it may remain on its owner.
fn check_removed(world: &World, old: &Instance, command: &Command) -> Result<(), String> {
    let Some((owner, _)) = old.placement.owner() else { return Ok(()) };
    match command {
        Command::Member(MemberCommand::Remove { id, force: true }) if *id == owner => Ok(()),
        Command::Instance(InstanceCommand::Forget { .. }) if world.nodes[&owner].host.holds(old.id) => {
            Err(format!("instance {} was removed from the state, but still exists on {owner}", old.name))
        }
        Command::Instance(InstanceCommand::Forget { .. }) => Ok(()),
        other => Err(format!("instance {} was removed by {other:?}", old.name)),
    }
}

/// Everything that was acknowledged to users is there.
fn check_acknowledged(world: &World, state: &ClusterState) -> Result<(), String> {
    for (id, known) in world.client.known.iter().filter(|(_, k)| k.created && !k.may_be_gone) {
        let Some(instance) = state.instances.get(id) else {
            // The operator has removed the host that held it, with everything on it.
            let lost = |(i, node, _): &&(InstanceId, NodeId, Epoch)| i == id && !state.members.contains_key(node);
            if world.owners.iter().any(|owner| lost(&owner)) {
                continue;
            } else {
                return Err(format!("instance {id} was acknowledged, but is missing"));
            }
        };
        let marker = instance.spec.config.get("user.marker").and_then(|m| m.parse().ok()).unwrap_or(0);
        if marker < known.marker && !known.may_be_reverted {
            return Err(format!("edit {} of instance {} was acknowledged, but lost", known.marker, instance.name));
        }
    }
    // An image is lost with the only member that held it.
    let lost = |(image, holder): &(&Fingerprint, &NodeId)| {
        state.image_with_fingerprint(image).is_none() && state.members.contains_key(*holder)
    };
    match world.client.images.iter().find(lost) {
        Some((image, _)) => Err(format!("image {image} was acknowledged, but lost")),
        None => Ok(()),
    }
}
