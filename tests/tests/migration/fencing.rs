//! Fifty faults, one after another, of members whose container others may take over: its old copy has always ended before the
//! new one starts.
//!
//! ```text
//!   source     . . . . . . .                 the container notes the time, every 10 ms
//!   target                  . . . . . .
//!                         <->                this gap is reported as a negative overlap
//! ```
//! The container's init ignores signals, so it runs for as long as it is allowed to. All members run on one host and
//! share its clock.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use basalt_tests::migration::{beside, cluster, owner, standby_file, successor, wait_for_guard, wait_for_leases};
use basalt_tests::testbed::{Cut, Node, Testbed};
use basalt_tests::{census, facility, require, wait};
use nix::sys::time::TimeValLike as _;
use nix::time::{ClockId, clock_gettime};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use crate::migration::SECOND;
use crate::migration::container::{Container, delete_disk};
use crate::migration::subject::tail;

const NAME: &str = "ticker";
/// Seconds of silence after which a member counts as offline, and so the length of the leases. It cannot be shorter.
const LEASE: i64 = 5;

/// The container's init. Each line holds hundredths of a second since host boot, and identifies the container's run.
/// The time is a process start time, as lxcfs may hide the host's uptime in `/proc/uptime`. To wait, the shell times
/// out reading from a pipe. It writes an empty line first: the output that it appends to may end mid-line.
const TICKER: &str = "\
mknod /run/never p
exec 3<> /run/never
rm /run/never
run=$(cat /proc/sys/kernel/random/uuid)
echo >> /root/ticks
while :; do
(read -r stat < /proc/self/stat; set -- $stat; echo ${22} ${run%%-*} >> /root/ticks)
read -t 0.01 <&3
done
";
/// Length of what it calls a run.
const RUN: usize = 8;

/// Which member fails.
#[derive(Debug, Clone, Copy)]
enum Victim {
    /// The one that runs the container.
    Owner,
    /// The one that leads the cluster. It may be the same.
    Leader,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// The network drops what the member sends, receives, or both.
    Cut(Cut),
    /// The agent is killed, and started again later.
    Killed,
    /// The agent is stopped (SIGSTOP), and resumes later as if nothing had happened.
    Stopped,
    /// The agent is stopped, and killed later.
    Hung,
}

/// When the fault ends.
#[derive(Debug, Clone, Copy)]
enum End {
    /// Once another member has taken over.
    TakenOver,
    /// Around the end of the lease: at that time, the container may be about to end, to start again or to be taken over.
    WithLease,
}

/// Each of them comes with every tenth seed.
const KINDS: [(Victim, Fault, End); 10] = [
    (Victim::Owner, Fault::Cut(Cut::Both), End::TakenOver),
    (Victim::Owner, Fault::Cut(Cut::Deaf), End::TakenOver),
    (Victim::Owner, Fault::Cut(Cut::Mute), End::TakenOver),
    (Victim::Owner, Fault::Killed, End::TakenOver),
    (Victim::Owner, Fault::Stopped, End::TakenOver),
    (Victim::Owner, Fault::Hung, End::TakenOver),
    (Victim::Owner, Fault::Cut(Cut::Both), End::WithLease),
    (Victim::Owner, Fault::Killed, End::WithLease),
    (Victim::Owner, Fault::Stopped, End::WithLease),
    (Victim::Leader, Fault::Stopped, End::WithLease),
];

impl Fault {
    fn happen(self, node: &Node) -> Result<()> {
        match self {
            Fault::Cut(how) => node.cut(how),
            Fault::Killed => {
                node.kill();
                Ok(())
            }
            Fault::Stopped | Fault::Hung => node.freeze(),
        }
    }

    fn end(self, node: &Node) -> Result<()> {
        match self {
            Fault::Cut(_) => {
                node.heal();
                Ok(())
            }
            Fault::Killed | Fault::Hung => node.restart(),
            Fault::Stopped => node.thaw(),
        }
    }
}

/// One fault.
#[derive(Debug, Clone, Copy)]
struct Run {
    seed: u64,
    victim: Victim,
    fault: Fault,
    /// `None` if it lasts until another member has taken over.
    lasts: Option<Duration>,
}

impl fmt::Display for Run {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "seed {:02}, {:?}, {:?}, ", self.seed, self.victim, self.fault)?;
        match self.lasts {
            Some(time) => write!(out, "for {time:?}"),
            None => write!(out, "until it is taken over"),
        }
    }
}

impl Run {
    fn drawn(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let (victim, fault, end) = KINDS[usize::try_from(seed).unwrap() % KINDS.len()];
        let lasts = match end {
            End::TakenOver => None,
            End::WithLease => Some(Duration::from_millis(random.random_range(3000..8000))),
        };
        Run { seed, victim, fault, lasts }
    }

