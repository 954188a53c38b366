//! Decides which members vote in the Raft group, and plans the membership changes that lead there.
//!
//! `cluster.max_voters` members vote, or the largest odd number that the cluster's size allows. A cluster of two
//! members therefore has one voter: with two voters, the loss of either member would stop the cluster; with one, only
//! the loss of the voter does.
//!
//! The criteria for voters are, in this order: health, a spread over many failure domains, and being a voter already.
//! The leader stays a voter. An unresponsive voter is replaced as soon as a healthy learner can take its place; an
//! unresponsive learner is never promoted. Members to which the operator gave the role `database-client` vote only if
//! no other member can.
//!
//! Up to [`MAX_LEARNERS`] healthy members are learners. From level 10, the others are spare members: they are outside
//! the group and get the log from a learner, which bounds the leader's work per commit. A member that may be unable to
//! follow a learner, because it is new, offline or too far behind, is a learner too until it has caught up.

use std::collections::{BTreeMap, BTreeSet};

use super::{Health, Member, Role};
use crate::level::{LEVEL_10, LEVEL_11};
use crate::{ClusterState, NodeId, keys};

/// Maximum number of healthy learners. With 1,000 members, each relays the log to about 125.
pub const MAX_LEARNERS: usize = 8;

/// Cluster size from which five members vote by default, so that two may fail at the same time.
const LARGE_CLUSTER_MEMBERS: usize = 7;

/// Returns how many members vote at most.
pub fn max_voters(state: &ClusterState) -> usize {
    // The default of five voters needs level 11: a leader that supports only level 10 would reduce them to three again.
    let is_large = state.members.len() >= LARGE_CLUSTER_MEMBERS && state.feature_level >= LEVEL_11;
    keys::cluster::MAX_VOTERS.of(&state.config).unwrap_or(if is_large { 5 } else { 3 })
}

/// Whether at least three members may vote, so that a majority remains after the loss of any one. Members with the role
/// `database-client` count only if all members have that role.
pub fn has_three_eligible_voters(state: &ClusterState) -> bool {
    let joined_members = || state.members.values().filter(|member| !member.awaits_first_contact);
    match joined_members().filter(|member| !member.roles.contains(&Role::DatabaseClient)).take(3).count() {
        0 => joined_members().count() >= 3,
        eligible_count => eligible_count == 3,
    }
}

/// The current membership of the Raft group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Group {
    pub voters: BTreeSet<u64>,
    pub learners: BTreeSet<u64>,
    /// The voters that the group will have after a change that is in progress (joint consensus).
    pub joint_target_voters: Option<BTreeSet<u64>>,
    /// Members whose removal was requested: others must take over their votes.
    pub pending_removals: BTreeSet<u64>,
    /// Spare members that need entries which the log no longer has.
    pub lagging_spares: BTreeSet<u64>,
}

impl Group {
    fn contains(&self, id: u64) -> bool {
        self.voters.contains(&id) || self.learners.contains(&id)
    }
}

/// One change of the group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Add these members as learners, with their cluster addresses.
    AddLearners(BTreeMap<u64, String>),
    SetVoters(BTreeSet<u64>),
    /// Drop these learners, which are spare or no longer members.
    RemoveLearners(BTreeSet<u64>),
    /// This leader must lose its vote: transfer leadership to another voter.
    TransferLeadership(u64),
}

/// Returns the next change that brings `group` closer to the desired membership, if any. `is_caught_up` tells whether a
/// member's log is up to date.
pub fn plan(state: &ClusterState, group: &Group, leader: u64, is_caught_up: impl Fn(u64) -> bool) -> Option<Change> {
    if let Some(voters) = &group.joint_target_voters {
        return Some(Change::SetVoters(voters.clone()));
    }
    if !state.is_initialised() {
        return None;
    }
    let desired_voters = wanted_voters(state, group, leader);
    let spare_ids = spare_members(state, group, &desired_voters, leader);
    let absent_members = state.members.values().filter(|m| !group.contains(m.id.0) && !spare_ids.contains(&m.id.0));
    let new_learners: BTreeMap<u64, String> =
        absent_members.map(|m| (m.id.0, m.announced.cluster_address.clone())).collect();
    if !new_learners.is_empty() {
        return Some(Change::AddLearners(new_learners));
    }
    let leader_keeps_vote = desired_voters.contains(&leader);
    let can_lead = |id: &&u64| group.voters.contains(id) && is_healthy(state, **id, leader) && is_caught_up(**id);
    if !leader_keeps_vote && let Some(target) = desired_voters.iter().find(can_lead) {
        return Some(Change::TransferLeadership(*target));
    }
    if desired_voters != group.voters && !desired_voters.is_empty() {
        // Require a majority of the new voters to be caught up, and not merely recorded as online: the state records
        // the failure of a member only after a delay, and a change that finds no quorum cannot be undone.
        let has_quorum = desired_voters.iter().filter(|id| is_caught_up(**id)).count() * 2 > desired_voters.len();
        let is_ready = has_quorum && desired_voters.difference(&group.voters).all(|id| is_caught_up(*id));
        return is_ready.then_some(Change::SetVoters(desired_voters));
    }
    let is_former_member = |id: &u64| !state.members.contains_key(&NodeId(*id)) && !group.pending_removals.contains(id);
    let should_leave = |id: &u64| is_former_member(id) || spare_ids.contains(id) && is_caught_up(*id);
    let leaving_learners: BTreeSet<u64> = group.learners.iter().copied().filter(should_leave).collect();
    (!leaving_learners.is_empty()).then_some(Change::RemoveLearners(leaving_learners))
}

