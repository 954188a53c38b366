//! Keeps a tenant from escaping `limits.disk` through a `dir` pool.
//!
//! A `dir` pool does not limit the root disk of a container. It limits a filesystem volume only on members whose file
//! system has ext4 or XFS project quotas, which the state does not record. At feature level 10, a `dir` pool is still
//! allowed if the project has a limit for that pool, or if no other kind of pool is available.

use std::collections::BTreeMap;

use super::{Resource, counted_volumes, has_disk_quota, hides_pool, stored};
use crate::instance::Kind;
use crate::level::{LEVEL_10, LEVEL_11};
use crate::pool::Pool;
use crate::project::Project;
use crate::rejected::{Outcome, invalid};
use crate::volume::{Content, Origin};
use crate::{ClusterState, PoolName, VolumeId, restriction};

/// Whether a project may put new containers and filesystem volumes into a pool.
pub fn allows_pool(state: &ClusterState, project: &Project, pool: &Pool) -> bool {
    let is_forbidden = if state.feature_level >= LEVEL_11 {
        escapes_quota(project, pool)
    } else {
        required_alternative_pool(state, project, pool).is_some()
    };
    // A limit of zero hides a pool from a project.
    !hides_pool(project, &pool.name) && !is_forbidden
}

/// Whether a tenant could store more in a pool than its quota allows.
fn escapes_quota(project: &Project, pool: &Pool) -> bool {
    !pool.kind.enforces_file_system_size() && restriction::is_restricted(project) && has_disk_quota(project, &pool.name)
}

/// Returns a pool that the project has to use instead of this one, at feature level 10.
fn required_alternative_pool<'a>(state: &'a ClusterState, project: &Project, pool: &Pool) -> Option<&'a PoolName> {
    let is_set = |resource: Resource| project.config.contains_key(&resource.limit_key());
    let is_forbidden = state.feature_level >= LEVEL_10
        && !pool.kind.enforces_file_system_size()
        && restriction::is_restricted(project)
        && is_set(Resource::Disk)
        && !is_set(Resource::DiskIn(pool.name.clone()));
    let is_alternative =
        |other: &&Pool| is_forbidden && other.kind.enforces_file_system_size() && !hides_pool(project, &other.name);
    state.pools.values().find(is_alternative).map(|other| &other.name)
}

/// Refuses disks that were added since `old_state` to a pool that cannot enforce the project's quota. Existing disks
/// keep working, and can move to other members. A new quota is refused if it would cover a disk in such a pool.
pub(super) fn check(old_state: &ClusterState, state: &ClusterState, project: &Project) -> Outcome {
    if state.feature_level < LEVEL_11 {
        return check_at_level_10(old_state, state, project);
    }
    if !state.pools.values().any(|pool| escapes_quota(project, pool)) {
        return Ok(());
    }
    let old_file_systems = file_systems(old_state, project);
    for (volume_and_pool, description) in file_systems(state, project) {
        let Some(pool) = state.pools.get(&volume_and_pool.1).filter(|pool| escapes_quota(project, pool)) else {
            continue;
        };
        let had_unenforced_quota =
            old_state.projects.get(&project.name).is_some_and(|old_project| escapes_quota(old_project, pool));
        if had_unenforced_quota && old_file_systems.contains_key(&volume_and_pool) {
            continue;
        }
        let is_alternative =
            |other: &&Pool| allows_pool(state, project, other) && other.kind.enforces_file_system_size();
        let alternative = match state.pools.values().find(is_alternative) {
            Some(other) => format!("pool {}", other.name),
            None => "a ZFS or Btrfs pool".to_owned(),
        };
        let pool_key = Resource::DiskIn(pool.name.clone()).limit_key();
        let key = if project.config.contains_key(&pool_key) { pool_key } else { Resource::Disk.limit_key() };
        let why = format!(
            "pool {} consists of plain directories, and cannot enforce the size of {description}: use {alternative}, or leave \
             project {:?} without this limit",
            pool.name,
            project.name.as_str()
        );
        return Err(invalid(&key, why));
    }
    Ok(())
}

fn check_at_level_10(old_state: &ClusterState, state: &ClusterState, project: &Project) -> Outcome {
    let alternatives =
        state.pools.values().filter_map(|pool| Some((&pool.name, required_alternative_pool(state, project, pool)?)));
    let alternatives: BTreeMap<&PoolName, &PoolName> = alternatives.collect();
    if alternatives.is_empty() {
        return Ok(());
    }
    let old_file_systems = file_systems(old_state, project);
    for (volume_and_pool, description) in file_systems(state, project) {
        let pool = &volume_and_pool.1;
        if let Some(alternative) = alternatives.get(pool)
            && !old_file_systems.contains_key(&volume_and_pool)
        {
            let key = Resource::DiskIn(pool.clone()).limit_key();
            let why = format!(
                "pool {pool} consists of plain directories, and may not enforce the size of {description}: use pool {alternative}, or \
                 allow this one by setting {key} on project {:?}",
                project.name.as_str()
            );
            return Err(invalid(&Resource::Disk.limit_key(), why));
        }
    }
    Ok(())
}

/// Describes the root disks of a project's containers and its filesystem volumes, by their current or planned pool.
fn file_systems(state: &ClusterState, project: &Project) -> BTreeMap<(VolumeId, PoolName), String> {
    let mut descriptions = BTreeMap::new();
    for instance in state.instances.values().filter(|instance| instance.spec.kind == Kind::Container) {
        let planned_spec =
            instance.placement.current_move().map(|current_move| (&current_move.plan.project, &current_move.plan.spec));
        let specs = planned_spec.into_iter().chain([(&instance.project, &instance.spec)]);
        for pool in specs
            .filter(|(spec_project, _)| **spec_project == project.name)
            .filter_map(|(spec_project, spec)| state.root_pool(spec_project, spec))
        {
            descriptions.insert((instance.id.into(), pool), format!("container {:?}", instance.name.as_str()));
        }
    }
    for volume in counted_volumes(state, &project.name, &Resource::Disk) {
        // An abandoned volume is a disk that its former owner has kept after a failover.
        if volume.content == Content::Files && volume.origin != Origin::Abandoned {
            // A volume that is the destination of a move counts under the id of the volume that it replaces.
            let id = stored::predecessor(state, volume).unwrap_or(volume).id;
            descriptions.insert((id, volume.pool.clone()), format!("storage volume {:?}", volume.name.as_str()));
        }
    }
    descriptions
}
