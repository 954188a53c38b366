//! The API compared with Incus on one node: commands, launches, lists, metrics, connections, event listeners. The same
//! client sends the same requests to both.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::comparison::{Comparison, Samples, Side, timed, timed_list};
use super::daemons::Daemons;
use super::{Report, Sample, Target, in_parallel, listen, parity, tls};
use basalt_tests::api::Api;
use basalt_tests::incus::{self, Incus};
use basalt_tests::testbed::{Options, Testbed};
use basalt_tests::{image, wait};

const RUNNING: usize = 40;
const STOPPED: usize = 1000;
/// Incus caches its metrics for 8 s.
const SCRAPE_AGE: Duration = Duration::from_secs(9);
const SCRAPES: usize = 20;
const LISTS: usize = 5;
const ROUNDS: usize = 6;
/// In each round; enough for a 99th percentile that is not the worst value.
const COMMANDS: usize = 20;
const LAUNCHES: usize = 20;
/// Incus takes too long for as many, and so has no 99th percentile.
const LAUNCHES_OF_INCUS: usize = 2;

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("one node: Basalt and Incus on the same disk, `dir` pools");
    let options = Options { host_link: true, ..Options::real(1) };
    let bed = Testbed::cluster(&options)?;
    let missing = incus::missing();
    if let Some(why) = &missing {
        report.skip("Incus on one node", why);
    }
    let incus = missing.is_none().then(|| Incus::alone(&bed)).transpose()?;
    let node = &bed.nodes[0];
    let comparison = Comparison {
        nodes: &bed.nodes,
        incus: incus.as_ref(),
        label: incus::label(),
        ours: Side { api: node.api(), https: node.api_address(), daemons: Daemons::of([node]), is_incus: false },
        theirs: incus.as_ref().map(|incus| {
            let member = &incus.members[0];
            Side { api: member.api(), https: member.https(), daemons: incus.daemons(), is_incus: true }
        }),
    };
    let file = bed.dir().join("busybox.tar.gz");
    image::busybox(&file)?;
    for side in sides(&comparison) {
        comparison.run_only(side.is_incus)?;
        import(&side.api, &file)?;
        launch(&side.api, "x")?;
    }
    connections(report, &comparison)?;
    commands(report, &comparison)?;
    launches(report, &comparison)?;
    many_running(report, &comparison)?;
    listeners(report, &comparison)?;
    many_stopped(report, &comparison)
}

fn sides<'a>(comparison: &'a Comparison<'_>) -> impl Iterator<Item = &'a Side> {
    std::iter::once(&comparison.ours).chain(&comparison.theirs)
}

/// Imports a unified image with the alias `busybox`.
pub(super) fn import(api: &Api, file: &Path) -> Result<()> {
    let bytes = std::fs::read(file).context("read the image")?;
    let response = api.connect()?.request("POST", "/1.0/images", "application/octet-stream", &bytes)?;
    let operation = api.finish(&response).context("import the image")?;
    let fingerprint = operation["metadata"]["fingerprint"].as_str().context("the import returned no fingerprint")?;
    api.run("POST", "/1.0/images/aliases", &json!({"name": "busybox", "target": fingerprint})).map(drop)
}

fn launch(api: &Api, name: &str) -> Result<()> {
    api.create(name, "busybox", None, &Value::Null)?;
    api.act(name, "start", false).map(drop)
}

/// A new connection for each request: TCP, TLS 1.3 with a client certificate, and `GET /1.0` as a trusted client.
fn connections(report: &mut Report, comparison: &Comparison<'_>) -> Result<()> {
    let client = tls::Client::new()?;
    for side in sides(comparison) {
        comparison.run_only(side.is_incus)?;
        client.register(&side.api)?;
    }
    let samples = comparison.measure(ROUNDS, |side| {
        (0..20).map(|_| timed(|| client.get_server(&side.https))).collect::<Result<Vec<_>>>().map(|t| t.concat())
    })?;
    samples.ratio(report, comparison, ("cold mTLS connection and GET /1.0", "ms"), Target::AtMost(1.2));
    Ok(())
}

pub(super) fn exec_true(api: &Api, name: &str) -> Result<()> {
    let body = json!({"command": ["true"], "wait-for-websocket": false, "interactive": false});
    let operation = api.run("POST", &format!("/1.0/instances/{name}/exec"), &body)?;
    ensure!(operation["metadata"]["return"] == 0, "`true` returned {}", operation["metadata"]["return"]);
    Ok(())
}

fn commands(report: &mut Report, comparison: &Comparison<'_>) -> Result<()> {
    let samples = comparison.measure(ROUNDS, |side| {
        let mut times = Vec::new();
        for _ in 0..COMMANDS {
            times.extend(timed(|| exec_true(&side.api, "x"))?);
        }
        Ok(times)
    })?;
    samples.ratio(report, comparison, ("exec of true", "ms"), Target::AtMost(0.5));
    let tails = Samples { ours: samples.ours.p99(), theirs: samples.theirs.as_ref().map(Sample::p99) };
    tails.check(report, comparison, (&format!("exec of true: p99 of {}", ROUNDS * COMMANDS), "ms"), None);
    Ok(())
}

