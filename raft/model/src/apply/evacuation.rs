//! Applies the steps of evacuations. The leader plans the steps; apply only checks that they match the state that they
//! were planned for. An order is a user's request to evacuate or restore a member.

use super::evacuation_mark::update_evacuation_origin_key;
use super::lookup::{find_active_instance, find_instance_mut};
use super::run::set_desired_run;
use super::{Outcome, not_found};
use crate::command::EvacuationStep;
use crate::evacuation::{Order, Stage, Task};
use crate::instance::Placement;
use crate::member::{Duty, PlannedMembers};
use crate::{ClusterState, InstanceId, NodeId, Rejected, Timestamp};

/// Records an order to evacuate or restore a member. It replaces any unfinished order. `planned_members` holds the
/// destination of each instance, if the user has confirmed a plan. The member's `duty` determines whether it may
/// receive new instances.
pub(super) fn set_order(
    state: &mut ClusterState,
    id: NodeId,
    order: Order,
    planned_members: &PlannedMembers,
) -> Outcome {
    let member = state.members.get_mut(&id).ok_or_else(|| not_found("member", id))?;
    member.duty = match order.task {
        Task::Evacuate(_) => Duty::Evacuated,
        Task::Restore => Duty::Active,
    };
    member.evacuation_order = Some(order);
    member.planned_members.clone_from(planned_members);
    Ok(())
}

/// Clears the completed order, which is identified by its time `ordered_at`.
pub(super) fn complete_order(state: &mut ClusterState, id: NodeId, ordered_at: Timestamp) -> Outcome {
    let member = state.members.get_mut(&id).ok_or_else(|| not_found("member", id))?;
    if member.evacuation_order.is_some_and(|order| order.ordered_at == ordered_at) {
        member.evacuation_order = None;
        member.planned_members.clear();
    }
    Ok(())
}

/// Applies one step of an instance's evacuation. `step.expected_evacuation` is the evacuation state that the step was
/// planned for, `step.next_evacuation` is the state after it, and `step.run_request` is a start or stop request. An
/// evacuation refers to its order by the order's time.
pub(super) fn apply_step(state: &mut ClusterState, id: InstanceId, step: &EvacuationStep) -> Outcome {
    let old_instance = find_active_instance(state, id)?;
    if old_instance.pending.evacuation != step.expected_evacuation {
        return Err(Rejected::Stale(format!("instance {} has gone on meanwhile", old_instance.name)));
    }
    if !matches!(old_instance.placement, Placement::On { .. }) {
        return Err(Rejected::Busy(format!("instance {} has no home yet", old_instance.name)));
    }
    // A former leader that does not know of a later order must not start an evacuation.
    let is_current_order = |ordered_at: Timestamp| {
        state.members.values().any(|m| m.evacuation_order.is_some_and(|order| order.ordered_at == ordered_at))
    };
    let new_evacuation = step
        .next_evacuation
        .as_ref()
        .filter(|next| step.expected_evacuation.as_ref().is_none_or(|previous| previous.ordered_at != next.ordered_at));
    if new_evacuation.is_some_and(|evacuation| !is_current_order(evacuation.ordered_at)) {
        return Err(Rejected::Stale("the order is done, or has given way to another".into()));
    }
    // `set_desired_run` can reject the command, and a rejected command must change nothing, so it precedes all other
    // changes.
    if let Some((intent, stop_mode)) = step.run_request {
        let restart = false;
        set_desired_run(state, id, intent, restart, stop_mode, step.at)?;
    }
    let mut instance = find_instance_mut(state, id)?;
    if step
        .next_evacuation
        .as_ref()
        .is_some_and(|evacuation| matches!(evacuation.stage, Stage::Leaving { .. } | Stage::Returning))
    {
        instance.pending.move_failure = None;
    }
    instance.pending.evacuation = step.next_evacuation.clone();
    drop(instance);
    // The mark is a volatile key that shows clients from which member the instance was evacuated.
    update_evacuation_origin_key(state, id)
}