/// Returns the members that can stay outside a group with these `voters`. Learners are chosen by the criteria for
/// voters, because they may be promoted.
fn spare_members(state: &ClusterState, group: &Group, voters: &BTreeSet<u64>, leader: u64) -> BTreeSet<u64> {
    if state.feature_level < LEVEL_10 {
        return BTreeSet::new();
    }
    let mut candidates: Vec<&Member> = state
        .members
        .values()
        .filter(|m| !voters.contains(&m.id.0) && (m.id.0 == leader || is_confirmed_online(m)))
        .collect();
    let mut learners_per_domain: BTreeMap<&str, usize> = BTreeMap::new();
    for _ in 0..MAX_LEARNERS {
        let cost = |m: &Member| {
            let learners_in_domain = learners_per_domain.get(m.failure_domain.as_str()).copied().unwrap_or(0);
            (m.roles.contains(&Role::DatabaseClient), learners_in_domain, !group.contains(m.id.0), m.id)
        };
        let Some(best_index) = (0..candidates.len()).min_by_key(|index| cost(candidates[*index])) else { break };
        *learners_per_domain.entry(&candidates.swap_remove(best_index).failure_domain).or_default() += 1;
    }
    candidates.iter().map(|m| m.id.0).filter(|id| !group.lagging_spares.contains(id)).collect()
}

fn wanted_voters(state: &ClusterState, group: &Group, leader: u64) -> BTreeSet<u64> {
    let is_staying = |m: &&Member| !group.pending_removals.contains(&m.id.0);
    let is_eligible = |m: &&Member| !m.roles.contains(&Role::DatabaseClient);
    let members = || state.members.values();
    // If no eligible member remains, an ineligible voter is better than no quorum.
    let voters = choose_voters(state, members().filter(is_staying).filter(is_eligible), group, leader);
    let voters =
        if voters.is_empty() { choose_voters(state, members().filter(is_staying), group, leader) } else { voters };
    if voters.is_empty() { choose_voters(state, members(), group, leader) } else { voters }
}

fn is_healthy(state: &ClusterState, id: u64, leader: u64) -> bool {
    id == leader || state.members.get(&NodeId(id)).is_some_and(is_confirmed_online)
}

/// Whether a member is online. A member that was admitted but has never responded may not exist, and must not count for
/// a quorum.
pub fn is_confirmed_online(member: &Member) -> bool {
    member.health == Health::Online && !member.awaits_first_contact
}

fn choose_voters<'a>(
    state: &ClusterState,
    members: impl Iterator<Item = &'a Member>,
    group: &Group,
    leader: u64,
) -> BTreeSet<u64> {
    let limit = max_voters(state);
    // The id and failure domain of each candidate, and whether it is healthy.
    let mut candidates: Vec<(u64, &str, bool)> = members
        .map(|m| (m.id.0, m.failure_domain.as_str(), m.id.0 == leader || is_confirmed_online(m)))
        .filter(|(id, _, is_healthy)| group.voters.contains(id) || *is_healthy)
        .collect();
    // A majority of the voters must be online, so fewer members online mean fewer voters.
    let online_count = candidates.iter().filter(|(.., is_healthy)| *is_healthy).count();
    let voter_count = largest_odd(candidates.len().min(limit)).min((online_count * 2).saturating_sub(1));
    let mut voters_per_domain: BTreeMap<&str, usize> = BTreeMap::new();
    let mut voters = BTreeSet::new();
    while voters.len() < voter_count {
        let cost = |(id, domain, is_healthy): &(u64, &str, bool)| {
            let voters_in_domain = voters_per_domain.get(domain).copied().unwrap_or(0);
            (*id != leader, !is_healthy, voters_in_domain, !group.voters.contains(id), !group.contains(*id), *id)
        };
        let Some((best_id, best_domain, _)) = candidates.iter().copied().min_by_key(cost) else { break };
        candidates.retain(|(id, ..)| *id != best_id);
        *voters_per_domain.entry(best_domain).or_default() += 1;
        voters.insert(best_id);
    }
    voters
}

fn largest_odd(n: usize) -> usize {
    if n.is_multiple_of(2) { n.saturating_sub(1) } else { n }
}
