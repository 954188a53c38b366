//! The parts of `make bench`.
//!
//! Each part measures Basalt and what it is compared with in the same run, and replaces its own table in
//! `tests/docs/bench.md`. That page also has the rules of measuring. Clusters come from the testbed of `basalt-tests`;
//! parts that measure one component link its crate.

// The ban on host commands outside the command runner is for the product.
#![allow(clippy::disallowed_methods)]

pub mod acls;
pub mod apparmor;
pub mod backups;
pub mod busy;
pub mod cluster;
pub mod comparison;
pub mod confinement;
pub mod daemons;
mod disk;
pub mod earlier;
pub mod engine;
pub mod etcd;
pub mod freeze;
pub mod front;
pub mod growth;
pub mod layers;
pub mod listen;
pub mod live;
pub mod members;
pub mod micro;
pub mod moves;
pub mod northbound;
pub mod ovsdb;
mod page;
pub mod parity;
pub mod parts;
pub mod placement;
pub mod plug;
pub mod pools;
mod program;
pub mod raft;
mod report;
pub mod scale;
mod setting;
pub mod shared;
pub mod snapshots;
pub mod soak;
pub mod span;
pub mod streams;
mod tcp;
pub mod tls;
mod trace;
pub mod vms;
pub mod web;
mod window;

use std::time::Duration;

use anyhow::Result;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;

pub use report::Report;

/// How often a measurement is repeated. The figures of a debug build mean nothing, so it only shows that a part works.
const fn repeats(count: usize) -> usize {
    if cfg!(debug_assertions) && count > 2 { 2 } else { count }
}

/// Measured values of one figure; reports show their median.
#[derive(Debug, Clone, Default)]
pub struct Sample(Vec<f64>);

impl FromIterator<f64> for Sample {
    fn from_iter<I: IntoIterator<Item = f64>>(values: I) -> Self {
        Self(values.into_iter().collect())
    }
}

impl Sample {
    /// A figure that was measured once.
    pub fn one(value: f64) -> Self {
        Self(vec![value])
    }

    pub fn push(&mut self, value: f64) {
        self.0.push(value);
    }

    /// Adds a duration, in milliseconds.
    pub fn push_time(&mut self, time: Duration) {
        self.push(time.as_secs_f64() * 1000.0);
    }

    /// The quantile for a share from 0 to 1: `0.5` is the median. NaN if there are no values.
    pub fn quantile(&self, share: f64) -> f64 {
        let mut sorted = self.0.clone();
        sorted.sort_by(f64::total_cmp);
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, clippy::cast_precision_loss)] // an index
        let at = (share * sorted.len() as f64) as usize;
        sorted.get(at.min(sorted.len().saturating_sub(1))).copied().unwrap_or(f64::NAN)
    }

    pub fn median(&self) -> f64 {
        self.quantile(0.5)
    }

    /// The 95 % confidence interval of the median, whatever the distribution: the number of values below the true median
    /// is binomial.
    fn median_interval(&self) -> [f64; 2] {
        let reach = 0.98 / (self.0.len() as f64).sqrt();
        [self.quantile((0.5 - reach).max(0.0)), self.quantile(0.5 + reach)]
    }

    /// The 99th percentile, as a figure of its own.
    pub fn p99(&self) -> Self {
        Self::one(self.quantile(0.99))
    }

    /// The median with its unit, and the spread if there are several values.
    fn text(&self, unit: &str) -> String {
        let median = match self.0[..] {
            // A count.
            [only] if only.fract() == 0.0 => format!("{only} {unit}"),
            _ => format!("{} {unit}", number(self.median())),
        };
        let median = median.trim_end().to_owned();
        match self.0.len() {
            1 => median,
            n => format!("{median} ({}..{}, n={n})", number(self.quantile(0.0)), number(self.quantile(1.0))),
        }
    }
}

/// A value with about three digits that matter.
fn number(value: f64) -> String {
    let decimals = match value.abs() {
        100.0.. => 0,
        10.0.. => 1,
        _ => 2,
    };
    format!("{value:.decimals$}")
}

/// The target of a measurement.
#[derive(Debug, Clone, Copy)]
pub enum Target {
    AtMost(f64),
    AtLeast(f64),
}

impl Target {
    fn is_met_by(self, value: f64) -> bool {
        match self {
            Target::AtMost(limit) => value <= limit,
            Target::AtLeast(limit) => value >= limit,
        }
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Target::AtMost(limit) => write!(f, "≤ {limit}"),
            Target::AtLeast(limit) => write!(f, "≥ {limit}"),
        }
    }
}

/// Runs `work` for each number below `count`, on `clients` threads. Returns the first error.
fn in_parallel(clients: usize, count: usize, work: impl Fn(usize) -> Result<()> + Sync) -> Result<()> {
    std::thread::scope(|scope| {
        let work = &work;
        let running: Vec<_> = (0..clients)
            .map(|client| scope.spawn(move || (client..count).step_by(clients).try_for_each(work)))
            .collect();
        running.into_iter().try_for_each(|c| c.join().expect("a client does not panic"))
    })
}

/// CPU time that this process has used so far, in user and system mode.
fn cpu_time() -> Result<Duration> {
    let usage = getrusage(UsageWho::RUSAGE_SELF)?;
    let micros = usage.user_time().num_microseconds() + usage.system_time().num_microseconds();
    Ok(Duration::from_micros(u64::try_from(micros)?))
}
