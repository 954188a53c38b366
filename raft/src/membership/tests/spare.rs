//! Which members of a large cluster are in the group.

use basalt_model::level::{LEVEL_9, LEVEL_10};
use basalt_model::member::voting::MAX_LEARNERS;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;

const LEARNERS: [u64; MAX_LEARNERS] = [4, 5, 6, 7, 8, 9, 10, 11];

/// Twenty members in one failure domain.
fn large() -> ClusterState {
    let members: Vec<_> = (1..=20).map(|id| (id, "a", false)).collect();
    ClusterState { feature_level: LEVEL_10, ..state(&members) }
}

fn changed(id: u64, change: impl Fn(&mut Member)) -> ClusterState {
    with_members(&large(), |member| member.id.0 == id, change)
}

fn settled(more: &[u64]) -> Group {
    group(&[1, 2, 3], &[&LEARNERS, more].concat())
}

fn remove(ids: &[u64]) -> Option<Change> {
    Some(Change::RemoveLearners(ids.iter().copied().collect()))
}

#[test]
fn further_learners_leave_once_they_have_caught_up() {
    assert_eq!(next(&large(), &settled(&[])), None);
    assert_eq!(plan(&large(), &settled(&[12, 13]), 1, |id| id != 12), remove(&[13]));
}

#[test]
fn members_of_an_earlier_release_stay_in_the_group() {
    let earlier = ClusterState { feature_level: LEVEL_9, ..large() };
    assert_eq!(next(&earlier, &settled(&[12, 13, 14, 15, 16, 17, 18])), add(&[19, 20]));
}

#[test]
fn the_leader_replicates_to_members_that_cannot_use_a_relay() {
    for state in [changed(15, |member| member.health = LOST), changed(15, |member| member.awaits_first_contact = true)]
    {
        assert_eq!([next(&state, &settled(&[])), next(&state, &settled(&[15]))], [add(&[15]), None]);
    }
    assert_eq!(next(&large(), &Group { lagging_spares: [15].into(), ..settled(&[]) }), add(&[15]));
}

#[test]
fn a_spare_member_takes_the_place_of_a_learner_or_a_voter() {
    assert_eq!(next(&changed(5, |member| member.health = LOST), &settled(&[])), add(&[12]));
    let client = changed(5, |member| member.roles = [Role::DatabaseClient].into());
    assert_eq!([next(&client, &settled(&[])), next(&client, &settled(&[12]))], [add(&[12]), remove(&[5])]);
    let elsewhere = changed(20, |member| member.failure_domain = "b".into());
    assert_eq!([next(&elsewhere, &settled(&[])), next(&elsewhere, &settled(&[20]))], [add(&[20]), set(&[1, 2, 20])]);
}

#[test]
fn plans_converge_to_a_small_group() {
    for seed in 0..100 {
        let mut random = SmallRng::seed_from_u64(seed);
        let domains = ["a", "b", "c", "d"];
        let members: Vec<_> =
            (1..=40).map(|id| (id, domains[random.random_range(0..4)], id != 1 && random.random_bool(0.2))).collect();
        let state = ClusterState { feature_level: LEVEL_10, ..state(&members) };
        let learners: Vec<u64> = (2..=40).filter(|_| random.random()).collect();
        let mut group = group(&[1], &learners);
        for step in 0.. {
            assert!(step < 5, "seed {seed} does not converge: {group:?}");
            match next(&state, &group) {
                None => break,
                Some(Change::AddLearners(added)) => group.learners.extend(added.keys()),
                Some(Change::RemoveLearners(ids)) => group.learners = &group.learners - &ids,
                Some(Change::SetVoters(voters)) => {
                    (group.learners, group.voters) = (&(&group.learners | &group.voters) - &voters, voters);
                }
                Some(change) => panic!("seed {seed}: {change:?}"),
            }
        }
        let lost = members.iter().filter(|(_, _, lost)| *lost).count();
        assert_eq!((group.voters.len(), group.learners.len()), (3, MAX_LEARNERS + lost), "seed {seed}");
    }
}
