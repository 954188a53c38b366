//! Instances that are deleted while their member is off. Their names and addresses are free at once, and the member removes
//! their disks when it is back.

use super::removal::remove;
use crate::instance::Intent;
use crate::{ClusterState, InstanceId, NodeId};

/// Removes a deleted instance if its owner is fenced. Any other may still be running, and stays until its owner has
/// terminated it.
pub(super) fn leave(state: &mut ClusterState, id: InstanceId) {
    let deleted = state.instances.get(&id).filter(|instance| instance.run.intent == Intent::Deleted);
    let owner = deleted.and_then(|instance| Some((instance, instance.placement.owner()?.0)));
    let Some((instance, node)) = owner.filter(|(_, node)| state.is_fenced(*node)) else { return };
    let pool = state.root_pool(&instance.project, &instance.spec);
    remove(state, id);
    if let Some(pool) = pool {
        state.leftovers.insert(id, (node, pool));
    }
}

/// The same for all deleted instances of a member.
pub(super) fn leave_all(state: &mut ClusterState, node: NodeId) {
    for id in state.assigned_to(node).map(|instance| instance.id).collect::<Vec<_>>() {
        leave(state, id);
    }
}

/// Forgets the leftovers of a member that is removed.
pub(super) fn end_all(state: &mut ClusterState, node: NodeId) {
    state.leftovers.retain(|_, (holder, _)| *holder != node);
}

pub(super) fn broken(state: &ClusterState, broken: &mut Vec<String>) {
    for (id, (node, _)) in state.leftovers.iter() {
        if state.instances.contains_key(id) || !state.members.contains_key(node) {
            broken.push(format!("instance {id} is left over on member {node}, and exists or was on another one"));
        }
    }
}
