//! Settings of a restricted project that let it store more than its `limits.disk`, without any bound.

use basalt_model::keys::project::{
    LIMITS_BACKUPS, LIMITS_DISK, LIMITS_SNAPSHOTS, RESTRICTED_BACKUPS, RESTRICTED_SNAPSHOTS,
};
use basalt_model::pool::PoolKind;
use basalt_model::project::Project;
use basalt_model::quota::{self, Resource};
use basalt_model::{ClusterState, restriction};

/// Returns a warning for each such setting that the `present` project does not have.
pub(super) fn warnings(state: &ClusterState, project: &Project, present: Option<&Project>) -> Vec<String> {
    let known = present.map(|present| gaps(state, present)).unwrap_or_default();
    gaps(state, project).into_iter().filter(|gap| !known.contains(gap)).collect()
}

fn gaps(state: &ClusterState, project: &Project) -> Vec<String> {
    let is_set = |key: &str| project.config.contains_key(key);
    if !restriction::restricted(project) || !is_set(LIMITS_DISK.name()) {
        return Vec::new();
    }
    let kept = [("snapshots", RESTRICTED_SNAPSHOTS, LIMITS_SNAPSHOTS), ("backups", RESTRICTED_BACKUPS, LIMITS_BACKUPS)];
    let uncounted = kept
        .into_iter()
        .filter(|(_, key, limit)| !restriction::blocks(project, key) && !is_set(limit.name()))
        .map(|(what, _, limit)| format!("{LIMITS_DISK} does not count the data of {what}: set {limit} to bound it"));
    let open =
        state.pools.values().filter(|pool| pool.kind == PoolKind::Dir && quota::opens_pool(state, project, pool));
    let unenforced = open.map(|pool| {
        let (name, key) = (&pool.name, Resource::DiskIn(pool.name.clone()).key());
        format!(
            "containers can exceed {LIMITS_DISK} in pool {name}, which consists of plain directories: {key}=0 hides it"
        )
    });
    uncounted.chain(unenforced).collect()
}
