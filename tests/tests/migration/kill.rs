//! Moves of running instances with a fault in one of their phases: something is killed (`kill -9`) or cut off.
//!
//! ```text
//!   8 phases  x  the agents of both members, the leader, the guest's engine, the network between them  x  seeds
//! ```
//! Afterwards one copy runs, with everything that the guest had saved; no member keeps any leftovers; and the operation
//! has reported where the instance is: see [`crate::migration::outcome`]. `make test` has one run for each container phase
//! and a few for VMs, `make deep` the whole [matrix](super::matrix).

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use basalt_model::instance::Kind;
use basalt_tests::census::{self, Guest};
use basalt_tests::migration::{ask, owner};
use basalt_tests::testbed::{Cut, Node, Testbed};
use basalt_tests::{facility, host, require, wait};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::migration::outcome::Outcome;
use crate::migration::phase::{Phase, Watch};
use crate::migration::subject::Subject;
use crate::migration::{SECOND, live};

/// How long a fault lasts with every fifth seed: in the matrix, the member counts as offline by then.
const LOST: Duration = Duration::from_secs(8);
/// How long a move may take, with all faults.
const LIMIT: Duration = Duration::from_secs(240);
/// How often a run is repeated if its phase was over before the fault.
const TRIES: u32 = 6;

/// What fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Victim {
    /// The agent of the member that the instance leaves.
    Source,
    /// The agent of the member to which it moves.
    Target,
    /// The agent that leads the cluster, whichever of the three members that is.
    Leader,
    /// The network between source and target.
    Link,
    /// The container's init process, or QEMU.
    Engine,
}

const VICTIMS: [Victim; 5] = [Victim::Source, Victim::Target, Victim::Leader, Victim::Link, Victim::Engine];

/// One fault in one move. The seed decides where the instance moves, when exactly the fault comes, and how long it lasts.
#[derive(Debug, Clone, Copy)]
pub(super) struct Run {
    pub(super) kind: Kind,
    pub(super) phase: Phase,
    pub(super) victim: Victim,
    pub(super) seed: u64,
}

impl fmt::Display for Run {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:?}, {:?}, {:?}, seed {:02}", self.kind, self.phase, self.victim, self.seed)
    }
}

/// A victim that has been found.
#[derive(Debug, Clone, Copy)]
enum Fault<'a> {
    Agent(&'a Node),
    Link,
    Engine,
}

impl Run {
    /// Performs the run, again if the fault has come too late for its phase.
    pub(super) fn perform(self, subject: &Subject<'_>) {
        for attempt in 0..TRIES {
            let begun = Instant::now();
            let is_hit = self.once(subject, attempt).unwrap_or_else(|error| panic!("{self}: {error:#}"));
            println!("{self}: all is well after {:?}", begun.elapsed());
            if is_hit {
                return;
            }
            println!("{self}: the phase was over before the fault, trying again");
        }
        panic!("{self}: the phase is always over before the fault");
    }

