//! The kill matrix: a fault of each victim, in each phase of a move, with ten seeds. Each test has a cluster of its own, so that
//! several can run at a time.

use std::time::Instant;

use basalt_model::instance::Kind;
use basalt_tests::{facility, require};
use serde_json::json;

use crate::travel::kill::{Run, Victim};
use crate::travel::phase::Phase;
use crate::travel::subject::Subject;
use crate::travel::{live, machine};

const SEEDS: std::ops::RangeInclusive<u64> = 1..=10;
/// Seconds of silence after which a member counts as offline. It cannot be shorter.
const THRESHOLD: &str = "5";

/// All runs with one victim. `BASALT_ROWS=Sent` performs only those whose lines contain that text.
fn all(kind: Kind, victim: Victim) {
    require!(match kind {
        Kind::Container => facility::containers(),
        Kind::VirtualMachine => facility::moving_machines(),
    });
    let only = std::env::var("BASALT_ROWS").unwrap_or_default();
    let runs = SEEDS.flat_map(|seed| Phase::of(kind).map(|phase| Run { kind, phase, victim, seed }));
    let runs: Vec<Run> = runs.filter(|run| run.to_string().contains(&only)).collect();
    if runs.is_empty() {
        return;
    }
    let bed = match kind {
        Kind::Container => live::counting(false).unwrap(),
        Kind::VirtualMachine => machine::counting(false).unwrap(),
    };
    let threshold = json!({"config": {"cluster.offline_threshold": THRESHOLD}});
    bed.nodes[0].api().run("PATCH", "/1.0", &threshold).unwrap();
    let subject = Subject::find(&bed, kind).unwrap();
    let begun = Instant::now();
    runs.iter().for_each(|run| run.perform(&subject));
    println!("{kind:?}, {victim:?}: {} runs took {:?}", runs.len(), begun.elapsed());
}

mod containers {
    use super::*;

    #[test]
    #[ignore = "takes long: make deep"]
    fn whenever_the_old_home_is_killed() {
        all(Kind::Container, Victim::OldHome);
    }

    #[test]
    #[ignore = "takes long: make deep"]
    fn whenever_the_new_home_is_killed() {
        all(Kind::Container, Victim::NewHome);
    }

    #[test]
    #[ignore = "takes long: make deep"]
    fn whenever_the_leader_is_killed() {
        all(Kind::Container, Victim::Leader);
    }

    #[test]
    #[ignore = "takes long: make deep"]
    fn whenever_the_homes_are_cut_off() {
        all(Kind::Container, Victim::Link);
    }

    #[test]
    #[ignore = "takes long: make deep"]
    fn whenever_the_engine_is_killed() {
        all(Kind::Container, Victim::Engine);
    }
}

mod machines {
    use super::*;

    #[test]
    #[ignore = "takes long: make deep"]
    fn whenever_the_old_home_is_killed() {
        all(Kind::VirtualMachine, Victim::OldHome);
    }

    #[test]
    #[ignore = "takes long: make deep"]
    fn whenever_the_new_home_is_killed() {
        all(Kind::VirtualMachine, Victim::NewHome);
    }

    #[test]
    #[ignore = "takes long: make deep"]
    fn whenever_the_leader_is_killed() {
        all(Kind::VirtualMachine, Victim::Leader);
    }

    #[test]
    #[ignore = "takes long: make deep"]
    fn whenever_the_homes_are_cut_off() {
        all(Kind::VirtualMachine, Victim::Link);
    }

    #[test]
    #[ignore = "takes long: make deep"]
    fn whenever_the_engine_is_killed() {
        all(Kind::VirtualMachine, Victim::Engine);
    }
}
