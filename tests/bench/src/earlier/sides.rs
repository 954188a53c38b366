//! Two clusters that run different programs, and alternating runs of the same work on both.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use basalt_tests::api::Api;
use basalt_tests::host;
use basalt_tests::testbed::{self, Node, Options, Testbed};
use serde_json::Value;
use tempfile::TempDir;

use super::{LABEL, TARGET};
use crate::comparison::alternate;
use crate::daemons::Daemons;
use crate::{Report, Sample, program};

/// Today's programs, and those of the release.
pub(super) struct Sides([Side; 2]);

/// A cluster of three members.
pub(super) struct Side {
    pub(super) bed: Testbed,
    /// Index of the node that led after the cluster was formed.
    leader: usize,
    programs: TempDir,
}

/// The duration of one run, in milliseconds.
pub(super) struct Cost {
    pub(super) time: f64,
    /// Of the agents.
    pub(super) cpu: f64,
}

impl Cost {
    pub(super) fn new(time: Duration, cpu: Duration) -> Self {
        Self { time: time.as_secs_f64() * 1000.0, cpu: cpu.as_secs_f64() * 1000.0 }
    }
}

impl Sides {
    /// `release` is the directory with the programs of the release.
    pub(super) fn start(release: &Path) -> Result<Self> {
        Ok(Self([Side::start(testbed::programs())?, Side::start(release)?]))
    }

    pub(super) fn both(&self) -> [&Side; 2] {
        self.0.each_ref()
    }

    /// Runs each side `turns` times, and adds a row for their time and one for the agents' CPU time.
    pub(super) fn compare(
        &self,
        report: &mut Report,
        figure: &str,
        turns: usize,
        turn: impl Fn(&Side, usize) -> Result<Cost>,
    ) -> Result<()> {
        let costs = alternate(self.both(), turns, turn).with_context(|| figure.to_owned())?;
        let of = |field: fn(&Cost) -> f64| costs.each_ref().map(|costs| costs.iter().map(field).collect());
        report.pairs((figure, "ms"), &of(|cost| cost.time), LABEL, TARGET);
        report.pairs((&format!("{figure}: CPU"), "ms"), &of(|cost| cost.cpu), LABEL, TARGET);
        Ok(())
    }
}

impl Side {
    /// Runs stripped copies of the programs in `built`. How much of a program is resident depends on how its file came
    /// into the page cache, so both sides get theirs in the same way.
    fn start(built: &Path) -> Result<Self> {
        let programs = tempfile::tempdir_in("/var/lib").context("a directory in /var/lib")?;
        for name in ["basaltd", "basalt"] {
            program::strip(&built.join(name), &programs.path().join(name))?;
        }
        // Or the disk would write them back during a measurement.
        host::run(&["sync", "-f", &programs.path().to_string_lossy()])?;
        let options = Options { programs: Some(programs.path().to_owned()), host_link: true, ..Options::real(3) };
        let bed = Testbed::cluster(&options)?;
        let name = &bed.leader()?.name;
        let leader = bed.nodes.iter().position(|node| node.name == *name).context("the leader is a node")?;
        Ok(Self { bed, leader, programs })
    }

    pub(super) fn programs(&self) -> &Path {
        self.programs.path()
    }

    pub(super) fn size(&self) -> Result<Sample> {
        program::size(&self.programs().join("basaltd"))
    }

    pub(super) fn leader(&self) -> &Node {
        &self.bed.nodes[self.leader]
    }

    pub(super) fn follower(&self) -> &Node {
        &self.bed.nodes[(self.leader + 1) % self.bed.nodes.len()]
    }

    /// The API of the leader.
    pub(super) fn api(&self) -> Api {
        self.leader().api()
    }

    pub(super) fn daemons(&self) -> Daemons {
        Daemons::of(&self.bed.nodes)
    }

    /// Creates and starts a container on the leader.
    pub(super) fn launch(&self, name: &str) -> Result<()> {
        self.api().create(name, "busybox", Some(&self.leader().name), &Value::Null)?;
        self.api().act(name, "start", false).map(drop)
    }

    pub(super) fn cost(&self, work: impl FnOnce() -> Result<()>) -> Result<Cost> {
        let daemons = self.daemons();
        let before = daemons.cpu()?;
        let begun = Instant::now();
        work()?;
        Ok(Cost::new(begun.elapsed(), daemons.cpu()?.saturating_sub(before)))
    }
}
