//! Runs many seeds of the simulation. `SIM_SEEDS` is their number (200), `SIM_FIRST` the first one (0), and `SIM_SEED`
//! replays a single one with its trace.

use std::time::Instant;

use crate::{Counts, run};

/// Events that a run over many seeds must have counted often; otherwise the simulation no longer tests them.
const EVENTS: [&str; 26] = [
    "committed",
    "requests",
    "starts",
    "unknown outcomes",
    "late commits",
    "elections",
    "crashes",
    "reboots",
    "power cuts",
    "hanging disks",
    "partitions",
    "guests exited",
    "failed steps",
    "stray commands",
    "leftovers",
    "hosts lost",
    "members removed",
    "snapshots restored",
    "snapshots",
    "restores",
    "copies",
    "volumes moved",
    "orders done",
    "came back",
    "votes moved",
    "roles changed",
];

#[test]
fn no_seed_fails() {
    if let Some(seed) = number("SIM_SEED") {
        match run(seed, true) {
            Ok(counts) => println!("seed {seed} passed: {counts:?}"),
            Err(failure) => panic!("{failure}"),
        }
        return;
    }
    let seeds = number("SIM_SEEDS").unwrap_or(200);
    let first = number("SIM_FIRST").unwrap_or(0);
    println!("{seeds} seeds from {first}");
    let begun = Instant::now();
    let mut seen = Counts::new();
    for seed in first..first.saturating_add(seeds) {
        match run(seed, false) {
            Ok(counts) => {
                for (what, count) in counts {
                    *seen.entry(what).or_default() += count;
                }
            }
            Err(failure) => panic!("{}", run(seed, true).err().unwrap_or(failure)),
        }
    }
    println!("{seeds} seeds passed in {:?}: {seen:?}", begun.elapsed());
    let least = if seeds >= 200 { 10 } else { 1 };
    if seeds >= 50 {
        for what in &EVENTS {
            assert!(seen.get(what).is_some_and(|count| *count >= least), "too few {what}: {seen:?}");
        }
    }
}

/// The same seed gives the same run, so a failure can be replayed.
#[test]
fn runs_are_reproducible() {
    for seed in [3, 1 << 40] {
        let first = run(seed, true);
        let again = run(seed, true);
        match (first, again) {
            (Ok(first), Ok(again)) => assert_eq!(first, again),
            (Err(failure), _) | (_, Err(failure)) => panic!("{failure}"),
        }
    }
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().expect("a whole number"))
}
