//! Chooses the successors of a lost member: the members that take over its instances. A successor needs a standby copy
//! of the instance, or access to its shared pool, and capacity for it. Newer copies are preferred.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use basalt_model::instance::Instance;
use basalt_model::keys::instance::BOOT_AUTOSTART_PRIORITY;
use basalt_model::port::Liveness;
use basalt_model::volume::InstanceGroup;
use basalt_model::{ClusterState, InstanceId, NodeId};

use crate::capacity::ClusterCapacity;
use crate::evacuate::unpinned_placement_target;
use crate::layers::Profiles;
use crate::score::Score;
use crate::{Request, filter, group};

/// Ages of copies are compared in steps of this many seconds.
const AGE_STEP_SECONDS: u64 = 30;

/// Returns the `copies` argument of [`choose_successors`] for instances on shared storage: every possible successor,
/// with age 0.
pub fn successor_candidates_on_shared_storage(
    view: &ClusterState,
    lost_instances: &[&Instance],
) -> BTreeMap<InstanceId, Vec<(NodeId, u64)>> {
    let shared_instances = lost_instances
        .iter()
        .filter(|instance| view.has_only_shared_volumes(instance))
        .flat_map(|instance| view.instance_group_of(instance).instances);
    let copies_of = |instance| view.takeover_candidates(instance).into_iter().map(|node| (node, 0)).collect();
    shared_instances.map(|instance| (instance.id, copies_of(instance))).collect()
}

/// Returns a member for each instance, or why there is none. Instances with a higher `boot.autostart.priority` get
/// capacity first. `copies` lists the members that keep copies, with the copies' ages in seconds. If an operator has
/// confirmed a plan, the planned member is preferred.
pub fn choose_successors(
    view: &ClusterState,
    liveness: &dyn Liveness,
    lost_instances: &[&Instance],
    copies: &BTreeMap<InstanceId, Vec<(NodeId, u64)>>,
) -> Vec<(InstanceId, Result<NodeId, String>)> {
    let (ids, requests) = takeover_requests(view, lost_instances);
    let mut capacity = ClusterCapacity::new(view, liveness, &requests);
    let mut group_successors = BTreeMap::new();
    let choose = |(id, request): (InstanceId, Request)| {
        let group = view.instances.get(&id).map(|instance| view.instance_group_of(instance));
        if let Some(reason) = group.as_ref().and_then(|group| view.standby_copy_blocker(group)) {
            return (id, Err(reason));
        }
        if let Some(group) = group.filter(InstanceGroup::has_several_instances) {
            let successor = group_successors
                .entry(group.first().id)
                .or_insert_with(|| choose_group_successor(&mut capacity, &group, copies));
            return (id, successor.clone());
        }
        let copy_ages = copies.get(&id).map(Vec::as_slice).unwrap_or_default();
        let planned_member = view.instances.get(&id).and_then(|instance| view.planned_member(instance));
        if let Some(copy) = copy_ages.iter().find(|(copy_holder, _)| Some(*copy_holder) == planned_member)
            && let Ok(node) = choose_successor(&mut capacity, &request, &[*copy])
        {
            return (id, Ok(node));
        }
        (id, choose_successor(&mut capacity, &request, copy_ages))
    };
    ids.into_iter().zip(requests).map(choose).collect()
}

/// Returns the member that takes over all instances of a group (instances that share storage volumes), the stopped ones
/// included.
fn choose_group_successor(
    capacity: &mut ClusterCapacity<'_>,
    group: &InstanceGroup<'_>,
    copies: &BTreeMap<InstanceId, Vec<(NodeId, u64)>>,
) -> Result<NodeId, String> {
    let oldest_copy_age = |node: NodeId| {
        group.instances.iter().try_fold(0, |oldest: u64, instance| {
            let (_, age) = copies.get(&instance.id)?.iter().find(|(copy_holder, _)| *copy_holder == node)?;
            Some(oldest.max(age / AGE_STEP_SECONDS))
        })
    };
    let (_, requests) = takeover_requests(capacity.view, &group.instances);
    let planned_member = capacity.view.planned_member(group.first());
    // The lowest rank wins: the planned member first, then those with the newest copies.
    let rank = |node: NodeId| oldest_copy_age(node).map(|age| if Some(node) == planned_member { 0 } else { age + 1 });
    group::allocate(capacity, &requests, rank).map_err(|reasons| match reasons.is_empty() {
        true => "no member that is online has copies of all instances that share its storage volumes".to_owned(),
        false => reasons.join("; "),
    })
}

/// Returns the ids and the placement requests of the instances, both in the order in which the instances are taken
/// over.
pub(crate) fn takeover_requests(view: &ClusterState, lost_instances: &[&Instance]) -> (Vec<InstanceId>, Vec<Request>) {
    let profiles = Profiles::of(view);
    let prioritised_request = |instance: &&Instance| {
        // The layers of the configuration are the instance's own spec and its profiles.
        let layers = profiles.layers(instance);
        let priority = BOOT_AUTOSTART_PRIORITY.read(layers.value(BOOT_AUTOSTART_PRIORITY.name()));
        let request = Request {
            // If the user has bound the instance to one member, any member is allowed instead.
            placement_target: unpinned_placement_target(&instance.placement_target),
            excluded_member: instance.placement.owner().map(|(owner, _)| owner),
            // The standby copy already occupies its disk space.
            root_disk_bytes: None,
            ..Request::from_layers(view, instance, &layers)
        };
        let copied_volumes = view.volumes_of(instance);
        (Reverse(priority), instance.id, request.with_volumes(&copied_volumes))
    };
    let mut requests: Vec<_> = lost_instances.iter().map(prioritised_request).collect();
    requests.sort_by_key(|(priority, id, _)| (*priority, *id));
    requests.into_iter().map(|(_, id, request)| (id, request)).unzip()
}