fn launches(report: &mut Report, comparison: &Comparison<'_>) -> Result<()> {
    let samples = comparison.measure(ROUNDS, |side| {
        let mut times = Vec::new();
        for _ in 0..if side.is_incus { LAUNCHES_OF_INCUS } else { LAUNCHES } {
            times.extend(timed(|| launch(&side.api, "l"))?);
            let state = side.api.get("/1.0/instances/l/state")?;
            ensure!(
                state["status"] == "Running" && state["pid"].as_i64() > Some(1),
                "launched, but not running: {state}"
            );
            side.api.act("l", "stop", true)?;
            side.api.delete("l")?;
        }
        Ok(times)
    })?;
    samples.ratio(report, comparison, ("launch from a cached image", "ms"), Target::AtMost(0.6));
    report.note(&format!("launch from a cached image: p99 of {}", ROUNDS * LAUNCHES), &samples.ours.p99(), "ms");
    Ok(())
}

fn many_running(report: &mut Report, comparison: &Comparison<'_>) -> Result<()> {
    for side in sides(comparison) {
        comparison.run_only(side.is_incus)?;
        (1..RUNNING).try_for_each(|n| launch(&side.api, &format!("r{n}")))?;
    }
    let scrape = |side: &Side| -> Result<String> {
        let response = side.api.call("GET", "/1.0/metrics", &Value::Null)?;
        ensure!(response.status == 200, "metrics: {}", response.status);
        String::from_utf8(response.bytes).context("a scrape is text")
    };
    let figure = "metrics, 40 running";
    let mut theirs = None;
    let mut cached_until = Instant::now();
    let samples = comparison.measure(2, |side| {
        if side.is_incus {
            std::thread::sleep(cached_until.saturating_duration_since(Instant::now()));
            let time = timed(|| scrape(side).map(|text| theirs = Some(text)));
            cached_until = Instant::now() + SCRAPE_AGE;
            return time;
        }
        // Or the first scrapes would be those of fewer instances.
        wait::until_true("the metrics have the newest instance", SCRAPE_AGE * 2, || {
            Ok(scrape(side)?.contains(&format!("name=\"r{}\"", RUNNING - 1)))
        })?;
        // Basalt caches nothing: each scrape does the full work, and a few samples would say little.
        let mut times = Vec::new();
        for _ in 0..SCRAPES {
            times.extend(timed(|| scrape(side).map(drop))?);
        }
        Ok(times)
    })?;
    samples.check(report, comparison, (figure, "ms"), Some(Target::AtMost(200.0)));
    if let Some(theirs) = theirs {
        comparison.run_only(false)?;
        // Ours was mostly frozen, and may not have sampled all figures of the newest instances yet.
        let mut missing = None;
        let complete = wait::until_true("the metrics are complete", SCRAPE_AGE, || {
            missing = parity::metrics(&scrape(&comparison.ours)?, &theirs).err();
            Ok(missing.is_none())
        });
        match missing {
            Some(missing) => report.not_comparable(figure, &missing),
            None => complete?,
        }
    }
    lists(report, comparison, ("list of 40 running, recursion 2", RUNNING), None)?;
    for side in sides(comparison) {
        comparison.run_only(side.is_incus)?;
        (1..RUNNING).try_for_each(|n| side.api.act(&format!("r{n}"), "stop", true).map(drop))?;
    }
    Ok(())
}

fn listeners(report: &mut Report, comparison: &Comparison<'_>) -> Result<()> {
    let samples = comparison.measure(4, |side| {
        let times = listen::latencies(&side.api, "x", 100, 20)?;
        Ok(vec![times.quantile(0.99)])
    })?;
    samples.check(report, comparison, ("100 event listeners, p99 from the request", "ms"), Some(Target::AtMost(10.0)));
    Ok(())
}

fn many_stopped(report: &mut Report, comparison: &Comparison<'_>) -> Result<()> {
    for side in sides(comparison) {
        comparison.run_only(side.is_incus)?;
        let count = STOPPED - side.api.instances()?.len();
        let create = |n| side.api.create(&format!("s{n}"), "", None, &Value::Null).map(drop);
        let created = side.daemons.throughput(|| in_parallel(4, count, create).map(|()| count))?;
        let of = if side.is_incus { format!(", {}", comparison.label) } else { String::new() };
        report.note(&format!("create up to 1,000, 4 clients{of}"), &Sample::one(created.rate), "/s");
        report.note(&format!("create up to 1,000, 4 clients{of}: CPU of each"), &Sample::one(created.cpu), "ms");
    }
    lists(report, comparison, ("list of 1,000, recursion 2", STOPPED), Some(Target::AtMost(600.0)))
}

/// `figure` is its name and the number of instances.
fn lists(
    report: &mut Report,
    comparison: &Comparison<'_>,
    figure: (&str, usize),
    target: Option<Target>,
) -> Result<()> {
    const PATH: &str = "/1.0/instances?recursion=2";
    let (figure, count) = figure;
    if let Some(theirs) = &comparison.theirs {
        comparison.run_only(false)?;
        let ours = comparison.ours.api.get(PATH)?;
        comparison.run_only(true)?;
        if let Err(missing) = parity::lists(&ours, &theirs.api.get(PATH)?) {
            report.not_comparable(figure, &missing);
        }
    }
    // A list of Incus takes seconds.
    let lists =
        |side: &Side| (0..if side.is_incus { 1 } else { LISTS }).map(|_| timed_list(&side.api, count)).collect();
    let samples = comparison.measure(2, lists)?;
    samples.check(report, comparison, (figure, "ms"), target);
    Ok(())
}
