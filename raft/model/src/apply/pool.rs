//! Applies the commands for storage pools.

use super::{Outcome, already_exists, check_generation, not_found};
use crate::change::{Change, ProjectObject};
use crate::command::PoolCommand;
use crate::pool::Pool;
use crate::{ClusterState, Generation, PoolName, ProjectName, Rejected};

impl Change for PoolCommand {
    fn apply(&self, state: &mut ClusterState) -> Outcome {
        match self {
            PoolCommand::Add(pool) => {
                if state.pools.contains_key(&pool.name) {
                    return Err(already_exists("storage pool", &pool.name));
                }
                let mut referenced_members = pool.member_config.keys().chain(pool.status.keys());
                if let Some(unknown_member) = referenced_members.find(|node| !state.members.contains_key(*node)) {
                    return Err(not_found("member", unknown_member));
                }
                state.pools.insert(pool.name.clone(), Pool { generation: Generation(1), ..pool.clone() });
                Ok(())
            }
            PoolCommand::Update { name, expected_generation, description, config } => {
                let pool = find_pool_mut(state, name)?;
                check_generation("storage pool", *expected_generation, pool.generation)?;
                pool.description = description.clone();
                pool.config = config.clone();
                pool.generation = pool.generation.next();
                Ok(())
            }
            PoolCommand::SetMemberConfig { name, node, config } => {
                if !state.members.contains_key(node) {
                    return Err(not_found("member", node));
                }
                let pool = find_pool_mut(state, name)?;
                pool.member_config.insert(*node, config.clone());
                pool.generation = pool.generation.next();
                Ok(())
            }
            PoolCommand::Status { name, node, status } => {
                if !state.members.contains_key(node) {
                    return Err(not_found("member", node));
                }
                find_pool_mut(state, name)?.status.insert(*node, status.clone());
                Ok(())
            }
            PoolCommand::Remove(name) => {
                find_pool_mut(state, name)?;
                // A volume that is being deleted needs its pool until the owner has removed it.
                let volume = state.volumes.values().find(|volume| volume.pool == *name);
                let deletion_message = volume.map(|volume| {
                    format!("storage volume {} in storage pool {name} is still being deleted", volume.name)
                });
                let user = state.urls_of_objects_using_pool(name).into_iter().next();
                match user.map(|user| format!("storage pool {name} is used by {user}")).or(deletion_message) {
                    Some(why) => return Err(Rejected::Busy(why)),
                    None => state.pools.remove(name),
                };
                Ok(())
            }
        }
    }

    fn feature_level(&self) -> u32 {
        match self {
            // The feature level that introduced the pool's driver.
            PoolCommand::Add(pool) => pool.kind.required_feature_level(),
            PoolCommand::Update { .. }
            | PoolCommand::SetMemberConfig { .. }
            | PoolCommand::Status { .. }
            | PoolCommand::Remove(_) => 1,
        }
    }

    /// Returns no objects, because pools belong to no project.
    fn project_objects(_: &ClusterState, _: &ProjectName) -> Vec<ProjectObject<Self>> {
        Vec::new()
    }

    fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
        for pool in state.pools.values() {
            if pool.status.keys().any(|node| !state.members.contains_key(node)) {
                violations.push(format!("pool {} has a status from a stranger", pool.name));
            }
        }
    }
}

fn find_pool_mut<'a>(state: &'a mut ClusterState, name: &PoolName) -> Result<&'a mut Pool, Rejected> {
    state.pools.get_mut(name).ok_or_else(|| not_found("storage pool", name))
}
