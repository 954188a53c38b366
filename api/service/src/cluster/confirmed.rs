//! Plans that a client was shown, and sends back with its request to evacuate, restore or fence a member.
//!
//! The leader plans again, preferring the members that were shown, and refuses the request unless the result is the same.
//! The command stores these members, so every leader that executes it prefers them, too.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_model::level::LEVEL_11;
use basalt_model::member::PlannedMembers;
use basalt_model::{ClusterState, NodeId, StateView};
use basalt_types::migration::{Guest, Plan};

use crate::error::Error;

/// Returns the members that the instances of `node` go to. `plan` computes the plan for a state.
///
/// # Errors
/// The plan that was `reviewed` to the client can no longer be executed.
pub(super) fn check_reviewed_plan(
    view: &StateView,
    node: NodeId,
    reviewed: &[Plan],
    plan: impl FnOnce(&StateView) -> Vec<Plan>,
) -> Result<PlannedMembers, Error> {
    let promised = targets_and_effects(reviewed);
    let mut planned = PlannedMembers::new();
    // Older feature levels cannot store the planned members, so the plan holds only if the scheduler still chooses
    // them.
    if view.feature_level >= LEVEL_11 {
        for instance in view.undeleted_instances_on(node) {
            if let Some((to, _)) = promised.get(&(instance.project.as_str(), instance.name.as_str()))
                && let Some(member) = view.members.values().find(|member| member.name.as_str() == *to)
            {
                planned.insert(instance.id, member.id);
            }
        }
    }
    let current = plan(&with_planned_members(view, node, planned.clone()));
    let possible = targets_and_effects(&current);
    let changed = promised.keys().chain(possible.keys()).find(|name| promised.get(*name) != possible.get(*name));
    match changed {
        Some((project, instance)) => Err(Error::Conflict(format!(
            "the plan is out of date for instance {instance} in project {project}, and nothing was done: review the new one"
        ))),
        None => Ok(planned),
    }
}

/// Returns a copy of the state in which `planned` replaces the planned target members of the instances on `node`.
pub(super) fn with_planned_members(view: &StateView, node: NodeId, planned: PlannedMembers) -> StateView {
    let mut state = ClusterState::clone(view);
    if let Some(member) = state.members.get_mut(&node) {
        member.planned = planned;
    }
    StateView::new(view.version, Arc::new(state))
}

/// Returns the target member and the effect on the guest for each instance, by project and name. Estimates and reasons
/// are left out, because they change with the load.
fn targets_and_effects(plans: &[Plan]) -> BTreeMap<(&str, &str), (&str, Guest)> {
    plans.iter().map(|plan| ((plan.project.as_str(), plan.instance.as_str()), (plan.to.as_str(), plan.guest))).collect()
}
