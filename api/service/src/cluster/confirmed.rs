//! Checks a reviewed plan. Before a client asks to evacuate, restore (undo the evacuation of) or fence a member, it can
//! fetch a plan of where each instance would go. It then sends that plan back with its request.
//!
//! The leader plans again, preferring the target members of the reviewed plan, and refuses the request unless the
//! result is the same. The proposed command stores these targets in the cluster state, so a later leader that continues
//! the moves prefers them too.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_model::level::LEVEL_11;
use basalt_model::member::PlannedMembers;
use basalt_model::{ClusterState, NodeId, StateView};
use basalt_types::migration::{Guest, Plan};

use crate::error::Error;

/// Returns the target member for each instance of `node`. `compute_plan` computes the plan for a state.
///
/// # Errors
/// The current plan differs from `reviewed_plans`.
pub(super) fn check_reviewed_plan(
    view: &StateView,
    node: NodeId,
    reviewed_plans: &[Plan],
    compute_plan: impl FnOnce(&StateView) -> Vec<Plan>,
) -> Result<PlannedMembers, Error> {
    let reviewed_moves = targets_and_effects(reviewed_plans);
    let mut planned_members = PlannedMembers::new();
    // Older feature levels cannot store the planned members, so there the plan is accepted only if the scheduler
    // chooses the same members by itself.
    if view.feature_level >= LEVEL_11 {
        for instance in view.undeleted_instances_on(node) {
            if let Some((target_name, _)) = reviewed_moves.get(&(instance.project.as_str(), instance.name.as_str()))
                && let Some(member) = view.members.values().find(|member| member.name.as_str() == *target_name)
            {
                planned_members.insert(instance.id, member.id);
            }
        }
    }
    let current_plans = compute_plan(&with_planned_members(view, node, planned_members.clone()));
    let current_moves = targets_and_effects(&current_plans);
    let differing_instance = reviewed_moves
        .keys()
        .chain(current_moves.keys())
        .find(|name| reviewed_moves.get(*name) != current_moves.get(*name));
    match differing_instance {
        Some((project, instance)) => Err(Error::Conflict(format!(
            "the plan is out of date for instance {instance} in project {project}, and nothing was done: review the new one"
        ))),
        None => Ok(planned_members),
    }
}

/// Returns a copy of the state in which `planned_members` replaces the planned target members of the instances on
/// `node`.
pub(super) fn with_planned_members(view: &StateView, node: NodeId, planned_members: PlannedMembers) -> StateView {
    let mut state = ClusterState::clone(view);
    if let Some(member) = state.members.get_mut(&node) {
        member.planned_members = planned_members;
    }
    StateView::new(view.version, Arc::new(state))
}

/// Returns the target member and the effect on the guest (`Guest`) for each instance, by project and name. Estimates
/// and reasons are left out, because they change with the load.
fn targets_and_effects(plans: &[Plan]) -> BTreeMap<(&str, &str), (&str, Guest)> {
    plans.iter().map(|plan| ((plan.project.as_str(), plan.instance.as_str()), (plan.to.as_str(), plan.guest))).collect()
}
