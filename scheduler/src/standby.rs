//! Chooses the members that keep standby copies. Each instance gets the number of copies that
//! `replication.targets` specifies, if possible outside its own failure domain.
//!
//! A copy stays on its member as long as possible, because a new one needs a full transfer. A copy on an offline member
//! is replaced after a while, if another member can take it.
//!
//! Instances that share storage volumes get the same members, because only a member with copies of all of them can take
//! over.
//!
//! While an instance's owner is offline, its copies are left unchanged: no new copy could be created, and any of them
//! may be the last one.

use std::collections::{BTreeMap, BTreeSet};

use basalt_model::instance::{Instance, Intent, Placement};
use basalt_model::keys::instance::REPLICATION_TARGETS;
use basalt_model::member::Health;
use basalt_model::port::Liveness;
use basalt_model::{ClusterState, InstanceId, NodeId, Timestamp};

use crate::capacity::{Candidate, ClusterCapacity};
use crate::evacuate::unpinned_placement_target;
use crate::layers::Profiles;
use crate::{Request, Unplaceable, filter};

/// Seconds that a member may be offline before its copies are made elsewhere.
const OFFLINE_TIMEOUT_SECONDS: u64 = 600;

/// The members assigned to keep copies of an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Standbys {
    pub id: InstanceId,
    pub nodes: BTreeSet<NodeId>,
    /// Why there are fewer members than the instance's configuration asks for.
    pub shortfall_reason: Option<String>,
}

/// Returns the instances whose copies are not where they should be, or that have too few.
pub fn plan_standbys(view: &ClusterState, liveness: &dyn Liveness, now: Timestamp) -> Vec<Standbys> {
    let profiles = Profiles::of(view);
    let owner_and_copy_count = |instance: &Instance| {
        let Placement::On { node, .. } = instance.placement else { return None };
        if !view.is_online(node) {
            return None;
        }
        // The layers are the instance's own configuration and, below it, the configurations of its profiles.
        let copy_count = REPLICATION_TARGETS.read(profiles.layers(instance).value(REPLICATION_TARGETS.name()));
        // An instance in a shared pool gets no copies, because they would be in the same storage as the original.
        let copy_count = if copy_count > 0 && view.is_shared_volume(instance.id) { 0 } else { copy_count };
        let is_affected = copy_count > 0 || view.standby_members.contains_key(&instance.id);
        (is_affected && instance.has_root_volume() && instance.desired_run.intent != Intent::Deleted)
            .then_some((node, copy_count))
    };
    let mut instances: Vec<_> = view.instances.values().filter_map(|i| Some((i, owner_and_copy_count(i)?))).collect();
    if instances.is_empty() {
        return Vec::new();
    }
    let mut copies_by_member: BTreeMap<NodeId, u64> = BTreeMap::new();
    for node in view.standby_members.values().flatten() {
        *copies_by_member.entry(*node).or_default() += 1;
    }
    let placement_requests: [Request; 0] = [];
    let capacity = ClusterCapacity::new(view, liveness, &placement_requests);
    let mut planner = Planner { capacity, copy_counts: copies_by_member, now };
    // Instances with copies come first, so that an instance that joins a group gets the group's members.
    instances.sort_by_key(|(instance, _)| !view.standby_members.contains_key(&instance.id));
    let mut members_by_group: BTreeMap<InstanceId, Vec<NodeId>> = BTreeMap::new();
    let plans = instances.into_iter().map(|(instance, (owner, copy_count))| {
        let group = view.instance_group_of(instance);
        let mut request = Request {
            // The placement target is the member or cluster group that the user chose for the instance. If it is a
            // single member, the copy may be on any member.
            placement_target: unpinned_placement_target(&instance.placement_target),
            excluded_member: Some(owner),
            // A standby copy needs no memory.
            memory_limit: None,
            ..Request::from_layers(view, instance, &profiles.layers(instance))
        };
        if group.volumes.is_empty() {
            // Volumes that are not copied with the instance do not restrict where its copy is kept.
            request.volumes.clear();
        }
        let group_members = members_by_group.entry(group.first().id).or_default();
        let plan = planner.plan(instance.id, owner, copy_count, &request.with_volumes(&group.volumes), group_members);
        if group_members.is_empty() {
            group_members.extend(&plan.nodes);
        }
        plan
    });
    plans
        .filter(|plan| {
            plan.shortfall_reason.is_some() || !plan.nodes.iter().copied().eq(view.standby_members_of(plan.id))
        })
        .collect()
}

