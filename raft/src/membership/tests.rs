//! The plans of `basalt_model::member::voting`, executed one after the other.

use std::collections::BTreeSet;

use basalt_model::member::Role;
use basalt_model::{NodeId, Timestamp, testing};

use super::*;

mod spare;

fn member(id: u64, domain: &str, health: Health) -> Member {
    let mut member = testing::member(NodeId(id), &format!("n{id}"));
    member.announced.cluster_address = format!("h{id}:1");
    Member { failure_domain: domain.into(), health, ..member }
}

const LOST: Health = Health::Offline { since: Timestamp(1) };

/// Members given as (id, failure domain, silent?).
fn state(members: &[(u64, &str, bool)]) -> ClusterState {
    let mut state = ClusterState { cluster_id: uuid::Uuid::max(), ..ClusterState::default() };
    for (id, domain, lost) in members {
        let health = if *lost { LOST } else { Health::Online };
        state.members.insert(NodeId(*id), member(*id, domain, health));
        state.next_node_id = state.next_node_id.max(id + 1);
    }
    state
}

fn group(voters: &[u64], learners: &[u64]) -> Group {
    let voters = voters.iter().copied().collect();
    let learners = learners.iter().copied().collect();
    Group { voters, learners, ..Group::default() }
}

fn set(ids: &[u64]) -> Option<Change> {
    Some(Change::SetVoters(ids.iter().copied().collect()))
}

fn add(ids: &[u64]) -> Option<Change> {
    Some(Change::AddLearners(ids.iter().map(|id| (*id, format!("h{id}:1"))).collect()))
}

fn next(state: &ClusterState, group: &Group) -> Option<Change> {
    plan(state, group, 1, |_| true)
}

#[test]
fn members_are_added_as_learners_first() {
    let state = state(&[(1, "a", false), (2, "b", false), (3, "c", false)]);
    assert_eq!(next(&state, &group(&[1], &[])), add(&[2, 3]));
    assert_eq!(next(&state, &group(&[1], &[2])), add(&[3]));
    assert_eq!(next(&state, &group(&[1], &[2, 3])), set(&[1, 2, 3]));
    assert_eq!(next(&state, &group(&[1, 2, 3], &[])), None);
}

#[test]
fn an_odd_number_votes_and_never_more_than_asked() {
    let all: Vec<(u64, &str, bool)> = (1..=6).map(|id| (id, "a", false)).collect();
    for (members, limit, voters) in [(1, 3, 1), (2, 3, 1), (3, 3, 3), (4, 3, 3), (4, 5, 3), (5, 5, 5), (6, 5, 5)] {
        let mut state = state(&all[..members]);
        state.config.insert("cluster.max_voters".into(), limit.to_string());
        let learners: Vec<u64> = (2..=members as u64).collect();
        let chosen = match next(&state, &group(&[1], &learners)) {
            Some(Change::SetVoters(voters)) => voters.len(),
            other => other.map_or(1, |change| panic!("{change:?}")),
        };
        assert_eq!(chosen, voters, "{members} members, at most {limit}");
    }
}

#[test]
fn a_large_cluster_has_five_voters_by_default() {
    use basalt_model::level::{LEVEL_10, LEVEL_11};
    let all: Vec<(u64, &str, bool)> = (1..=7).map(|id| (id, "a", false)).collect();
    for (members, feature_level, change) in
        [(6, LEVEL_11, None), (7, LEVEL_10, None), (7, LEVEL_11, set(&[1, 2, 3, 4, 5]))]
    {
        let state = ClusterState { feature_level, ..state(&all[..members]) };
        let learners: Vec<u64> = (4..=members as u64).collect();
        assert_eq!(next(&state, &group(&[1, 2, 3], &learners)), change);
    }
}

#[test]
fn voters_are_spread_and_stay_where_that_is_equal() {
    let state = state(&[(1, "a", false), (2, "a", false), (3, "a", false), (4, "b", false), (5, "c", false)]);
    assert_eq!(next(&state, &group(&[1, 2, 3], &[4, 5])), set(&[1, 4, 5]));
    assert_eq!(next(&state, &group(&[1, 4, 5], &[2, 3])), None);
    let even = self::state(&[(1, "a", false), (2, "a", false), (3, "a", false), (4, "a", false), (9, "a", false)]);
    assert_eq!(next(&even, &group(&[1, 4, 9], &[2, 3])), None, "no needless change");
}

