//! Limits on the number of snapshots and backups. A disk quota does not count their data, so a tenant's disk use is
//! bounded only if these limits are set too.

use super::{Resource, usage};
use crate::keys::project::{LIMITS_DISK, RESTRICTED_BACKUPS, RESTRICTED_SNAPSHOTS};
use crate::project::Project;
use crate::{ClusterState, restriction};

/// The lowest limits that [`add_count_limits`] sets in a project that lacks them.
const DEFAULT_SNAPSHOT_LIMIT: u64 = 100;
const DEFAULT_BACKUP_LIMIT: u64 = 10;

/// Returns the resources, among snapshots and backups, that the project permits without a limit on their number. The
/// result is empty unless the project is restricted and has a disk quota.
pub fn missing_count_limits(project: &Project) -> Vec<Resource> {
    // The prefix matches `limits.disk` and the quotas for single pools, `limits.disk.pool.*`. The value 0 does not
    // count as a quota, because it only hides a pool from the project.
    let has_quota = project.config.iter().any(|(key, value)| key.starts_with(LIMITS_DISK.name()) && value != "0");
    if !restriction::is_restricted(project) || !has_quota {
        return Vec::new();
    }
    [(Resource::Snapshots, RESTRICTED_SNAPSHOTS), (Resource::Backups, RESTRICTED_BACKUPS)]
        .into_iter()
        .filter(|(resource, key)| {
            !restriction::is_blocked_by_restriction(project, key) && !project.config.contains_key(&resource.limit_key())
        })
        .map(|(resource, _)| resource)
        .collect()
}

/// Sets the limits that an existing project lacks. Each limit is at least twice the current count, so that schedules
/// whose snapshots and backups expire still have room for new ones. Returns whether the project was changed.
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
