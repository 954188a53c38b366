//! Records which members keep standby copies of each instance.

use std::collections::BTreeSet;

use super::lookup::find_active_instance;
use super::{Outcome, not_found};
use crate::{ClusterState, InstanceId, NodeId, Rejected};

/// Sets the members that keep a copy of an instance, as the leader has chosen them.
pub(super) fn set(state: &mut ClusterState, id: InstanceId, nodes: &BTreeSet<NodeId>) -> Outcome {
    let instance = find_active_instance(state, id)?;
    if let Some(unknown_member) = nodes.iter().find(|node| !state.members.contains_key(*node)) {
        return Err(not_found("member", unknown_member));
    }
    // The owner cannot keep a standby copy. If it is among `nodes`, or if there is no owner, the choice is outdated.
    match instance.placement.owner() {
        Some((owner, _)) if !nodes.contains(&owner) => {}
        Some(_) | None => return Err(Rejected::Stale(format!("instance {} has another home", instance.name))),
    }
    if nodes.is_empty() {
        state.standby_members.remove(&id);
    } else {
        state.standby_members.insert(id, nodes.clone());
    }
    Ok(())
}

/// Records that a member no longer keeps a standby copy of an instance, for example because it is now the owner.
pub(super) fn remove_copy(state: &mut ClusterState, id: InstanceId, node: NodeId) {
    let Some(nodes) = state.standby_members.get_mut(&id) else { return };
    nodes.remove(&node);
    if nodes.is_empty() {
        state.standby_members.remove(&id);
    }
}

/// Drops the records of all standby copies that a member keeps, because the member is being removed.
pub(super) fn remove_copies_on(state: &mut ClusterState, node: NodeId) {
    for id in state.standby_instances_on(node).collect::<Vec<_>>() {
        remove_copy(state, id, node);
    }
}

pub(super) fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
    for (id, nodes) in state.standby_members.iter() {
        let owner = state.instances.get(id).and_then(|instance| instance.placement.owner());
        let excludes_owner = owner.is_some_and(|(owner, _)| !nodes.contains(&owner));
        if !excludes_owner || nodes.is_empty() || !nodes.iter().all(|node| state.members.contains_key(node)) {
            violations.push(format!("members {nodes:?} keep copies of instance {id}, and cannot"));
        }
    }
}
