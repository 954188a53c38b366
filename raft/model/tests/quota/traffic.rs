//! What follows when a project reaches `limits.traffic`, and what ends it.

use basalt_model::decision::warning;
use basalt_model::level::LEVEL_10;
use basalt_model::project::TrafficExcess;
use basalt_model::{Timestamp, warning::Kind};

use super::tenants::{nic, restrict, set_nic};
use super::*;

const KEY: &str = "limits.traffic";

fn record(state: &ClusterState, sent: Option<u64>) -> Command {
    let crossing = sent.map(|sent| TrafficExcess { month: 203_001, sent_bytes: sent });
    let expect = state.projects.get(&p()).unwrap().generation;
    Command::Project(ProjectCommand::SetTrafficExcess { name: p(), expected_generation: expect, excess: crossing })
}

/// Returns the enforced rates, and whether there is a warning.
fn effect(state: &ClusterState) -> ([Option<u64>; 2], bool) {
    assert_eq!(invariant::check(state), Vec::<String>::new());
    let rates = state.enforced_rates(&p(), nic(state).rate_limits);
    let warns = warning::find_problems(state, &[], Timestamp(1)).keys().any(|cause| cause.kind == Kind::TrafficLimit);
    ([rates.ingress, rates.egress], warns)
}

#[test]
fn the_action_lasts_until_the_limit_is_raised_or_the_month_ends() {
    let mut state = begun(LEVEL_10);
    state.apply(&create(1, &[])).unwrap();
    state.apply(&set_nic(&[("limits.ingress", "5kbit")])).unwrap();
    state.apply(&bound(&[(KEY, "100")])).unwrap();
    assert!(matches!(state.apply(&record(&state, Some(99))), Err(Rejected::Stale(_))));
    let own = [Some(5000), None];
    let late = record(&state, Some(150));
    assert_eq!(effect(&state), (own, false));
    state.apply(&late).unwrap();
    assert_eq!(effect(&state), (own, true));
    let generation = |state: &ClusterState| state.instances.values().next().unwrap().generation;
    for (action, rates) in [("suspend", [0, 0]), ("throttle", [5000, 1_000_000]), ("suspend", [0, 0])] {
        let before = generation(&state);
        state.apply(&bound(&[(KEY, "150"), ("limits.traffic.action", action)])).unwrap();
        assert_eq!(effect(&state), (rates.map(Some), true), "{action}");
        assert!(generation(&state) > before, "its owner must apply {action}");
    }
    let mut next_month = state.clone();
    next_month.apply(&record(&state, None)).unwrap();
    state.apply(&bound(&[(KEY, "151"), ("limits.traffic.action", "suspend")])).unwrap();
    assert_eq!([effect(&state), effect(&next_month)], [(own, false); 2]);
    assert!(state.apply(&late).is_err(), "decided before the limit was raised");
}

#[test]
fn no_interface_escapes_the_limit() {
    let mut state = begun(LEVEL_10);
    state.apply(&create(1, &[])).unwrap();
    let macvlan = set_nic(&[("nictype", "macvlan")]);
    state.apply(&macvlan).unwrap();
    refused(&mut state, &restrict(&[(KEY, "1TB")]), KEY, &["\"eth0\"", "use a network"]);
    state.apply(&set_nic(&[])).unwrap();
    state.apply(&bound(&[(KEY, "1TB")])).unwrap();
    refused(&mut state, &macvlan, KEY, &["\"eth0\""]);
    assert!(matches!(begun(LEVEL_9).apply(&bound(&[(KEY, "1TB")])), Err(Rejected::FeatureLevel { .. })));
}
