//! Instances that are deleted while their member is fenced. Their names and addresses are released immediately. Their
//! disks are recorded as leftovers, which the member removes when it returns.

use super::removal::remove;
use crate::instance::Intent;
use crate::{ClusterState, InstanceId, NodeId};

/// Removes a deleted instance if its owner is fenced, and records its disk as a leftover. If the owner is not fenced,
/// the guest may still be running, so the record stays until the owner has terminated it.
pub(super) fn remove_if_owner_is_fenced(state: &mut ClusterState, id: InstanceId) {
    let deleted_instance = state.instances.get(&id).filter(|instance| instance.desired_run.intent == Intent::Deleted);
    let instance_and_owner = deleted_instance.and_then(|instance| Some((instance, instance.placement.owner()?.0)));
    let Some((instance, node)) = instance_and_owner.filter(|(_, node)| state.is_fenced(*node)) else { return };
    let pool = state.root_pool(&instance.project, &instance.spec);
    remove(state, id);
    if let Some(pool) = pool {
        state.leftover_root_disks.insert(id, (node, pool));
    }
}

/// Removes all deleted instances of a fenced member, and records their disks as leftovers.
pub(super) fn remove_deleted_on(state: &mut ClusterState, node: NodeId) {
    for id in state.instances_owned_by(node).map(|instance| instance.id).collect::<Vec<_>>() {
        remove_if_owner_is_fenced(state, id);
    }
}

/// Drops the leftover records of a member that is being removed.
pub(super) fn forget_member(state: &mut ClusterState, node: NodeId) {
    state.leftover_root_disks.retain(|_, (former_owner, _)| *former_owner != node);
}

pub(super) fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
    for (id, (node, _)) in state.leftover_root_disks.iter() {
        if state.instances.contains_key(id) || !state.members.contains_key(node) {
            violations.push(format!("instance {id} is left over on member {node}, and exists or was on another one"));
        }
    }
}