/// Returns the member that takes over, or why there is none. `copy_ages` lists the members that keep copies, with the
/// copies' ages in seconds.
pub(crate) fn choose_successor(
    capacity: &mut ClusterCapacity<'_>,
    request: &Request,
    copy_ages: &[(NodeId, u64)],
) -> Result<NodeId, String> {
    let copy_age_on = |node: NodeId| {
        copy_ages.iter().find(|(copy_holder, _)| *copy_holder == node).map(|(_, age)| *age / AGE_STEP_SECONDS)
    };
    let candidates = (0..capacity.candidates.len())
        .filter_map(|index| Some((index, copy_age_on(capacity.candidates[index].member.id)?)));
    let eligible_candidates =
        candidates.filter(|(index, _)| filter::check(capacity.view, &capacity.candidates[*index], request).is_ok());
    let best_candidate = eligible_candidates
        .min_by_key(|(index, age)| (*age, Score::of(capacity, &capacity.candidates[*index], request)));
    let Some((index, _)) = best_candidate else { return Err(refusal(capacity, request, copy_ages)) };
    capacity.allocate(index, request);
    Ok(capacity.candidates[index].member.id)
}

fn refusal(capacity: &ClusterCapacity<'_>, request: &Request, copy_ages: &[(NodeId, u64)]) -> String {
    let reasons = capacity
        .candidates
        .iter()
        .filter(|candidate| copy_ages.iter().any(|(copy_holder, _)| *copy_holder == candidate.member.id));
    let reasons = reasons.filter_map(|candidate| {
        let reason = filter::check(capacity.view, candidate, request).err()?;
        Some(reason.to_problem(candidate.member.name.as_str()).to_string())
    });
    let reasons: Vec<String> = reasons.collect();
    if reasons.is_empty() { "no member that is online has a copy of it".to_owned() } else { reasons.join("; ") }
}

#[cfg(test)]
mod tests {
    use basalt_model::instance::Placement;
    use basalt_model::member::Health;
    use basalt_model::pool::{Pool, PoolStatus};
    use basalt_model::port::Load;
    use basalt_model::testing::{self, map};
    use basalt_model::{Epoch, Timestamp};

    use super::*;

    struct UnknownLoads;

    impl Liveness for UnknownLoads {
        fn load(&self, _: NodeId) -> Option<Load> {
            None
        }
    }

    /// Returns a cluster of three members with 8 GiB of memory each, and the instances of the first member, which is
    /// offline. `lost` gives the name, memory limit and start priority of each instance.
    fn cluster(lost: &[(&str, &str, &str)]) -> (ClusterState, Vec<Instance>) {
        let mut state = ClusterState::default();
        let mut status = BTreeMap::new();
        for id in [1, 2, 3].map(NodeId) {
            let mut member = testing::member(id, &format!("node{id}"));
            member.announced.engine_versions = map(&[("container", "lxc")]);
            member.announced.memory_bytes = 8 << 30;
            if id == NodeId(1) {
                member.health = Health::Offline { since: Timestamp(1) };
            }
            status.insert(id, PoolStatus::Ready { total_bytes: 1 << 40 });
            state.members.insert(id, member);
        }
        let pool = Pool { status, ..testing::pool("default") };
        state.pools.insert(pool.name.clone(), pool);
        let instances = lost.iter().map(|(name, memory, priority)| {
            let mut instance = testing::instance(name);
            instance.spec.profiles.clear();
            instance.spec.devices = testing::root_disk("default");
            instance.spec.config = map(&[("limits.memory", *memory), ("boot.autostart.priority", *priority)]);
            instance.placement = Placement::On { node: NodeId(1), epoch: Epoch(1) };
            state.instances.insert(instance.id, instance.clone());
            instance
        });
        let instances = instances.collect();
        (state, instances)
    }

    #[test]
    fn the_newest_copy_starts_where_there_is_space() {
        let (state, lost) = cluster(&[("a", "6GiB", "0"), ("b", "6GiB", "9"), ("c", "1GiB", "0"), ("d", "1GiB", "0")]);
        let [a, b, c, d] = [0, 1, 2, 3].map(|at: usize| lost[at].id);
        let two = NodeId(2);
        let three = NodeId(3);
        let copies = BTreeMap::from([
            (a, vec![(two, 0), (three, 600)]),
            (b, vec![(two, 0), (three, 600)]),
            (c, vec![(three, 600), (two, 5)]),
        ]);
        let lost: Vec<&Instance> = lost.iter().collect();
        let chosen: BTreeMap<_, _> = choose_successors(&state, &UnknownLoads, &lost, &copies).into_iter().collect();
        assert_eq!(chosen[&b], Ok(two), "it has the higher priority");
        assert_eq!(chosen[&a], Ok(three), "there is no room on the other member any more");
        assert_eq!(chosen[&c], Ok(two));
        assert!(chosen[&d].as_ref().is_err_and(|why| why.contains("no member")), "{:?}", chosen[&d]);
    }
}
