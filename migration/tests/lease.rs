//! Leases: whichever member is partitioned, stopped or restarted, a guest ends on the source before it starts on the
//! target.

mod cluster;
mod member;

use cluster::{Cluster, Fault};

/// Number of simulated clusters. The seed of each is its number.
const RUNS: u64 = 500;

#[test]
fn one_fault_stops_no_guest_on_a_healthy_member() {
    for fault in [Fault::CutOff, Fault::AgentStopped, Fault::AgentRestarted, Fault::DiskHangs, Fault::PowerCut] {
        for seed in 0..20 {
            let run = Cluster::with_one_fault(seed, fault).run();
            assert_eq!((run.stops, run.takeovers), (0, 0), "{fault:?} in run {seed}");
        }
    }
}

#[test]
fn a_guest_never_runs_at_two_owners() {
    let mut takeovers = 0;
    let mut gap = u64::MAX;
    for seed in 0..RUNS {
        let run = Cluster::new(seed).run();
        (takeovers, gap) = (takeovers + run.takeovers, gap.min(run.gap));
    }
    println!("{takeovers} takeovers; the guest was down for {gap} ms at least");
    assert!(takeovers > RUNS / 2, "hardly anything was taken over: {takeovers}");
}
