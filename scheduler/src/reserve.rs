//! Checks whether there is enough spare memory for failover: for each member, whether the others have capacity for its
//! instances if it is lost.
//!
//! The check uses committed memory (the sum of the instances' limits), and not the current usage. Otherwise, the
//! warning about a shortage would come and go with the load.

use std::collections::BTreeMap;

use basalt_model::instance::{Instance, Intent, Placement};
use basalt_model::port::{Liveness, Load};
use basalt_model::{ClusterState, InstanceId, NodeId};

use crate::capacity::ClusterCapacity;
use crate::takeover::{choose_successor, takeover_requests};
use crate::{Reason, Request, filter};

/// A [`Liveness`] that reports no load, so that only committed resources count.
struct NoLoad;

impl Liveness for NoLoad {
    fn load(&self, _: NodeId) -> Option<Load> {
        None
    }
}

/// Returns the members whose loss would leave instances down due to insufficient memory elsewhere, with those
/// instances. Only instances with automatic failover count, and only one member is lost at a time.
pub fn memory_shortages(view: &ClusterState) -> BTreeMap<NodeId, Vec<InstanceId>> {
    let needs_failover_memory = |instance: &&Instance| match instance.placement {
        Placement::On { node, .. } => {
            let should_run = matches!(instance.desired_run.intent, Intent::Running | Intent::Frozen);
            // A guarded instance has automatic failover: its owner kills the guest when the owner's lease ends.
            instance.is_lease_guarded() && should_run && view.is_online(node)
        }
        Placement::Unplaced { .. } | Placement::Moving(_) => false,
    };
    let failover_instances: Vec<&Instance> = view.instances.values().filter(needs_failover_memory).collect();
    if failover_instances.is_empty() {
        return BTreeMap::new();
    }
    let (ids, requests) = takeover_requests(view, &failover_instances);
    let initial_capacity = ClusterCapacity::new(view, &NoLoad, &requests);
    let mut requests_by_owner: BTreeMap<NodeId, Vec<(InstanceId, Request)>> = BTreeMap::new();
    for (id, request) in ids.into_iter().zip(requests) {
        if let Some(owner) = request.owner {
            requests_by_owner.entry(owner).or_default().push((id, request));
        }
    }
    let shortages = requests_by_owner.into_iter().map(|(owner, lost_instances)| {
        let mut capacity = initial_capacity.clone();
        let id_if_stranded =
            |(id, request): (InstanceId, Request)| lacks_failover_memory(&mut capacity, id, &request).then_some(id);
        (owner, lost_instances.into_iter().filter_map(id_if_stranded).collect::<Vec<_>>())
    });
    shortages.filter(|(_, instances)| !instances.is_empty()).collect()
}

/// Simulates the failover of an instance. Returns whether it fails because a member that could take it over lacks the
/// memory.
fn lacks_failover_memory(capacity: &mut ClusterCapacity<'_>, id: InstanceId, request: &Request) -> bool {
    let successors = capacity.view.instances.get(&id).map(|instance| capacity.view.takeover_candidates(instance));
    // Successors are the members that have the data to take the instance over. The simulation treats all their standby
    // copies as up to date, with the age 0.
    let copy_ages: Vec<(NodeId, u64)> = successors.into_iter().flatten().map(|node| (node, 0)).collect();
    if choose_successor(capacity, request, &copy_ages).is_ok() {
        return false;
    }
    let mut copy_holders =
        capacity.candidates.iter().filter(|candidate| copy_ages.iter().any(|(node, _)| *node == candidate.member.id));
    copy_holders.any(|candidate| {
        matches!(
            filter::check(capacity.view, candidate, request),
            Err(Reason::Memory { .. } | Reason::HugePages { .. })
        )
    })
}

#[cfg(test)]
mod tests {
    use basalt_model::member::Health;
    use basalt_model::pool::{Pool, PoolStatus};
    use basalt_model::testing::{self, map};
    use basalt_model::{Epoch, Timestamp};

    use super::*;

    /// Returns three members of 8 GiB each. An instance is given as its name, its owner, the member with its standby
    /// copy, and its memory limit.
    fn cluster(instances: &[(&str, u64, u64, &str)]) -> ClusterState {
        let mut state = ClusterState::default();
        for id in [1, 2, 3].map(NodeId) {
            let mut member = testing::member(id, &format!("node{id}"));
            member.announced.engine_versions = map(&[("container", "lxc")]);
            member.announced.memory_bytes = 8 << 30;
            state.members.insert(id, member);
        }
        let status = [1, 2, 3].map(|id| (NodeId(id), PoolStatus::Ready { total_bytes: 1 << 40 })).into();
        let pool = Pool { status, ..testing::pool("default") };
        state.pools.insert(pool.name.clone(), pool);
        for (name, owner, standby_member, memory) in instances {
            let mut instance = testing::instance(name);
            instance.spec.profiles.clear();
            instance.spec.devices = testing::root_disk("default");
            instance.spec.config = map(&[("limits.memory", *memory)]);
            instance.desired_run.intent = Intent::Running;
            instance.placement = Placement::On { node: NodeId(*owner), epoch: Epoch(1) };
            instance.pending.lease_guard_epoch = Some(Epoch(1));
            state.standby_members.insert(instance.id, [NodeId(*standby_member)].into());
            state.instances.insert(instance.id, instance);
        }
        state
    }

    fn stranded_names_by_member(state: &ClusterState) -> Vec<(u64, Vec<String>)> {
        let name = |id: &InstanceId| state.instances.get(id).unwrap().name.to_string();
        memory_shortages(state).iter().map(|(node, ids)| (node.0, ids.iter().map(name).collect())).collect()
    }

    #[test]
    fn the_loss_of_each_member_is_checked_separately() {
        let mut state = cluster(&[("a", 1, 2, "3GiB"), ("b", 1, 2, "3GiB"), ("c", 2, 3, "2GiB"), ("d", 3, 1, "2GiB")]);
        assert!(stranded_names_by_member(&state).is_empty());
        let mut extra_instance = testing::instance("more");
        extra_instance.spec.config = map(&[("limits.memory", "1GiB")]);
        extra_instance.placement = Placement::On { node: NodeId(2), epoch: Epoch(1) };
        state.instances.insert(extra_instance.id, extra_instance);
        assert_eq!(stranded_names_by_member(&state), [(1, vec!["b".to_owned()])], "there is room for one of both");
        let mut lost = state.members.get(&NodeId(1)).unwrap().clone();
        lost.health = Health::Offline { since: Timestamp(1) };
        state.members.insert(lost.id, lost);
        // A member that is already offline is not checked.
        assert!(stranded_names_by_member(&state).is_empty(), "that is not in reserve any more, but in use");
    }

    #[test]
    fn only_instances_with_failover_need_spare_memory() {
        for has_failover in [true, false] {
            let mut state = cluster(&[("a", 1, 2, "6GiB"), ("b", 2, 3, "6GiB")]);
            let id = testing::instance("a").id;
            state.instances.get_mut(&id).unwrap().pending.lease_guard_epoch = has_failover.then_some(Epoch(1));
            let expected = if has_failover { vec![(1, vec!["a".to_owned()])] } else { Vec::new() };
            assert_eq!(stranded_names_by_member(&state), expected);
        }
    }
}