#[test]
fn a_lost_voter_is_replaced_only_by_a_healthy_member_that_has_caught_up() {
    let lost = [(1, "a", false), (2, "b", true), (3, "c", false), (4, "b", false)];
    assert_eq!(next(&state(&lost), &group(&[1, 2, 3], &[4])), set(&[1, 3, 4]));
    assert_eq!(plan(&state(&lost), &group(&[1, 2, 3], &[4]), 1, |id| id != 4), None);
    let none_left = [(1, "a", false), (2, "b", true), (3, "c", false), (4, "b", true)];
    assert_eq!(next(&state(&none_left), &group(&[1, 2, 3], &[4])), None, "a silent learner cannot take over");
    let young = [(1, "a", false), (2, "b", true), (3, "c", false)];
    assert_eq!(next(&state(&young), &group(&[1], &[2, 3])), None, "two voters would be worse than one");
}

#[test]
fn voters_that_take_entries_keep_their_votes_while_they_are_offline() {
    let unheard = state(&[(1, "a", false), (2, "b", true), (3, "c", true)]);
    let all = group(&[1, 2, 3], &[]);
    assert_eq!(next_change(&unheard, &all, 1, |_| true), None);
    let removal = Group { pending_removals: [3].into(), ..all };
    assert_eq!(next_change(&unheard, &removal, 1, |_| true), set(&[1]), "two members have one voter");
}

#[test]
fn a_voter_that_shuts_down_is_replaced_but_the_voters_never_become_fewer() {
    // Member 2 is the only one in its failure domain.
    let five = state(&[(1, "a", false), (2, "b", false), (3, "c", false), (4, "a", false), (5, "a", false)]);
    let after = |group: &Group, departed: &[u64], silent: u64| {
        next_change_after_shutdowns(&five, group, 1, &departed.iter().copied().collect(), |id| id != silent)
    };
    let before = group(&[1, 2, 3], &[4, 5]);
    assert_eq!(after(&before, &[2], 0), set(&[1, 3, 4]));
    assert_eq!(after(&before, &[2], 4), set(&[1, 3, 5]), "a learner that does not answer");
    assert_eq!(after(&before, &[2, 4], 0), set(&[1, 3, 5]), "a learner that shuts down too");
    assert_eq!(after(&group(&[1, 3, 4], &[2, 5]), &[2], 0), None, "it does not get its vote back yet");
    for departed in [&[2, 4, 5][..], &[2, 3, 4, 5], &[4]] {
        assert_eq!(after(&before, departed, 0), None, "{departed:?}");
    }
}

#[test]
fn the_default_failure_domain_is_one_with_and_without_its_name() {
    let state = state(&[(1, "default", false), (2, "default", false), (3, "default", false), (4, "", false)]);
    assert_eq!(next_change(&state, &group(&[1, 2, 3], &[4]), 1, |_| true), None);
}

fn as_clients(mut state: ClusterState, ids: &[u64]) -> ClusterState {
    for id in ids {
        let mut member = state.members.get(&NodeId(*id)).unwrap().clone();
        member.roles.insert(Role::DatabaseClient);
        state.members.insert(member.id, member);
    }
    state
}

#[test]
fn a_database_client_votes_only_where_there_is_no_other() {
    let four = [(1, "a", false), (2, "b", false), (3, "c", false), (4, "d", false)];
    assert_eq!(next(&as_clients(state(&four), &[3]), &group(&[1, 2, 3], &[4])), set(&[1, 2, 4]));
    let leader = as_clients(state(&four), &[1]);
    assert_eq!(next(&leader, &group(&[1, 2, 3], &[4])), Some(Change::TransferLeadership(2)));
    assert_eq!(plan(&leader, &group(&[1, 2, 3], &[4]), 2, |_| true), set(&[2, 3, 4]));
    assert_eq!(next(&leader, &group(&[1], &[2, 3, 4])), set(&[2, 3, 4]), "and the engine steps down");
    let all = as_clients(state(&four), &[1, 2, 3, 4]);
    assert_eq!(next(&all, &group(&[1, 2, 3], &[4])), None, "somebody must vote");
    let silent = [(1, "a", false), (2, "b", true), (3, "c", false)];
    assert_eq!(
        next(&as_clients(state(&silent), &[1, 3]), &group(&[1, 2, 3], &[])),
        None,
        "a silent member is no alternative"
    );
}

