//! Three members with the fake engine under mixed work, as fast as they take it, for an hour: their memory afterwards,
//! and the elections. Nothing is killed, frozen or cut off, so each election is a false one.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::daemons::{self, Daemons};
use super::{Report, Sample, Target, in_parallel, listen, window};
use basalt_tests::api::Api;
use basalt_tests::testbed::{Node, Options, Testbed};

/// The variable that sets the duration.
pub(super) const MINUTES: &str = "SOAK_MINUTES";
/// Instances that stay. Those of the clients come and go, so memory has no reason to grow.
const INSTANCES: usize = 100;
const CLIENTS: usize = 4;
const PATCHES: usize = 10;
const ERRORS_SHOWN: usize = 10;

/// How long it runs.
pub(super) fn minutes() -> Result<u16> {
    let Ok(given) = std::env::var(MINUTES) else { return Ok(60) };
    let minutes = given.parse().ok().filter(|minutes| *minutes > 0);
    minutes.with_context(|| format!("{MINUTES} is {given:?}, not a whole number of minutes above 0"))
}

/// # Errors
/// When a step fails. A failed request of the mixed work is only counted.
pub fn measure(report: &mut Report) -> Result<()> {
    let minutes = minutes()?;
    println!("three members, {CLIENTS} clients, {minutes} min");
    let bed = Testbed::cluster(&Options::fake(3))?;
    window::create_instances(&bed.nodes[0].api(), INSTANCES, None)?;
    let daemons = Daemons::of(&bed.nodes);
    let term = || anyhow::Ok(daemons::metrics(&bed.nodes, "basalt_raft_term")?.into_iter().fold(0.0, f64::max));
    let first_term = term()?;
    let work = Work::default();
    let mut early = Sample::default();
    let throughput = daemons.throughput(|| {
        for minute in 1..=minutes {
            work.until(&bed, Instant::now() + Duration::from_secs(60))?;
            let memory = daemons.memory()?;
            println!("  minute {minute}: {}, {} election(s)", memory.text("MB"), term()? - first_term);
            if minute == 1 {
                early = memory;
            }
        }
        Ok(work.begun.load(Ordering::Relaxed))
    })?;
    let failed = f64::from(u32::try_from(work.failed.into_inner())?);
    let of_work = format!("{minutes} min of mixed work");
    report.check(&format!("elections in {of_work}"), &Sample::one(term()? - first_term), "", Target::AtMost(0.0));
    report.check(&format!("failed rounds in {of_work}"), &Sample::one(failed), "", Target::AtMost(0.0));
    report.ratio((&format!("memory after {of_work}"), "MB"), &daemons.memory()?, ("after 1 min", &early), None);
    report.note("rounds", &Sample::one(throughput.rate), "/s");
    report.note("rounds: CPU of each", &Sample::one(throughput.cpu), "ms");
    Ok(())
}

/// Counts of rounds.
#[derive(Debug, Default)]
struct Work {
    begun: AtomicUsize,
    failed: AtomicUsize,
}

impl Work {
    /// Each client does one round after another, through changing members.
    fn until(&self, bed: &Testbed, end: Instant) -> Result<()> {
        in_parallel(CLIENTS, CLIENTS, |client| {
            while Instant::now() < end {
                let number = self.begun.fetch_add(1, Ordering::Relaxed);
                let api = bed.nodes[number % bed.nodes.len()].api();
                let name = format!("r{number}");
                if let Err(error) = round(&api, &name, &format!("k{client}")) {
                    if self.failed.fetch_add(1, Ordering::Relaxed) < ERRORS_SHOWN {
                        eprintln!("  round {number}: {error:#}");
                    }
                    // The instance may be in any state, or not exist. If it stayed, it would count as grown memory.
                    let _ = api.act(&name, "stop", true);
                    let _ = api.delete(&name);
                    ensure!(bed.nodes.iter().all(Node::running), "an agent has ended");
                }
            }
            Ok(())
        })
    }
}

/// The life of the instance `name`, changes of the instance `lasting` with a listener for their events, a list and a
/// scrape.
fn round(api: &Api, name: &str, lasting: &str) -> Result<()> {
    api.create(name, "", None, &Value::Null)?;
    api.act(name, "start", false)?;
    api.get(&format!("/1.0/instances/{name}/state"))?;
    listen::latencies(api, lasting, 1, PATCHES)?;
    api.run("POST", &format!("/1.0/instances/{name}/snapshots"), &json!({"name": "s"}))?;
    api.get("/1.0/instances?recursion=2")?;
    daemons::metric(api, "/1.0/metrics", "basalt_raft_term")?;
    api.act(name, "stop", true)?;
    api.delete(name).map(drop)
}
