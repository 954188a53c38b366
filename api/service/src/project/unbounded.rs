//! Settings of a restricted project that let it store more than its `limits.disk`, without any bound.

use basalt_model::keys::project::{
    LIMITS_BACKUPS, LIMITS_DISK, LIMITS_SNAPSHOTS, RESTRICTED_BACKUPS, RESTRICTED_SNAPSHOTS,
};
use basalt_model::project::Project;
use basalt_model::restriction;

/// Returns a warning for each such setting that the `present` project does not have.
pub(super) fn warnings(project: &Project, present: Option<&Project>) -> Vec<String> {
    let known = present.map(gaps).unwrap_or_default();
    gaps(project).into_iter().filter(|gap| !known.contains(gap)).collect()
}

fn gaps(project: &Project) -> Vec<String> {
    let is_set = |key: &str| project.config.contains_key(key);
    if !restriction::restricted(project) || !is_set(LIMITS_DISK.name()) {
        return Vec::new();
    }
    let kept = [("snapshots", RESTRICTED_SNAPSHOTS, LIMITS_SNAPSHOTS), ("backups", RESTRICTED_BACKUPS, LIMITS_BACKUPS)];
    kept.into_iter()
        .filter(|(_, key, limit)| !restriction::blocks(project, key) && !is_set(limit.name()))
        .map(|(what, _, limit)| format!("{LIMITS_DISK} does not count the data of {what}: set {limit} to bound it"))
        .collect()
}
