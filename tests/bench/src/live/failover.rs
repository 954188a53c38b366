//! Standby copies of a container that writes, and members that lose their power with it.

use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result};
use serde_json::json;

use super::ticker;
use crate::{Report, Sample, Target};
use basalt_tests::testbed::Testbed;
use basalt_tests::{travel, wait};

pub(super) const NAME: &str = "kept";
const LOSSES: usize = 3;
/// Writes 1 MiB each second, and keeps the last 16.
const WRITES: &str = "(while :; do dd if=/dev/urandom of=/root/part$((n = (n + 1) % 16)) bs=1M count=1; sleep 1; done) \
                      2> /dev/null &";
/// How long the copy is looked at, and how often.
const WATCHED: Duration = Duration::from_secs(15);
const LOOK: Duration = Duration::from_millis(100);
const LIMIT: Duration = Duration::from_secs(60);

/// Starts the container on a member that can be lost: the machine is on another one.
pub(super) fn start(bed: &Testbed) -> Result<()> {
    let config = json!({"replication.targets": "1", "replication.interval": "1s", "replication.failover": "true"});
    ticker::start(&bed.nodes[1], NAME, &ticker::program(WRITES, ""), config)
}

/// A loss with the timers as they are.
pub(super) fn by_default(report: &mut Report, bed: &Testbed) -> Result<()> {
    let mut time = Sample::default();
    time.push_time(lose(bed)?);
    report.check("lost member to answer elsewhere", &time, "ms", Target::AtMost(30_000.0));
    Ok(())
}

/// The age of the copy, and losses with the shortest timers.
pub(super) fn tuned(report: &mut Report, bed: &Testbed) -> Result<()> {
    bed.nodes[0].api().run("PATCH", "/1.0", &json!({"config": {"cluster.offline_threshold": "5"}}))?;
    let configured = Instant::now();
    report.check_worst("age of a standby copy", &ages(bed)?, "ms", Target::AtMost(5000.0));
    travel::wait_for_leases(configured)?;
    let mut times = Sample::default();
    for _ in 0..LOSSES {
        times.push_time(lose(bed)?);
    }
    report.check_worst("lost member to answer, 5 s timers", &times, "ms", Target::AtMost(10_000.0));
    Ok(())
}

/// How long ago the last tick was that the copy has, again and again.
fn ages(bed: &Testbed) -> Result<Sample> {
    // A member that has taken over still has its old copy for a while.
    let home = travel::home(&bed.nodes[0].api(), NAME)?;
    let copy = wait::until("a member has the copy", LIMIT, || {
        let mut others = bed.nodes.iter().filter(|node| node.name != home);
        others.find_map(|node| travel::standby_file(node, ticker::TICKS).transpose()).transpose()
    })?;
    let newest = || -> Result<SystemTime> {
        let ticks = std::fs::read_to_string(&copy).context("the copy")?;
        ticker::last(&ticks).context("the copy has no tick")
    };
    // It may be from before the last start.
    let now = SystemTime::now();
    wait::until_true("the copy follows", LIMIT, || Ok(newest()? > now))?;
    let (mut ages, begun) = (Sample::default(), Instant::now());
    while begun.elapsed() < WATCHED {
        ages.push_time(newest()?.elapsed().unwrap_or_default());
        std::thread::sleep(LOOK);
    }
    Ok(ages)
}

/// Cuts the power of the member that runs the container. Returns how long it takes until another one answers for that.
fn lose(bed: &Testbed) -> Result<Duration> {
    let home = bed.node(&travel::home(&bed.nodes[0].api(), NAME)?)?;
    let api = travel::beside(bed, home);
    travel::wait_for_guard(home)?;
    travel::wait_for_copy(&api, NAME)?;
    let begun = Instant::now();
    home.lose_power()?;
    let successor = travel::successor(bed, &api, NAME, home)?;
    wait::until_true("the container answers", LIMIT, || successor.basalt(&["exec", NAME, "--", "true"]).map(|_| true))?;
    let took = begun.elapsed();
    home.start()?;
    home.wait_ready()?;
    bed.wait_online(bed.nodes.len())?;
    Ok(took)
}
