//! The kill matrix: a fault of each victim, in each phase of a move, with ten seeds. Each test has one victim and a part of the
//! seeds, so that it takes minutes. The instance writes to a storage volume, too. With odd seeds, VMs migrate with multifd.

use std::ops::RangeInclusive;
use std::time::Instant;

use basalt_model::instance::Kind;
use basalt_tests::{facility, require};
use serde_json::json;

use crate::migration::kill::{Run, Victim};
use crate::migration::phase::Phase;
use crate::migration::subject::Subject;
use crate::migration::{live, vm};

/// Seconds of silence after which a member counts as offline. It cannot be shorter.
const THRESHOLD: &str = "5";

/// All runs with one victim and these seeds. `BASALT_ROWS=Sent` performs only those whose lines contain that text.
fn all(kind: Kind, victim: Victim, seeds: RangeInclusive<u64>) {
    require!(match kind {
        Kind::Container => facility::containers(),
        Kind::VirtualMachine => facility::live_migration(),
    });
    let only = std::env::var("BASALT_ROWS").unwrap_or_default();
    let runs = seeds.flat_map(|seed| Phase::of(kind).map(|phase| Run { kind, phase, victim, seed }));
    let runs: Vec<Run> = runs.filter(|run| run.to_string().contains(&only)).collect();
    if runs.is_empty() {
        return;
    }
    let bed = match kind {
        Kind::Container => live::counting(true).unwrap(),
        Kind::VirtualMachine => vm::counting(true).unwrap(),
    };
    let threshold = json!({"config": {"cluster.offline_threshold": THRESHOLD}});
    bed.nodes[0].api().run("PATCH", "/1.0", &threshold).unwrap();
    let subject = Subject::find(&bed, kind).unwrap();
    let begun = Instant::now();
    for of_seed in runs.chunk_by(|one, other| one.seed == other.seed) {
        let channels = if of_seed[0].seed % 2 == 1 { "4" } else { "0" };
        bed.nodes[0].api().run("PATCH", "/1.0", &json!({"config": {"cluster.migration_channels": channels}})).unwrap();
        of_seed.iter().for_each(|run| run.perform(&subject));
    }
    println!("{kind:?}, {victim:?}: {} runs took {:?}", runs.len(), begun.elapsed());
}

/// A module for each range of seeds, with a test for each victim.
macro_rules! tests {
    ($kind:ident: $($name:ident = $seeds:expr),+) => {$(
        mod $name {
            use super::{Kind, Victim, all};

            tests!(@test $kind, $seeds, Source, the_source_is_killed);
            tests!(@test $kind, $seeds, Target, the_target_is_killed);
            tests!(@test $kind, $seeds, Leader, the_leader_is_killed);
            tests!(@test $kind, $seeds, Link, the_link_is_cut);
            tests!(@test $kind, $seeds, Engine, the_engine_is_killed);
        }
    )+};
    (@test $kind:ident, $seeds:expr, $victim:ident, $name:ident) => {
        #[test]
        #[ignore = "make deep"]
        fn $name() {
            all(Kind::$kind, Victim::$victim, $seeds);
        }
    };
}

tests!(Container: containers_1_to_5 = 1..=5, containers_6_to_10 = 6..=10);
tests!(VirtualMachine: vms_1_to_2 = 1..=2, vms_3_to_4 = 3..=4, vms_5_to_6 = 5..=6, vms_7_to_8 = 7..=8, vms_9_to_10 = 9..=10);
