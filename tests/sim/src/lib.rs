//! A deterministic simulation of the replicated state and everything that works on it: one thread, one seed, no clock.
//!
//! ```text
//!   client --propose--+                       +--> replica 1..n: applies entries at its own pace
//!   controllers ------+--> log of committed --+       |--view--> agent: real planner --one effect at a time--+
//!   agents -----------+    entries                    |--view--> controllers: real scheduler                 |
//!      ^                                              +--view--> client                                      v
//!      +----------------------------------------------- host: guests and volumes, which outlive the agent <--+
//! ```
//!
//! Real: the state machine, the scheduler, the planner and its input. Simulated: consensus (an append-only list with a
//! changing leader), the host, and the few lines that execute plans (they mirror `agent/src/instance/{task,execute}`).
//!
//! **Faults.** Proposals get lost, or their response does, or they are committed long after their proposer has given
//! up. Replicas lag, restart from a snapshot, or are cut off with a minority. Agents are killed between any two
//! effects. Disks hang. Hosts reboot, lose their power and unsynced writes, or are lost for good.
//! Guests exit by themselves, steps fail, hosts have leftovers of earlier
//! placements, and reports and other commands arrive under a wrong epoch.
//!
//! **Oracle.** See `oracle`: it checks after every step, and once more when the faults have stopped and the cluster has
//! converged.
//!
//! **Failure.** [`run`] returns what went wrong, with the seed and the latest events. The same seed always gives the
//! same run.

mod action;
mod agent;
mod client;
mod consensus;
mod controller;
mod converge;
mod fault;
mod host;
mod log;
mod member;
mod node;
mod oracle;
#[cfg(test)]
mod tests;
mod transfer;
mod world;

use std::collections::BTreeMap;
use std::fmt;

/// Number of random actions in a run before the faults stop.
const STEPS: u64 = 1800;

/// Events of a run, counted by name: a simulation in which nothing happens proves nothing.
pub type Counts = BTreeMap<&'static str, u64>;

/// A run that violated an invariant.
#[derive(Debug)]
pub struct Failure {
    pub seed: u64,
    pub step: u64,
    pub what: String,
    /// The latest events, oldest first; empty unless asked for.
    pub trace: Vec<String>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.trace {
            writeln!(f, "{line}")?;
        }
        writeln!(f, "seed {} went wrong at step {}: {}", self.seed, self.step, self.what)?;
        write!(f, "replay: make sim SEED={}", self.seed)
    }
}

/// Runs one seed to its end.
///
/// # Errors
/// The first violation, and when it was found.
pub fn run(seed: u64, trace: bool) -> Result<Counts, Box<Failure>> {
    let mut world = world::World::new(seed, trace);
    let outcome = simulate(&mut world);
    match outcome {
        Ok(()) => Ok(world.counts),
        Err(what) => {
            Err(Box::new(Failure { seed, step: world.now, what, trace: world.trace.map_or_else(Vec::new, Into::into) }))
        }
    }
}

fn simulate(world: &mut world::World) -> Result<(), String> {
    for _ in 0..STEPS {
        world.now += 1;
        action::random(world)?;
        oracle::after_step(world)?;
    }
    converge::converge(world)?;
    oracle::after_convergence(world)
}
