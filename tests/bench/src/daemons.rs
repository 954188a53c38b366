//! What daemons use and count: processor time, memory, and their own metrics.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use serde_json::Value;

use super::Sample;
use basalt_tests::api::Api;
use basalt_tests::testbed::Node;
use basalt_tests::{host, wait};

/// How long after it has joined a cluster an agent counts as idle.
pub(super) const UNTIL_IDLE: Duration = Duration::from_secs(5);
/// The shortest time in which [`Daemons::wait_until_idle`] judges them.
const IDLE_WINDOW: Duration = Duration::from_millis(10);

/// The daemons of one side, by their process ids.
#[derive(Debug)]
pub struct Daemons(Vec<i32>);

/// How fast some operations were done, and at what cost.
#[derive(Debug, Clone, Copy)]
pub(super) struct Throughput {
    pub(super) operations: f64,
    /// Operations per second.
    pub(super) rate: f64,
    /// Processor time of all daemons for each operation, in milliseconds.
    pub(super) cpu: f64,
}

impl FromIterator<u32> for Daemons {
    fn from_iter<I: IntoIterator<Item = u32>>(pids: I) -> Self {
        Self(pids.into_iter().map(u32::cast_signed).collect())
    }
}

impl Daemons {
    /// The agents that run now.
    pub(super) fn of<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Self {
        Self(nodes.into_iter().filter_map(Node::pid).collect())
    }

    /// Processor time of all their threads so far, without that of the programs they start.
    pub(super) fn cpu(&self) -> Result<Duration> {
        let of = |pid: &i32| clock_getcpuclockid(Pid::from_raw(*pid))?.now().map(Duration::from);
        self.0.iter().map(of).sum::<nix::Result<_>>().context("processor time of a daemon")
    }

    /// Waits until they use less than a tenth of a core, as after the background work that a change causes.
    pub(super) fn wait_until_idle(&self) -> Result<()> {
        let mut since = Instant::now();
        let mut before = self.cpu()?;
        wait::until_true("the daemons are idle", Duration::from_secs(60), || {
            let window = since.elapsed();
            if window < IDLE_WINDOW {
                return Ok(false);
            }
            let now = self.cpu()?;
            let used = now.saturating_sub(before);
            since = Instant::now();
            before = now;
            Ok(used < window / 10)
        })
    }

    /// Measures `work`, which returns how many operations it has done.
    pub(super) fn throughput(&self, work: impl FnOnce() -> Result<usize>) -> Result<Throughput> {
        let before = self.cpu()?;
        let begun = Instant::now();
        let operations = f64::from(u32::try_from(work()?)?);
        let took = begun.elapsed();
        let used = self.cpu()?.saturating_sub(before);
        ensure!(operations > 0.0, "no operation succeeded");
        let rate = operations / took.as_secs_f64();
        let cpu = used.as_secs_f64() * 1000.0 / operations;
        Ok(Throughput { operations, rate, cpu })
    }

    /// Resident memory of each, in MB.
    pub(super) fn memory(&self) -> Result<Sample> {
        let of = |pid: &i32| {
            let kib = host::status_field(*pid, "VmRSS:").context("a daemon has ended")?;
            Ok(f64::from(u32::try_from(kib)?) * 1024.0 / 1e6)
        };
        self.0.iter().map(of).collect()
    }
}

/// The value of a metric of Basalt on each node.
pub(super) fn metrics(nodes: &[Node], name: &str) -> Result<Vec<f64>> {
    nodes.iter().map(|node| metric(&node.api(), "/1.0/metrics", name)).collect()
}

/// The value of a metric that has one series, from the scrape at `path`.
pub(super) fn metric(api: &Api, path: &str, name: &str) -> Result<f64> {
    let text = String::from_utf8(api.call("GET", path, &Value::Null)?.bytes).context("a scrape is text")?;
    let line = text.lines().find(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with([' ', '{'])));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).with_context(|| format!("{path} has no {name}"))
}
