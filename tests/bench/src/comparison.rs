//! Comparison of Basalt with Incus, or of two nodes: one of them runs while the other is frozen (SIGSTOP).

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use serde_json::Value;

use super::daemons::Daemons;
use super::{Report, Sample, Target};
use basalt_tests::api::Api;
use basalt_tests::incus::Incus;
use basalt_tests::testbed::Node;
use basalt_tests::wait;

/// One of the two systems, as a client sees it.
#[derive(Debug)]
pub struct Side {
    pub api: Api,
    /// `host:port` of its HTTPS socket.
    pub https: String,
    pub daemons: Daemons,
    /// Incus, not Basalt.
    pub is_incus: bool,
}

/// Basalt on some nodes, and Incus beside it if it is installed.
#[derive(Debug)]
pub struct Comparison<'a> {
    pub nodes: &'a [Node],
    pub incus: Option<&'a Incus>,
    /// Name of Incus in the results.
    pub label: String,
    pub ours: Side,
    pub theirs: Option<Side>,
}

/// Measured values of both sides.
#[derive(Debug, Default)]
pub struct Samples {
    pub ours: Sample,
    pub theirs: Option<Sample>,
}

impl Comparison<'_> {
    /// Lets one side run and freezes the other.
    ///
    /// # Errors
    /// If a process is gone.
    pub fn run_only(&self, incus: bool) -> Result<()> {
        let signal = if incus { Signal::SIGCONT } else { Signal::SIGSTOP };
        self.nodes.iter().try_for_each(|node| if incus { node.freeze() } else { node.thaw() })?;
        self.incus.map_or(Ok(()), |members| members.signal(signal))
    }

    /// Measures a figure on both sides, as [`Comparison::in_turn`] does.
    ///
    /// # Errors
    /// If a side fails.
    pub fn measure(&self, rounds: usize, figure: impl FnMut(&Side) -> Result<Vec<f64>>) -> Result<Samples> {
        let [ours, theirs] = self.in_turn(rounds, figure)?.map(|values| Sample(values.concat()));
        Ok(Samples { ours, theirs: self.theirs.is_some().then_some(theirs) })
    }

    /// Runs `measure` on both sides in alternating order (A-B-B-A), each time after a warm-up request. Returns our
    /// results and theirs.
    ///
    /// # Errors
    /// If a side fails.
    pub fn in_turn<T>(&self, rounds: usize, mut measure: impl FnMut(&Side) -> Result<T>) -> Result<[Vec<T>; 2]> {
        let mut results = [Vec::new(), Vec::new()];
        for round in 0..rounds {
            for incus in [round % 2 == 1, round % 2 == 0] {
                let Some(side) = (if incus { self.theirs.as_ref() } else { Some(&self.ours) }) else { continue };
                self.run_only(incus)?;
                warm_up(&side.api)?;
                results[usize::from(incus)].push(measure(side)?);
            }
        }
        Ok(results)
    }
}

/// Measures two nodes `rounds` times, A-B-B-A. The other one is frozen meanwhile.
pub(super) fn in_turn<T>(
    nodes: [&Node; 2],
    rounds: usize,
    measure: impl Fn(&Node, usize) -> Result<T>,
) -> Result<[Vec<T>; 2]> {
    alternate([(nodes[0], nodes[1]), (nodes[1], nodes[0])], rounds, |(node, other), round| {
        other.freeze()?;
        let result = measure(node, round);
        other.thaw().and(result)
    })
}

/// Measures two sides `rounds` times, A-B-B-A, and returns the results of each.
pub(super) fn alternate<S: Copy, T>(
    sides: [S; 2],
    rounds: usize,
    mut measure: impl FnMut(S, usize) -> Result<T>,
) -> Result<[Vec<T>; 2]> {
    let mut results = [Vec::new(), Vec::new()];
    for round in 0..rounds {
        for side in if round % 2 == 0 { [0, 1] } else { [1, 0] } {
            results[side].push(measure(sides[side], round)?);
        }
    }
    Ok(results)
}

fn warm_up(api: &Api) -> Result<()> {
    wait::until_true("the cluster answers and has a leader", Duration::from_secs(60), || {
        api.clone().timeout(Duration::from_secs(5)).get("/1.0/profiles/default").map(|_| true)
    })
}

impl Samples {
    /// Adds a row with a target for the ratio.
    pub fn ratio(&self, report: &mut Report, comparison: &Comparison<'_>, figure: (&str, &str), target: Target) {
        match &self.theirs {
            Some(theirs) => report.ratio(figure, &self.ours, (&comparison.label, theirs), target),
            None => report.skip(figure.0, "Incus did not run"),
        }
    }

    /// Adds a row for Basalt, with or without a target, and one for Incus.
    pub fn check(
        &self,
        report: &mut Report,
        comparison: &Comparison<'_>,
        figure: (&str, &str),
        target: Option<Target>,
    ) {
        report.check(figure.0, &self.ours, figure.1, target);
        if let Some(theirs) = &self.theirs {
            report.note(&format!("{}, {}", figure.0, comparison.label), theirs, figure.1);
        }
    }
}

/// Milliseconds until the last byte of a list at recursion 2, which must have `count` instances. Parsing it is the
/// client's work, and would take longer than the server needs to write it.
pub(super) fn timed_list(api: &Api, count: usize) -> Result<f64> {
    let begun = Instant::now();
    let response = api.call("GET", "/1.0/instances?recursion=2", &Value::Null)?;
    let took = begun.elapsed();
    let listed = response.metadata()?.as_array().map_or(0, Vec::len);
    ensure!(listed == count, "the list has {listed} of {count} instances");
    Ok(took.as_secs_f64() * 1000.0)
}

/// Milliseconds that `work` takes.
///
/// # Errors
/// Those of `work`.
pub fn timed(work: impl FnOnce() -> Result<()>) -> Result<Vec<f64>> {
    let begun = Instant::now();
    work()?;
    Ok(vec![begun.elapsed().as_secs_f64() * 1000.0])
}
