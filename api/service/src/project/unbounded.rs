//! Settings of a restricted project that let it store more than its `limits.disk`, without any bound.

use basalt_model::keys::project::{
    LIMITS_BACKUPS, LIMITS_DISK, LIMITS_SNAPSHOTS, RESTRICTED_BACKUPS, RESTRICTED_SNAPSHOTS,
};
use basalt_model::project::Project;
use basalt_model::restriction;

use crate::error::Error;

/// Refuses such a setting, unless the `present` project has it.
pub(super) fn check(project: &Project, present: Option<&Project>) -> Result<(), Error> {
    let known = present.map(gaps).unwrap_or_default();
    match gaps(project).into_iter().find(|gap| !known.contains(gap)) {
        Some(why) => Err(Error::invalid("config", why)),
        None => Ok(()),
    }
}

fn gaps(project: &Project) -> Vec<String> {
    let is_set = |key: &str| project.config.contains_key(key);
    // The limits for single pools begin with the same name, and 0 only hides a pool.
    let has_quota = project.config.iter().any(|(key, value)| key.starts_with(LIMITS_DISK.name()) && value != "0");
    if !restriction::restricted(project) || !has_quota {
        return Vec::new();
    }
    let kept = [("snapshots", RESTRICTED_SNAPSHOTS, LIMITS_SNAPSHOTS), ("backups", RESTRICTED_BACKUPS, LIMITS_BACKUPS)];
    kept.into_iter()
        .filter(|(_, key, limit)| !restriction::blocks(project, key) && !is_set(limit.name()))
        .map(|(what, _, limit)| {
            format!("{LIMITS_DISK} does not count the data of {what}: set {limit} too, to bound it")
        })
        .collect()
}
