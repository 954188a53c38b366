//! Standby copies of a container that writes, and members that lose their power with it.

use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, ensure};
use basalt_tests::testbed::{Node, Testbed};
use basalt_tests::{migration, wait};
use serde_json::json;

use super::ticker;
use crate::{Report, Sample, Target};

pub(super) const NAME: &str = "kept";
const LOSSES: usize = 3;
/// The lowest and the default value of `cluster.offline_threshold`, which is also the length of leases.
const SHORT_LEASE: Duration = Duration::from_secs(5);
const DEFAULT_LEASE: Duration = Duration::from_secs(20);
/// Writes 1 MiB each second, and keeps the last 16.
const WRITES: &str = "(while :; do dd if=/dev/urandom of=/root/part$((n = (n + 1) % 16)) bs=1M count=1; sleep 1; done) \
                      2> /dev/null &";
/// How long the copy is looked at, and how often.
const WATCHED: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(100);
const LIMIT: Duration = Duration::from_secs(60);

/// Returns when it did so: longer leases remain valid for a while.
pub(super) fn shorten_leases(bed: &Testbed) -> Result<Instant> {
    set_leases(bed, SHORT_LEASE).map(|()| Instant::now())
}

fn set_leases(bed: &Testbed, length: Duration) -> Result<()> {
    let config = json!({"config": {"cluster.offline_threshold": length.as_secs().to_string()}});
    bed.leader()?.api().run("PATCH", "/1.0", &config).map(drop)
}

/// Starts the container, and measures the age of its copy and several losses.
pub(super) fn with_short_leases(report: &mut Report, bed: &Testbed, shortened: Instant) -> Result<()> {
    let config = json!({"replication.targets": "1", "replication.interval": "1s", "replication.failover": "true"});
    ticker::start(&bed.nodes[1], NAME, &ticker::program(WRITES, ""), config)?;
    report.check_worst("age of a standby copy", &ages(bed)?, "ms", Target::AtMost(5000.0));
    migration::wait_for_leases(shortened)?;
    let mut times = Sample::default();
    for _ in 0..LOSSES {
        times.push_time(lose(bed, SHORT_LEASE)?);
    }
    report.check_worst("failover, 5 s lease", &times, "ms", Target::AtMost(10_000.0));
    Ok(())
}

/// One loss: nearly all of its time is the lease. Longer leases apply from the next renewal.
pub(super) fn with_default_leases(report: &mut Report, bed: &Testbed) -> Result<()> {
    set_leases(bed, DEFAULT_LEASE)?;
    let mut time = Sample::default();
    time.push_time(lose(bed, DEFAULT_LEASE)?);
    report.check("failover, 20 s lease", &time, "ms", Target::AtMost(30_000.0));
    Ok(())
}

/// A member that the next loss does not hit.
pub(super) fn survivor(bed: &Testbed) -> Result<&Node> {
    let owner = owner(bed)?;
    bed.nodes.iter().find(|node| node.name != owner.name).context("another member")
}

/// The member that runs the container, once all members name the same. One that has just restarted answers from its own
/// log, which ends before the failover, and so still names itself.
fn owner(bed: &Testbed) -> Result<&Node> {
    wait::until("all members know where the container runs", LIMIT, || {
        let named = bed.nodes.iter().map(|node| migration::owner(&node.api(), NAME)).collect::<Result<Vec<_>>>()?;
        named.iter().all(|name| *name == named[0]).then(|| bed.node(&named[0])).transpose()
    })
}

/// How long ago the last tick was that the copy has, again and again.
fn ages(bed: &Testbed) -> Result<Sample> {
    let copy = wait::until("a member has the copy", LIMIT, || {
        bed.nodes.iter().find_map(|node| migration::standby_file(node, ticker::TICKS).transpose()).transpose()
    })?;
    let newest = || -> Result<SystemTime> {
        let ticks = std::fs::read_to_string(&copy).context("the copy")?;
        ticker::last(&ticks).context("the copy has no tick")
    };
    // The first copy is a full one, and takes longer than those that follow.
    let now = SystemTime::now();
    wait::until_true("the copy follows", LIMIT, || Ok(newest()? > now))?;
    let mut ages = Sample::default();
    let begun = Instant::now();
    while begun.elapsed() < WATCHED {
        ages.push_time(newest()?.elapsed().unwrap_or_default());
        std::thread::sleep(POLL);
    }
    Ok(ages)
}

/// Cuts the power of the member that runs the container. Returns how long it takes until a command runs in the container on
/// another member.
fn lose(bed: &Testbed, lease: Duration) -> Result<Duration> {
    let lost = owner(bed)?;
    let api = migration::beside(bed, lost);
    // In this order: the container is guarded only once an online member can take it over.
    migration::wait_for_copy(&api, NAME)?;
    migration::wait_for_guard(lost)?;
    let begun = Instant::now();
    lost.lose_power()?;
    let successor = migration::successor(bed, &api, NAME, lost)?;
    wait::until_true("the container answers", LIMIT, || successor.basalt(&["exec", NAME, "--", "true"]).map(|_| true))?;
    let took = begun.elapsed();
    // Members renew their leases every second, and nobody may take over before the end of one.
    ensure!(
        took > lease / 2,
        "{} took over from {} after {took:?}, within a lease of {lease:?}",
        successor.name,
        lost.name
    );
    lost.start()?;
    lost.wait_ready()?;
    owner(bed)?;
    bed.wait_online(bed.nodes.len())?;
    Ok(took)
}