    /// Moves the instance with the fault, and checks everything. Returns whether the fault has come in its phase.
    fn once(self, subject: &Subject<'_>, attempt: u32) -> Result<bool> {
        let bed = subject.bed;
        bed.wait_online(bed.nodes.len())?;
        // The first node may have just been restarted, and not know yet that it counts as offline.
        wait::until_true("the leader has all members online", 60 * SECOND, || {
            Ok(bed.leader()?.api().members()?.iter().all(|member| member["status"] == "Online"))
        })?;
        let from = bed.node(&owner(&bed.leader()?.api(), subject.name())?)?;
        let guest = census::guests(from).remove(&subject.id).context("it does not run")?;
        let others: Vec<&Node> = bed.nodes.iter().filter(|node| node.name != from.name).collect();
        let cell = ((self.phase as u64) << 4) + self.victim as u64;
        let mut random = StdRng::seed_from_u64((self.seed << 8) + cell);
        let (to, third) = if random.random() { (others[0], others[1]) } else { (others[1], others[0]) };
        let fault = match self.victim {
            Victim::Source => Fault::Agent(from),
            Victim::Target => Fault::Agent(to),
            Victim::Leader => Fault::Agent(bed.leader()?),
            Victim::Link => Fault::Link,
            Victim::Engine => Fault::Engine,
        };
        // The member that runs the operation survives: it must report the outcome of the move.
        let asked = match fault {
            Fault::Agent(node) if node.name == third.name => from,
            Fault::Agent(_) | Fault::Link | Fault::Engine => third,
        };
        let api = asked.api().timeout(LIMIT);
        let answer = wait::until("the move begins", 60 * SECOND, || {
            let answer = ask(&api, subject.name(), &to.name, None)?;
            answer.metadata()?;
            Ok(Some(answer))
        })?;
        let body = answer.json();
        let operation = body["operation"].as_str().context("an operation")?;
        let watch = Watch { subject, api: &api, operation, owners: [from, to], guest };
        let over = AtomicBool::new(false);
        let (settled, saved) = std::thread::scope(|scope| {
            let saved = scope.spawn(|| subject.acknowledged(watch.owners, &over));
            let ended = scope.spawn(|| api.finish(&answer));
            let struck = self.inject(&watch, fault, &mut random, attempt);
            let ended = ended.join().unwrap();
            let settled = struck.and_then(|(is_hit, killed)| {
                let outcome = Outcome::read(subject, watch.owners, asked, &ended, killed)?;
                outcome.settles()?;
                Ok((is_hit, outcome))
            });
            // Until now, another copy of it may have run for a moment.
            over.store(true, Ordering::Relaxed);
            (settled, saved.join().unwrap())
        });
        let (is_hit, outcome) = settled?;
        outcome.has_kept(&saved)?;
        Ok(is_hit)
    }

    /// Waits for the phase, lets the fault happen, and repairs it. Returns whether the move was in that phase, and where an
    /// engine was killed.
    fn inject<'a>(
        self,
        watch: &Watch<'a>,
        fault: Fault<'a>,
        random: &mut StdRng,
        attempt: u32,
    ) -> Result<(bool, Option<&'a Node>)> {
        let [from, to] = watch.owners;
        let delay = self.phase.max_delay(self.kind).mul_f64(random.random()) / 4_u32.pow(attempt);
        let short = Duration::from_millis(50_u64 << random.random_range(0..7_u32));
        let lasts = if self.seed.is_multiple_of(5) { LOST } else { short };
        let is_hit = watch.until(self.phase, delay)?;
        let mut killed = None;
        match fault {
            Fault::Agent(node) => {
                node.kill();
                std::thread::sleep(lasts);
                node.start()?;
                node.wait_ready()?;
            }
            Fault::Link => {
                from.cut(Cut::Peer(to.address))?;
                std::thread::sleep(lasts);
                from.heal();
            }
            Fault::Engine => {
                let (node, guest) = self.engine(watch)?;
                // It may be about to end by itself.
                host::try_run(&["kill", "-9", &guest.pid.to_string()]);
                killed = Some(node);
            }
        }
        Ok((is_hit, killed))
    }

    /// The engine to kill, and where it runs. A VM has two during live migration. A container that is down has none:
    /// its next one is killed as soon as it appears.
    fn engine<'a>(self, watch: &Watch<'a>) -> Result<(&'a Node, Guest)> {
        let [from, to] = watch.owners;
        let is_other = self.seed.is_multiple_of(2) && (Phase::Memory..=Phase::Sent).contains(&self.phase);
        if self.phase < Phase::Committed && watch.guest.is_running() && !is_other {
            return Ok((from, watch.guest));
        }
        let next = || Ok(census::guests(to).remove(&watch.subject.id));
        Ok((to, wait::until("it has an engine at its target", LIMIT, next)?))
    }
}

/// One run for each of these phases, each with another victim.
pub(super) fn sample(bed: &Testbed, kind: Kind, phases: &[Phase]) {
    let seed: u64 = std::env::var("HOST_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1);
    println!("HOST_SEED={seed} replays this run");
    let subject = Subject::find(bed, kind).unwrap();
    let victims = VICTIMS.into_iter().cycle().skip(usize::try_from(seed % 5).unwrap());
    for (phase, victim) in phases.iter().zip(victims) {
        Run { kind, phase: *phase, victim, seed }.perform(&subject);
    }
}

#[test]
#[ignore = "make deep"]
fn containers_survive_a_fault_in_each_phase() {
    require!(facility::containers());
    sample(&live::counting(true).unwrap(), Kind::Container, &Phase::of(Kind::Container));
}