    /// Returns by how many milliseconds the copies overlap, if another member has taken over.
    fn perform(self, bed: &Testbed, container: &Container) -> Result<Option<i64>> {
        let leader = bed.leader()?;
        let old = bed.node(&owner(&leader.api(), NAME)?)?;
        let victim = match self.victim {
            Victim::Owner => old,
            Victim::Leader => leader,
        };
        let api = beside(bed, victim);
        wait_for_successor(bed, container, old)?;
        self.fault.happen(victim)?;
        match self.lasts {
            Some(time) => std::thread::sleep(time),
            None => {
                successor(bed, &api, NAME, old)?;
            }
        }
        self.fault.end(victim)?;
        // Until the former lease has ended, others may still take over.
        let steady = now()? + if self.lasts.is_some() { (LEASE + 1) * 1000 } else { 0 };
        let heir = wait::until("it runs on", 60 * SECOND, || {
            let heir = bed.node(&owner(&api, NAME)?)?;
            let end = tail(&container.file(heir, "ticks"))?;
            Ok(ticks(&end).next_back().is_some_and(|(last, _)| last > steady).then_some(heir))
        })?;
        bed.wait_online(bed.nodes.len())?;
        let mut measured = None;
        if heir.name != old.name {
            let (volume, left) = container.lost_disk(&api, old, "ticks")?;
            delete_disk(&api, &volume)?;
            measured = Some(overlap(&left, &std::fs::read_to_string(container.file(heir, "ticks"))?)?);
        }
        census::agree(bed, 60 * SECOND)?;
        Ok(measured)
    }
}

/// Waits until another member can take over: it has a copy with a part of what the container writes since its last start.
fn wait_for_successor(bed: &Testbed, container: &Container, old: &Node) -> Result<()> {
    let run =
        |file: &Path| -> Result<Option<String>> { Ok(ticks(&tail(file)?).next_back().map(|(_, run)| run.to_owned())) };
    wait::until_true("another member has a copy", 60 * SECOND, || {
        let present = run(&container.file(old, "ticks"))?.context("it has not ticked")?;
        for node in bed.nodes.iter().filter(|node| node.name != old.name) {
            if let Some(copy) = standby_file(node, "root/ticks")?
                && run(&copy)?.as_ref() == Some(&present)
            {
                return Ok(true);
            }
        }
        Ok(false)
    })?;
    wait_for_guard(old)
}

/// Milliseconds since host boot.
fn now() -> Result<i64> {
    Ok(clock_gettime(ClockId::CLOCK_BOOTTIME)?.num_milliseconds())
}

/// The times that the container has recorded, in milliseconds since host boot, each with its run.
fn ticks(text: &str) -> impl DoubleEndedIterator<Item = (i64, &str)> {
    text[..text.rfind('\n').unwrap_or_default()].lines().filter_map(|line| {
        let (at, run) = line.split_once(' ').filter(|(_, run)| run.len() == RUN)?;
        Some((at.parse::<i64>().ok()? * 10, run))
    })
}

/// By how many milliseconds two copies overlap, of which `new` began with a part of what `old` has written.
fn overlap(old: &str, new: &str) -> Result<i64> {
    let runs: BTreeSet<&str> = ticks(old).map(|(_, run)| run).collect();
    let (last, _) = ticks(old).next_back().context("the old copy has not ticked")?;
    let first = ticks(new).find(|(_, run)| !runs.contains(run));
    Ok(last - first.context("the new copy has not ticked")?.0)
}

#[test]
fn an_overlap_is_noticed() {
    let old = "\n100 aaaaaaaa\n101 aaaaaaaa\n\n150 bbbbbbbb\n160 bbbbbbbb\n";
    let new = |first: u32| format!("\n100 aaaaaaaa\n101 aaaaaaaa\n\n150 bbb\n{first} cccccccc\n900 cccccccc\n");
    assert_eq!([overlap(old, &new(210)).unwrap(), overlap(old, &new(155)).unwrap()], [-500, 50]);
    assert!(overlap(old, old).is_err());
}

#[test]
#[ignore = "make deep"]
fn copies_never_overlap_with_seeds_1_to_25() {
    copies_never_overlap(1..=25);
}

#[test]
#[ignore = "make deep"]
fn copies_never_overlap_with_seeds_26_to_50() {
    copies_never_overlap(26..=50);
}

/// `BASALT_ROWS="seed 07"` performs only the runs whose lines contain that text.
fn copies_never_overlap(seeds: RangeInclusive<u64>) {
    require!(facility::containers());
    let only = std::env::var("BASALT_ROWS").unwrap_or_default();
    let runs: Vec<Run> = seeds.map(Run::drawn).filter(|run| run.to_string().contains(&only)).collect();
    if runs.is_empty() {
        return;
    }
    let bed = cluster().unwrap();
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    api.run("PATCH", "/1.0", &json!({"config": {"cluster.offline_threshold": LEASE.to_string()}})).unwrap();
    let configured = Instant::now();
    let config = json!({
        "replication.targets": "1", "replication.interval": "1s", "replication.failover": "true",
        "raw.lxc": "lxc.init.cmd = /bin/sh /root/ticker",
    });
    api.create(NAME, "busybox", Some(&node.name), &config).unwrap();
    api.write_file(NAME, "/root/ticker", TICKER.as_bytes()).unwrap();
    let container = Container::start(&api, node, NAME).unwrap();
    wait_for_leases(configured).unwrap();

    let mut overlaps = Vec::new();
    for run in &runs {
        let begun = Instant::now();
        let overlap = run.perform(&bed, &container).unwrap_or_else(|error| panic!("{run}: {error:#}"));
        let reported = overlap.map_or("it has stayed".to_owned(), |time| format!("taken over, overlap {time} ms"));
        println!("{run}: {reported}; all is well after {:?}", begun.elapsed());
        overlaps.extend(overlap);
    }
    println!("{} runs, {} takeovers", runs.len(), overlaps.len());
    if let Some(worst) = overlaps.iter().max() {
        println!("worst overlap of two running copies: {worst} ms");
        assert!(*worst < 0, "two copies have run at the same time");
    }
}
