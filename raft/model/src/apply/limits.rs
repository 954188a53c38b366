//! Limits and restrictions of projects, checked after each change that could violate them.

use super::Outcome;
use crate::change::Scope;
use crate::instance::Instance;
use crate::level::LEVEL_11;
use crate::project::Project;
use crate::{ClusterState, quota, restriction};

/// Records the resources that running VMs still occupy, if the change from `before` has lowered their limits.
pub(super) fn record_retained(before: &ClusterState, state: &mut ClusterState, scope: &Scope) {
    if state.feature_level < LEVEL_11 {
        return;
    }
    let is_changed = |instance: &&Instance| before.instances.get(&instance.id) != Some(*instance);
    let candidates: Vec<&Instance> = match scope {
        // Only an optimization, which must not affect the result: not every replica knows which instances changed.
        Scope::Project(_) if let Some(touched) = state.instances.changed_since(&before.instances) => {
            touched.iter().filter_map(|id| state.instances.get(id)).filter(is_changed).collect()
        }
        Scope::Project(_) => state.instances.values().filter(is_changed).collect(),
        Scope::Profiles(_) => state.instances.values().collect(),
        Scope::Nothing | Scope::Recovered(_) | Scope::StoredData(_) => return,
    };
    let newly_retained = |instance: &Instance| Some((instance.id, quota::newly_retained(before, state, instance)?));
    let lowered: Vec<_> = candidates.into_iter().filter_map(newly_retained).collect();
    for (id, retained) in lowered {
        if let Some(mut instance) = state.instances.get_mut(&id) {
            instance.pending.retained = Some(retained);
        }
    }
}

/// Checks the state against project limits and restrictions, after a change from `before`.
pub(super) fn check(before: &ClusterState, state: &ClusterState, scope: &Scope) -> Outcome {
    let check_project =
        |project: &Project| quota::check(before, state, project).and_then(|()| restriction::check(state, project));
    match scope {
        Scope::Nothing => Ok(()),
        Scope::Project(name) => state.projects.get(name).map_or(Ok(()), check_project),
        Scope::Recovered(name) => state.projects.get(name).map_or(Ok(()), |project| restriction::check(state, project)),
        Scope::StoredData(name) => {
            // A snapshot or backup of an instance may include volumes of the default project.
            let of_volumes = Some(state.volume_project(name)).filter(|project| project != name);
            let mut projects = of_volumes.iter().chain([name]).filter_map(|name| state.projects.get(name));
            projects.try_for_each(|project| quota::check(before, state, project))
        }
        Scope::Profiles(of) => state
            .projects
            .values()
            .filter(|project| state.profile_project(&project.name) == *of)
            .try_for_each(check_project),
    }
}
