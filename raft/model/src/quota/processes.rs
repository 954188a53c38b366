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

/// Whether the maximum applies. With a quota, an administrator has chosen another bound.
fn is_capped(project: &Project) -> bool {
    restriction::is_restricted(project) && project::LIMITS_PROCESSES.of(&project.config).is_none()
}

fn configured_limit(state: &ClusterState, container: &Instance) -> Option<u64> {
    state.config_value(&container.project, &container.spec, instance::LIMITS_PROCESSES.name())?.parse().ok()
}

/// Returns the limit on the processes of a container; `None` if it has none.
pub fn process_limit(state: &ClusterState, container: &Instance) -> Option<u64> {
    let own = configured_limit(state, container);
    if state.projects.get(&container.project).is_some_and(is_capped) {
        Some(own.unwrap_or(MAX_PROCESSES).min(MAX_PROCESSES))
    } else {
        own
    }
}

/// Returns the configured limit of a container, if it exceeds the maximum.
fn excessive_limit(state: &ClusterState, container: &Instance) -> Option<u64> {
    configured_limit(state, container).filter(|own| Some(*own) != process_limit(state, container))
}

/// Refuses a value that would have no effect, unless the container had it `before`, as it may after an upgrade.
pub(super) fn check(before: &ClusterState, state: &ClusterState, project: &Project) -> Outcome {
    if state.feature_level < LEVEL_11 || !is_capped(project) {
        return Ok(());
    }
    for container in instances(state, &project.name).filter(|instance| instance.spec.kind == Kind::Container) {
        let Some(wanted) = excessive_limit(state, container) else { continue };
        if before.instances.get(&container.id).and_then(|earlier| excessive_limit(before, earlier)) != Some(wanted) {
            let key = project::LIMITS_PROCESSES.name();
            let why = format!(
                "project {:?} allows {MAX_PROCESSES} for each container, and {:?} would have {wanted}: lower it, or \
                 set {key} on the project",
                project.name.as_str(),
                container.name.as_str(),
            );
            return Err(invalid(key, why));
        }
    }
    Ok(())
}
