//! Checks after the faults have stopped: everything gets done, and hosts and replicas agree with the committed state.

use std::collections::BTreeMap;

use basalt_driver::State;
use basalt_model::evacuation::Evacuation;
use basalt_model::instance::{Instance, Intent, Phase, Placement};
use basalt_model::snapshot::{Snapshot, Stage};
use basalt_model::{InstanceId, SnapshotId};

use crate::agent;
use crate::world::World;

/// When the faults have stopped and everything is done.
pub(crate) fn after_convergence(world: &World) -> Result<(), String> {
    super::after_step(world)?;
    let head = world.log.head();
    for instance in head.instances.values() {
        check_instance(world, instance)?;
    }
    for node in world.nodes.values().filter(|n| n.up()) {
        if node.replica.state != *head {
            return Err(format!("replica {} differs in the end", node.id));
        }
        let stray = |id: &InstanceId| {
            let owner = head.instances.get(id).and_then(|i| i.placement.owner());
            owner.is_none_or(|(owner, _)| owner != node.id)
        };
        if let Some(orphan) = node.host.ids().find(stray) {
            return Err(format!("{orphan} is orphaned on {}", node.id));
        }
    }
    Ok(())
}

fn check_instance(world: &World, instance: &Instance) -> Result<(), String> {
    let name = &instance.name;
    let Placement::On { node, epoch } = instance.placement else {
        return Err(format!("instance {name} has no owner in the end"));
    };
    let final_report = if instance.is_settled() { instance.current_report() } else { None };
    let Some(report) = final_report else {
        return Err(format!("instance {name} is not settled in the end"));
    };
    let guest = world.nodes[&node].host.guests.get(&instance.id);
    if let Some(guest) = guest.filter(|g| g.epoch != epoch) {
        return Err(format!("the guest of {name} has epoch {}, not {epoch}", guest.epoch));
    }
    let state = guest.map_or(State::Stopped, |g| g.state);
    let agrees = match report.phase {
        Phase::Stopped | Phase::Failed => state == State::Stopped,
        Phase::Running => state == State::Running,
        Phase::Frozen => state == State::Frozen,
    };
    if !agrees {
        return Err(format!("instance {name} is reported as {:?}, but is {state:?}", report.phase));
    }
    let volume = world.nodes[&node].host.volumes.get(&instance.id);
    let records: BTreeMap<SnapshotId, u64> = world
        .log
        .head()
        .snapshots_of_instance(instance.id)
        .filter(|s| s.is_ready())
        .filter_map(|s| Some((s.id, *world.snapshot_contents.get(&s.id)?)))
        .collect();
    if report.is_root_created && volume.is_some_and(|v| v.snapshots != records) {
        return Err(format!("instance {name} has snapshots {records:?}, but its volume is {volume:?}"));
    }
    if report.is_root_created && volume.is_none_or(|v| !v.complete || v.epoch != epoch) {
        return Err(format!("instance {name} is reported as created, but its volume is {volume:?}"));
    }
    Ok(())
}

/// The first thing that is still to be done; `None` once the cluster has converged.
pub(crate) fn unfinished(world: &World) -> Option<String> {
    let head = world.log.head();
    if world.log.leader.is_none_or(|leader| !world.quorum(leader)) {
        return Some(format!("nobody leads: {:?}", world.group));
    }
    if !world.log.proposals.is_empty() || !world.log.abandoned.is_empty() || !world.client.idle() {
        return Some("a proposal or a request is pending".into());
    }
    if let Some(node) = world.nodes.values().find(|n| n.up() && n.replica.applied < world.log.entries.len()) {
        return Some(format!("replica {} lags", node.id));
    }
    if let Some(node) = world.nodes.values().find(|n| n.up() && !agent::idle(n)) {
        return Some(format!("the agent of {} has work to do: {:?}", node.id, node.tasks));
    }
    if let Some(member) = head.members.values().find(|m| !world.nodes[&m.id].up()) {
        return Some(format!("member {} is down", member.name));
    }
    let busy = |s: &&Snapshot| matches!(s.stage, Stage::Pending | Stage::Deleting | Stage::Failed { .. });
    if let Some(snapshot) = head.snapshots.values().find(busy) {
        return Some(format!("snapshot {} of {} is {:?}", snapshot.name, snapshot.instance(), snapshot.stage));
    }
    let waiting = |i: &&Instance| i.placement.owner().is_none() || i.desired_run.intent == Intent::Deleted;
    if let Some(instance) = head.instances.values().find(|i| i.placement.current_move().is_some()) {
        return Some(format!("instance {} is being moved: {:?}", instance.name, instance.placement));
    }
    if let Some(member) = head.members.values().find(|m| m.evacuation_order.is_some()) {
        return Some(format!(
            "member {} is still being evacuated or restored: {:?}",
            member.name, member.evacuation_order
        ));
    }
    let evacuating = |i: &&Instance| i.pending.evacuation.as_ref().is_some_and(Evacuation::is_in_progress);
    if let Some(instance) = head.instances.values().find(evacuating) {
        return Some(format!("instance {} is being evacuated: {:?}", instance.name, instance.pending.evacuation));
    }
    head.instances
        .values()
        .find(waiting)
        .map(|i| format!("instance {} is waiting: {:?} {:?}", i.name, i.placement, i.desired_run))
}
