//! Decides which members vote in the Raft group, and plans the membership changes that lead there.
//!
//! `cluster.max_voters` members vote, or the largest odd number that the members allow. So two members have one voter:
//! with two voters, the loss of either would stop both, and with one, only the loss of that one does.
//!
//! Healthy members are preferred as voters over silent ones, then a spread over many failure domains, then the current
//! voters. The leader stays a voter. A silent voter is replaced as soon as a healthy learner can take its place; a
//! silent learner is never promoted. Members to which the operator gave the role `database-client` vote only if there
//! is no other.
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
    // A leader of level 10 would undo the change.
    let is_large = state.members.len() >= LARGE_CLUSTER_MEMBERS && state.feature_level >= LEVEL_11;
    keys::cluster::MAX_VOTERS.of(&state.config).unwrap_or(if is_large { 5 } else { 3 })
}

/// Whether at least three members may vote, so that a majority remains after the loss of any one.
pub fn has_three_voters(state: &ClusterState) -> bool {
    let joined = || state.members.values().filter(|member| !member.awaited);
    match joined().filter(|member| !member.roles.contains(&Role::DatabaseClient)).take(3).count() {
        0 => joined().count() >= 3,
        eligible => eligible == 3,
    }
}

/// The current membership of the Raft group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Group {
    pub voters: BTreeSet<u64>,
    pub learners: BTreeSet<u64>,
    /// The target voters of a change that is in progress (joint consensus).
    pub joint_target: Option<BTreeSet<u64>>,
    /// Members whose removal was requested: others must take over their votes.
    pub removing: BTreeSet<u64>,
    /// Spare members that need entries which the log no longer has.
    pub lagging: BTreeSet<u64>,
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

/// Returns the next change that brings `group` closer to the wanted membership, if any. `me` is the leader.
pub fn plan(state: &ClusterState, group: &Group, me: u64, caught_up: impl Fn(u64) -> bool) -> Option<Change> {
    if let Some(voters) = &group.joint_target {
        return Some(Change::SetVoters(voters.clone()));
    }
    if !state.is_initialised() {
        return None;
    }
    let wanted = wanted_voters(state, group, me);
    let spare = spare_members(state, group, &wanted, me);
    let missing = state.members.values().filter(|m| !group.contains(m.id.0) && !spare.contains(&m.id.0));
    let missing: BTreeMap<u64, String> = missing.map(|m| (m.id.0, m.announced.cluster_address.clone())).collect();
    if !missing.is_empty() {
        return Some(Change::AddLearners(missing));
    }
    let leader_keeps_vote = wanted.contains(&me);
    let can_lead = |id: &&u64| group.voters.contains(id) && is_healthy(state, **id, me) && caught_up(**id);
    if !leader_keeps_vote && let Some(target) = wanted.iter().find(can_lead) {
        return Some(Change::TransferLeadership(*target));
    }
    if wanted != group.voters && !wanted.is_empty() {
        // The state learns late that a member has just died, and a change that finds no quorum cannot be undone.
        let quorum = wanted.iter().filter(|id| caught_up(**id)).count() * 2 > wanted.len();
        let ready = quorum && wanted.difference(&group.voters).all(|id| caught_up(*id));
        return ready.then_some(Change::SetVoters(wanted));
    }
    let is_former = |id: &u64| !state.members.contains_key(&NodeId(*id)) && !group.removing.contains(id);
    let leaves = |id: &u64| is_former(id) || spare.contains(id) && caught_up(*id);
    let leaving: BTreeSet<u64> = group.learners.iter().copied().filter(leaves).collect();
    (!leaving.is_empty()).then_some(Change::RemoveLearners(leaving))
}

/// Returns the members that can stay outside a group with these `voters`. Learners are chosen by the criteria for
/// voters, because they may be promoted.
fn spare_members(state: &ClusterState, group: &Group, voters: &BTreeSet<u64>, me: u64) -> BTreeSet<u64> {
    if state.feature_level < LEVEL_10 {
        return BTreeSet::new();
    }
    let mut spare: Vec<&Member> = state
        .members
        .values()
        .filter(|m| !voters.contains(&m.id.0) && (m.id.0 == me || is_confirmed_online(m)))
        .collect();
    let mut learners_per_domain: BTreeMap<&str, usize> = BTreeMap::new();
    for _ in 0..MAX_LEARNERS {
        let cost = |m: &Member| {
            let neighbours = learners_per_domain.get(m.failure_domain.as_str()).copied().unwrap_or(0);
            (m.roles.contains(&Role::DatabaseClient), neighbours, !group.contains(m.id.0), m.id)
        };
        let Some(best) = (0..spare.len()).min_by_key(|at| cost(spare[*at])) else { break };
        *learners_per_domain.entry(&spare.swap_remove(best).failure_domain).or_default() += 1;
    }
    spare.iter().map(|m| m.id.0).filter(|id| !group.lagging.contains(id)).collect()
}

fn wanted_voters(state: &ClusterState, group: &Group, me: u64) -> BTreeSet<u64> {
    let stays = |m: &&Member| !group.removing.contains(&m.id.0);
    let eligible = |m: &&Member| !m.roles.contains(&Role::DatabaseClient);
    let members = || state.members.values();
    // If no eligible member remains, an ineligible voter is better than no quorum.
    let best = choose_voters(state, members().filter(stays).filter(eligible), group, me);
    let best = if best.is_empty() { choose_voters(state, members().filter(stays), group, me) } else { best };
    if best.is_empty() { choose_voters(state, members(), group, me) } else { best }
}

fn is_healthy(state: &ClusterState, id: u64, me: u64) -> bool {
    id == me || state.members.get(&NodeId(id)).is_some_and(is_confirmed_online)
}

/// Whether a member is online. One that was admitted but never heard from may not exist, and must not count for a
/// quorum.
pub fn is_confirmed_online(member: &Member) -> bool {
    member.health == Health::Online && !member.awaited
}

fn choose_voters<'a>(
    state: &ClusterState,
    among: impl Iterator<Item = &'a Member>,
    group: &Group,
    me: u64,
) -> BTreeSet<u64> {
    let limit = max_voters(state);
    let mut candidates: Vec<(u64, &str, bool)> = among
        .map(|m| (m.id.0, m.failure_domain.as_str(), m.id.0 == me || is_confirmed_online(m)))
        .filter(|(id, _, healthy)| group.voters.contains(id) || *healthy)
        .collect();
    // A majority of the voters must be online, so fewer members online mean fewer voters.
    let online = candidates.iter().filter(|(.., healthy)| *healthy).count();
    let size = largest_odd(candidates.len().min(limit)).min((online * 2).saturating_sub(1));
    let mut voters_per_domain: BTreeMap<&str, usize> = BTreeMap::new();
    let mut chosen = BTreeSet::new();
    while chosen.len() < size {
        let cost = |(id, domain, healthy): &(u64, &str, bool)| {
            let neighbours = voters_per_domain.get(domain).copied().unwrap_or(0);
            (*id != me, !healthy, neighbours, !group.voters.contains(id), !group.contains(*id), *id)
        };
        let Some(best) = candidates.iter().copied().min_by_key(cost) else { break };
        candidates.retain(|(id, ..)| *id != best.0);
        *voters_per_domain.entry(best.1).or_default() += 1;
        chosen.insert(best.0);
    }
    chosen
}

fn largest_odd(n: usize) -> usize {
    if n.is_multiple_of(2) { n.saturating_sub(1) } else { n }
}