#[test]
fn removed_members_leave_the_group() {
    let state = state(&[(1, "a", false), (2, "b", false), (4, "d", false)]);
    assert_eq!(next(&state, &group(&[1, 2, 3], &[4])), set(&[1, 2, 4]));
    assert_eq!(next(&state, &group(&[1, 2, 4], &[3])), Some(Change::RemoveLearners([3].into())));
    assert_eq!(next(&state, &group(&[1, 2, 4], &[])), None);
}

#[test]
fn a_removed_leader_transfers_leadership() {
    let state = state(&[(2, "b", false), (3, "c", false), (4, "d", false)]);
    assert_eq!(next(&state, &group(&[1, 2, 3], &[4])), Some(Change::TransferLeadership(2)));
    // No other member can lead yet, so the voters change first, and the engine steps down.
    let two = self::state(&[(2, "b", false)]);
    assert_eq!(next(&two, &group(&[1], &[2])), set(&[2]));
}

#[test]
fn a_change_in_progress_is_finished_first() {
    let state = state(&[(1, "a", false), (2, "b", false), (3, "c", false)]);
    let half = Group { joint_target_voters: Some([1, 2].into()), ..group(&[1, 2, 3], &[]) };
    assert_eq!(next(&state, &half), set(&[1, 2]));
}

#[test]
fn nothing_is_planned_without_a_state() {
    assert_eq!(next(&ClusterState::default(), &group(&[1], &[])), None);
}

fn healthy(state: &ClusterState, id: u64, me: u64) -> bool {
    id == me || state.members.get(&NodeId(id)).is_some_and(|member| member.health == Health::Online)
}

/// For any members, executing one plan after the other terminates, with the right members and voters.
#[test]
fn plans_converge() {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};
    for seed in 0..300 {
        let mut random = SmallRng::seed_from_u64(seed);
        let count = random.random_range(1..8u64);
        let domains = ["a", "b", "c"];
        let members: Vec<_> = (1..=count)
            .map(|id| (id, domains[random.random_range(0..3)], id != 1 && random.random_bool(0.3)))
            .collect();
        let clients: Vec<u64> = (1..=count).filter(|_| random.random_bool(0.3)).collect();
        let state = as_clients(state(&members), &clients);
        let mut group = group(&[1], &[]);
        let mut me = 1;
        for step in 0.. {
            assert!(step < 30, "seed {seed} does not converge: {group:?}");
            match plan(&state, &group, me, |_| true) {
                None => break,
                Some(Change::AddLearners(added)) => {
                    assert!(added.into_keys().all(|id| group.learners.insert(id)), "seed {seed}");
                }
                Some(Change::SetVoters(voters)) => {
                    assert!(voters.len() % 2 == 1 && voters.len() <= 3, "seed {seed}");
                    let online = voters.iter().filter(|id| healthy(&state, **id, me)).count();
                    assert!(online * 2 > voters.len(), "seed {seed}: no quorum of {voters:?}");
                    let all: BTreeSet<u64> = group.voters.union(&group.learners).copied().collect();
                    group.learners = all.difference(&voters).copied().collect();
                    // A healthy voter leads.
                    if !voters.contains(&me) {
                        me = voters.iter().copied().find(|id| healthy(&state, *id, 0)).unwrap();
                    }
                    group.voters = voters;
                }
                Some(Change::RemoveLearners(ids)) => group.learners.retain(|id| !ids.contains(id)),
                Some(Change::TransferLeadership(to)) => {
                    assert!(clients.contains(&me) && healthy(&state, to, 0), "seed {seed}: from {me} to {to}");
                    me = to;
                }
            }
        }
        assert_eq!(group.voters.len() + group.learners.len(), state.members.len(), "seed {seed}");
    }
}

/// Simulates the leader and the engine of a group whose members join, fall silent, return, change roles and are
/// removed.
struct Simulation {
    state: ClusterState,
    group: Group,
    /// Members that run; the state learns of it later.
    running: BTreeSet<u64>,
    leader: u64,
}

