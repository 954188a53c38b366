//! Limits on the number of snapshots and backups. A disk quota does not count their data, so a tenant's disk use is
//! bounded only if these limits are set too.

use super::{Resource, usage};
use crate::keys::project::{LIMITS_DISK, RESTRICTED_BACKUPS, RESTRICTED_SNAPSHOTS};
use crate::project::Project;
use crate::{ClusterState, restriction};

/// Minimum values of the limits that a project gets if it has none.
const DEFAULT_SNAPSHOT_LIMIT: u64 = 100;
const DEFAULT_BACKUP_LIMIT: u64 = 10;

/// Returns the resources that a restricted project with a disk quota allows in any number.
pub fn missing_count_limits(project: &Project) -> Vec<Resource> {
    // The limits for single pools begin with the same name, and 0 only hides a pool.
    let has_quota = project.config.iter().any(|(key, value)| key.starts_with(LIMITS_DISK.name()) && value != "0");
    if !restriction::is_restricted(project) || !has_quota {
        return Vec::new();
    }
    [(Resource::Snapshots, RESTRICTED_SNAPSHOTS), (Resource::Backups, RESTRICTED_BACKUPS)]
        .into_iter()
        .filter(|(resource, key)| {
            !restriction::blocks(project, key) && !project.config.contains_key(&resource.limit_key())
        })
        .map(|(resource, _)| resource)
        .collect()
}

/// Sets the limits that a stored project lacks. Each is at least twice the current count, so that scheduled snapshots
/// and backups with an expiry continue. Returns whether the project was changed.
pub fn add_count_limits(state: &ClusterState, project: &mut Project) -> bool {
    let missing_limits = missing_count_limits(project);
    for resource in &missing_limits {
        let default_limit =
            if *resource == Resource::Snapshots { DEFAULT_SNAPSHOT_LIMIT } else { DEFAULT_BACKUP_LIMIT };
        let limit = default_limit.max(2 * usage(state, project, resource).used);
        project.config.insert(resource.limit_key(), limit.to_string());
    }
    !missing_limits.is_empty()
}

/// Applies [`add_count_limits`] to all projects.
pub(crate) fn add_count_limits_to_all(state: &mut ClusterState) {
    let projects: Vec<Project> = state.projects.values().cloned().collect();
    for mut project in projects {
        if add_count_limits(state, &mut project) {
            project.generation = project.generation.next();
            state.projects.insert(project.name.clone(), project);
        }
    }
}
