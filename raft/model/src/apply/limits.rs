//! Limits and restrictions of projects, checked after each change that could violate them.

use super::Outcome;
use crate::change::Scope;
use crate::instance::Instance;
use crate::level::LEVEL_11;
use crate::project::Project;
use crate::{ClusterState, quota, restriction};

/// Records the resources that running VMs still occupy, if the change from `old_state` has lowered their limits.
/// `scope` names the projects that the change can affect.
pub(super) fn record_retained(old_state: &ClusterState, state: &mut ClusterState, scope: &Scope) {
    if state.feature_level < LEVEL_11 {
        return;
    }
    let is_changed = |instance: &&Instance| old_state.instances.get(&instance.id) != Some(*instance);
    let candidates: Vec<&Instance> = match scope {
        // This arm is only a faster form of the next one. Both must give the same result, because `changed_since` may
        // know the changed instances on one member and not on another.
        Scope::Project(_) if let Some(changed_ids) = state.instances.changed_since(&old_state.instances) => {
            changed_ids.iter().filter_map(|id| state.instances.get(id)).filter(is_changed).collect()
        }
        Scope::Project(_) => state.instances.values().filter(is_changed).collect(),
        Scope::Profiles(_) => state.instances.values().collect(),
        Scope::Nothing | Scope::Recovered(_) | Scope::StoredData(_) => return,
    };
    let retained_resources =
        |instance: &Instance| Some((instance.id, quota::newly_retained(old_state, state, instance)?));
    let retained_by_instance: Vec<_> = candidates.into_iter().filter_map(retained_resources).collect();
    for (id, retained) in retained_by_instance {
        if let Some(mut instance) = state.instances.get_mut(&id) {
            instance.pending.retained_resources = Some(retained);
        }
    }
}

/// Checks the state against project limits and restrictions, after a change from `old_state`.
pub(super) fn check(old_state: &ClusterState, state: &ClusterState, scope: &Scope) -> Outcome {
    let check_project =
        |project: &Project| quota::check(old_state, state, project).and_then(|()| restriction::check(state, project));
    match scope {
        Scope::Nothing => Ok(()),
        Scope::Project(name) => state.projects.get(name).map_or(Ok(()), check_project),
        // Lost objects are being recovered: only the restrictions apply.
        Scope::Recovered(name) => state.projects.get(name).map_or(Ok(()), |project| restriction::check(state, project)),
        // The project stores more data with the same configuration: only the quotas apply.
        Scope::StoredData(name) => {
            // A snapshot or backup of an instance may include volumes of the default project.
            let volume_project = Some(state.volume_project(name)).filter(|project| project != name);
            let mut projects = volume_project.iter().chain([name]).filter_map(|name| state.projects.get(name));
            projects.try_for_each(|project| quota::check(old_state, state, project))
        }
        // All projects that use the profiles of `profile_project`.
        Scope::Profiles(profile_project) => state
            .projects
            .values()
            .filter(|project| state.profile_project(&project.name) == *profile_project)
            .try_for_each(check_project),
    }
}