impl Simulation {
    fn quorum(&self, voters: &BTreeSet<u64>) -> bool {
        voters.intersection(&self.running).count() * 2 > voters.len()
    }

    /// Executes the next change, if any.
    fn step(&mut self) -> bool {
        let Some(change) = plan(&self.state, &self.group, self.leader, |id| self.running.contains(&id)) else {
            return false;
        };
        match change {
            Change::AddLearners(added) => self.group.learners.extend(added.keys()),
            Change::SetVoters(voters) => {
                assert!(self.quorum(&self.group.voters) && self.quorum(&voters), "{voters:?} cannot agree");
                let all: BTreeSet<u64> = self.group.voters.union(&self.group.learners).copied().collect();
                self.group.learners = all.difference(&voters).copied().collect();
                self.group.voters = voters;
                self.elect();
            }
            Change::RemoveLearners(ids) => self.group.learners.retain(|id| !ids.contains(id)),
            Change::TransferLeadership(to) => {
                assert!(self.group.voters.contains(&to) && self.running.contains(&to));
                self.leader = to;
            }
        }
        true
    }

    fn settle(&mut self) {
        let steps = (0..40).take_while(|_| self.step()).count();
        assert!(steps < 40, "it does not converge: {:?}", self.group);
    }

    fn elect(&mut self) {
        let fit = |id: &u64| self.running.contains(id) && self.group.voters.contains(id);
        if !fit(&self.leader) {
            self.leader = self.group.voters.iter().copied().find(fit).expect("one of the voters runs");
        }
    }

    /// Returns whether the removal was accepted. A removed member stops at once.
    fn remove(&mut self, id: u64) -> bool {
        self.group.pending_removals = [id].into();
        while self.group.voters.contains(&id) && self.step() {}
        self.group.pending_removals.clear();
        let free = !self.group.voters.contains(&id) && self.state.members.len() > 1;
        if free {
            self.state.members.remove(&NodeId(id));
            self.running.remove(&id);
        }
        free
    }

    fn update_health(&mut self) {
        let members: Vec<Member> = self.state.members.values().cloned().collect();
        for member in members {
            let health = if self.running.contains(&member.id.0) { Health::Online } else { LOST };
            self.state.members.insert(member.id, Member { health, ..member });
        }
    }
}

#[test]
fn no_accepted_removal_breaks_the_quorum() {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};
    let mut accepted = 0;
    let mut refused = 0;
    for seed in 0..500 {
        let mut random = SmallRng::seed_from_u64(seed);
        let first = state(&[(1, "a", false)]);
        let mut sim = Simulation { state: first, group: group(&[1], &[]), running: [1].into(), leader: 1 };
        for _ in 0..60 {
            let ids: Vec<u64> = sim.state.members.keys().map(|id| id.0).collect();
            let id = ids[random.random_range(0..ids.len())];
            match random.random_range(0..12) {
                0..3 if ids.len() < 7 => {
                    let new = sim.state.next_node_id;
                    sim.state.next_node_id += 1;
                    sim.state.members.insert(NodeId(new), member(new, "a", Health::Online));
                    sim.running.insert(new);
                }
                3..6 => {
                    if sim.remove(id) {
                        accepted += 1
                    } else {
                        refused += 1
                    }
                }
                6 => {
                    // A loss that breaks the quorum is not the fault of a removal.
                    sim.running.remove(&id);
                    if !sim.quorum(&sim.group.voters) {
                        sim.running.insert(id);
                    }
                    sim.elect();
                }
                7 => drop(sim.running.insert(id)),
                8 => sim.state = as_clients(std::mem::take(&mut sim.state), &[id]),
                9 => sim.update_health(),
                _ => sim.settle(),
            }
            assert!(sim.quorum(&sim.group.voters), "seed {seed}: {:?} of {:?}", sim.running, sim.group);
        }
        sim.update_health();
        sim.settle();
        let former = sim.group.voters.iter().any(|id| !sim.state.members.contains_key(&NodeId(*id)));
        assert!(!former && sim.quorum(&sim.group.voters), "seed {seed}: {:?}", sim.group);
    }
    assert!(accepted > 1000 && refused > 100, "{accepted} accepted, {refused} refused");
}
