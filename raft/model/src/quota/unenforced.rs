//! Keeps a tenant from escaping `limits.disk` through a `dir` pool.
//!
//! Such a pool does not limit the root disk of a container, and a filesystem volume only on members with project quotas, which
//! the state does not record. An administrator accepts that by giving the project a limit for the pool. A project that has no
//! other kind of pool is not refused either, as it could run no container at all: the API warns instead.

use std::collections::BTreeMap;

use super::{Resource, hides_pool, stored, volumes};
use crate::instance::Kind;
use crate::level::LEVEL_10;
use crate::pool::{Pool, PoolKind};
use crate::project::Project;
use crate::rejected::{Outcome, invalid};
use crate::volume::{Content, Origin};
use crate::{ClusterState, PoolName, VolumeId, restriction};

/// Whether a project may put new containers and filesystem volumes into a pool.
pub fn opens_pool(state: &ClusterState, project: &Project, pool: &Pool) -> bool {
    !hides_pool(project, &pool.name) && alternative(state, project, pool).is_none()
}

/// Returns a pool that the project has to use instead of this one.
fn alternative<'a>(state: &'a ClusterState, project: &Project, pool: &Pool) -> Option<&'a PoolName> {
    let is_set = |resource: Resource| project.config.contains_key(&resource.key());
    let is_closed = state.feature_level >= LEVEL_10
        && pool.kind == PoolKind::Dir
        && restriction::restricted(project)
        && is_set(Resource::Disk)
        && !is_set(Resource::DiskIn(pool.name.clone()));
    let enforces = |other: &&Pool| is_closed && other.kind != PoolKind::Dir && !hides_pool(project, &other.name);
    state.pools.values().find(enforces).map(|other| &other.name)
}

/// Refuses the disks that are new in such a pool since `before`. Those that are there keep working, and can change members.
pub(super) fn check(before: &ClusterState, state: &ClusterState, project: &Project) -> Outcome {
    let closed = state.pools.values().filter_map(|pool| Some((&pool.name, alternative(state, project, pool)?)));
    let closed: BTreeMap<&PoolName, &PoolName> = closed.collect();
    if closed.is_empty() {
        return Ok(());
    }
    let former = file_systems(before, project);
    for (place, what) in file_systems(state, project) {
        let pool = &place.1;
        if let Some(other) = closed.get(pool).filter(|_| !former.contains_key(&place)) {
            let key = Resource::DiskIn(pool.clone()).key();
            let why = format!(
                "pool {pool} consists of plain directories, and may not enforce the size of {what}: use pool {other}, or \
                 allow this one by setting {key} on project {:?}",
                project.name.as_str()
            );
            return Err(invalid(&Resource::Disk.key(), why));
        }
    }
    Ok(())
}

/// Describes the root disks of a project's containers and its filesystem volumes, by the pool that they are in or move to.
fn file_systems(state: &ClusterState, project: &Project) -> BTreeMap<(VolumeId, PoolName), String> {
    let mut all = BTreeMap::new();
    for instance in state.instances.values().filter(|instance| instance.spec.kind == Kind::Container) {
        let planned = instance.placement.moving().map(|moving| (&moving.plan.project, &moving.plan.spec));
        let specs = planned.into_iter().chain([(&instance.project, &instance.spec)]);
        for pool in specs.filter(|(of, _)| **of == project.name).filter_map(|(of, spec)| state.root_pool(of, spec)) {
            all.insert((instance.id.into(), pool), format!("container {:?}", instance.name.as_str()));
        }
    }
    for volume in volumes(state, &project.name, &Resource::Disk) {
        if volume.content == Content::Files && volume.origin != Origin::Abandoned {
            let id = stored::predecessor(state, volume).unwrap_or(volume).id;
            all.insert((id, volume.pool.clone()), format!("storage volume {:?}", volume.name.as_str()));
        }
    }
    all
}
