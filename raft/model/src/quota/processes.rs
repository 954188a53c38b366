//! Keeps the containers of a restricted project from exhausting the process table of their host.

use super::instances;
use crate::instance::{Instance, Kind};
use crate::keys::{instance, project};
use crate::level::LEVEL_11;
use crate::project::Project;
use crate::rejected::{Outcome, invalid};
use crate::{ClusterState, restriction};

/// Default and maximum number of processes and threads of one container.
const MAX_PROCESSES: u64 = 10_000;

/// Whether `MAX_PROCESSES` applies to the project. It does not if an administrator has set the project's
/// `limits.processes`.
fn is_capped(project: &Project) -> bool {
    restriction::is_restricted(project) && project::LIMITS_PROCESSES.of(&project.config).is_none()
}

fn configured_limit(state: &ClusterState, container: &Instance) -> Option<u64> {
    state.config_value(&container.project, &container.spec, instance::LIMITS_PROCESSES.name())?.parse().ok()
}

/// Returns the limit on the processes of a container; `None` if it has none.
pub fn process_limit(state: &ClusterState, container: &Instance) -> Option<u64> {
    let container_limit = configured_limit(state, container);
    if state.projects.get(&container.project).is_some_and(is_capped) {
        Some(container_limit.unwrap_or(MAX_PROCESSES).min(MAX_PROCESSES))
    } else {
        container_limit
    }
}

/// Returns the configured limit of a container, if it exceeds the maximum.
fn excessive_limit(state: &ClusterState, container: &Instance) -> Option<u64> {
    configured_limit(state, container).filter(|limit| Some(*limit) != process_limit(state, container))
}

/// Refuses a `limits.processes` above the maximum, which would have no effect. A value that the container already had
/// in `old_state` is accepted, because an earlier release may have stored it without this check.
pub(super) fn check(old_state: &ClusterState, state: &ClusterState, project: &Project) -> Outcome {
    if state.feature_level < LEVEL_11 || !is_capped(project) {
        return Ok(());
    }
    for container in instances(state, &project.name).filter(|instance| instance.spec.kind == Kind::Container) {
        let Some(requested_limit) = excessive_limit(state, container) else { continue };
        if old_state.instances.get(&container.id).and_then(|old_container| excessive_limit(old_state, old_container))
            != Some(requested_limit)
        {
            let key = project::LIMITS_PROCESSES.name();
            let why = format!(
                "project {:?} allows {MAX_PROCESSES} for each container, and {:?} would have {requested_limit}: lower it, or \
                 set {key} on the project",
                project.name.as_str(),
                container.name.as_str(),
            );
            return Err(invalid(key, why));
        }
    }
    Ok(())
}