struct Planner<'a> {
    capacity: ClusterCapacity<'a>,
    /// Number of copies on each member.
    copy_counts: BTreeMap<NodeId, u64>,
    now: Timestamp,
}

impl Planner<'_> {
    /// Chooses `copy_count` members for an instance. Prefers `group_members`, which keep copies of other instances of
    /// its group.
    fn plan(
        &mut self,
        id: InstanceId,
        owner: NodeId,
        copy_count: usize,
        request: &Request,
        group_members: &[NodeId],
    ) -> Standbys {
        let (mut available_members, lost_members): (Vec<_>, Vec<_>) =
            self.capacity.view.standby_members_of(id).partition(|node| self.is_available(*node));
        for candidate in
            self.capacity.candidates.iter().filter(|candidate| group_members.contains(&candidate.member.id))
        {
            if !available_members.contains(&candidate.member.id)
                && filter::check(self.capacity.view, candidate, request).is_ok()
            {
                available_members.push(candidate.member.id);
            }
        }
        available_members
            .sort_by_key(|node| (!group_members.contains(node), self.domain(*node) == self.domain(owner), *node));
        let mut nodes: BTreeSet<NodeId> = available_members.into_iter().take(copy_count).collect();
        while nodes.len() < copy_count {
            let Some(node) = self.best_member(owner, &nodes, request) else { break };
            *self.copy_counts.entry(node).or_default() += 1;
            nodes.insert(node);
        }
        let refusal = (nodes.len() < copy_count).then(|| self.refusal(&nodes, request));
        let missing_count = copy_count - nodes.len();
        // Keep the copies on offline members for which there is no replacement: those members may return.
        nodes.extend(lost_members.into_iter().take(missing_count));
        Standbys { id, nodes, shortfall_reason: refusal }
    }

    fn is_available(&self, node: NodeId) -> bool {
        self.capacity.view.members.get(&node).is_some_and(|member| match member.health {
            Health::Online => true,
            Health::Offline { since } => self.now < since.plus_secs(OFFLINE_TIMEOUT_SECONDS),
        })
    }

    /// Returns the index of a member's failure domain.
    fn domain(&self, node: NodeId) -> Option<usize> {
        self.capacity
            .candidates
            .iter()
            .find(|candidate| candidate.member.id == node)
            .map(|candidate| candidate.domain_index)
    }

    /// Returns the best member for another copy: in a failure domain of its own, and with few other copies.
    fn best_member(&self, owner: NodeId, chosen_members: &BTreeSet<NodeId>, request: &Request) -> Option<NodeId> {
        let used_domains: BTreeSet<_> =
            chosen_members.iter().chain([&owner]).filter_map(|node| self.domain(*node)).collect();
        let fits = |candidate: &&Candidate<'_>| {
            !chosen_members.contains(&candidate.member.id)
                && filter::check(self.capacity.view, candidate, request).is_ok()
        };
        let rank = |candidate: &&Candidate<'_>| {
            let node = candidate.member.id;
            (used_domains.contains(&candidate.domain_index), self.copy_counts.get(&node).copied().unwrap_or(0), node)
        };
        self.capacity.candidates.iter().filter(fits).min_by_key(rank).map(|candidate| candidate.member.id)
    }

    /// Returns a message that explains why the members other than `chosen_members` cannot keep a copy.
    fn refusal(&self, chosen_members: &BTreeSet<NodeId>, request: &Request) -> String {
        let other_candidates =
            self.capacity.candidates.iter().filter(|candidate| !chosen_members.contains(&candidate.member.id));
        let reasons = other_candidates.filter_map(|candidate| {
            let reason = filter::check(self.capacity.view, candidate, request).err()?;
            Some((candidate.member.name.clone(), reason))
        });
        Unplaceable { name: request.name.clone(), reasons: reasons.collect() }.to_string()
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::instance::{Phase, Report};
    use basalt_model::pool::{Pool, PoolStatus};
    use basalt_model::port::Load;
    use basalt_model::{Epoch, Generation, testing};

    use super::*;

    struct NoLoadReports;

    impl Liveness for NoLoadReports {
        fn load(&self, _: NodeId) -> Option<Load> {
            None
        }
    }

    /// Returns a cluster with one member for each entry of `domains`, in that failure domain. Member 1 owns an instance
    /// with `replication.targets` set to `targets`. `kept` has the ids of the members that already keep copies of it.
    fn cluster(domains: &[&str], targets: &str, kept: &[u64]) -> ClusterState {
        let mut state = ClusterState::default();
        let mut status = BTreeMap::new();
        for (id, domain) in (1..).map(NodeId).zip(domains) {
            let mut member = testing::member(id, &format!("node{id}"));
            member.failure_domain = (*domain).to_owned();
            member.announced.engine_versions = testing::map(&[("container", "lxc")]);
            status.insert(id, PoolStatus::Ready { total_bytes: 1 << 30 });
            state.members.insert(id, member);
        }
        let pool = Pool { status, ..testing::pool("default") };
        state.pools.insert(pool.name.clone(), pool);
        let mut instance = testing::instance("web");
        instance.spec.profiles.clear();
        instance.spec.devices = testing::root_disk("default");
        instance.spec.config = testing::map(&[("replication.targets", targets)]);
        instance.placement = Placement::On { node: NodeId(1), epoch: Epoch(1) };
        let epoch = Epoch(1);
        let generation = Generation(1);
        let at = Timestamp(1);
        let phase = Phase::Stopped;
        let reason = None;
        instance.report =
            Some(Report { epoch, generation, phase, is_root_created: true, request_number: 0, reason, at });
        if !kept.is_empty() {
            state.standby_members.insert(instance.id, kept.iter().copied().map(NodeId).collect());
        }
        state.instances.insert(instance.id, instance);
        state
    }

    /// Returns the ids of the members that should keep copies, and whether they are too few. `None` if the current
    /// copies are sufficient and stay where they are.
    fn planned(state: &ClusterState, now_secs: u64) -> Option<(Vec<u64>, bool)> {
        let plan = plan_standbys(state, &NoLoadReports, Timestamp::default().plus_secs(now_secs)).pop()?;
        Some((plan.nodes.iter().map(|node| node.0).collect(), plan.shortfall_reason.is_some()))
    }

    #[test]
    fn copies_are_in_other_failure_domains_if_there_are_any() {
        for (domains, targets, kept, expected) in [
            (&["a", "a", "b"][..], "1", &[][..], Some((vec![3], false))),
            (&["a", "a", "b"], "2", &[], Some((vec![2, 3], false))),
            (&["a", "b", "b", "c"], "2", &[], Some((vec![2, 4], false))),
            (&["a", "a", "b"], "1", &[2], None),
            (&["a", "a", "b"], "1", &[2, 3], Some((vec![3], false))),
            (&["a", "a", "b"], "0", &[3], Some((vec![], false))),
            (&["a", "a", "b"], "0", &[], None),
            (&["a"], "1", &[], Some((vec![], true))),
            (&["a", "b"], "2", &[2], Some((vec![2], true))),
        ] {
            assert_eq!(planned(&cluster(domains, targets, kept), 0), expected, "{domains:?} {targets} {kept:?}");
        }
    }

    /// Marks a member as offline since time 0.
    fn lose(mut state: ClusterState, node: u64) -> ClusterState {
        let mut member = state.members.get(&NodeId(node)).unwrap().clone();
        member.health = Health::Offline { since: Timestamp::default() };
        state.members.insert(member.id, member);
        state
    }

    #[test]
    fn the_copy_on_a_lost_member_is_replaced_if_possible() {
        let state = lose(cluster(&["a", "b", "c"], "1", &[2]), 2);
        assert_eq!(planned(&state, OFFLINE_TIMEOUT_SECONDS - 1), None, "it may come back");
        assert_eq!(planned(&state, OFFLINE_TIMEOUT_SECONDS), Some((vec![3], false)));
        let state = lose(cluster(&["a", "b"], "1", &[2]), 2);
        assert_eq!(planned(&state, OFFLINE_TIMEOUT_SECONDS), Some((vec![2], true)), "it is better than none");
    }

    #[test]
    fn the_copies_of_a_lost_instance_stay() {
        for targets in ["0", "1", "2"] {
            let state = lose(lose(cluster(&["a", "b", "c"], targets, &[2]), 1), 2);
            assert_eq!(planned(&state, OFFLINE_TIMEOUT_SECONDS), None, "{targets}");
        }
    }
}
