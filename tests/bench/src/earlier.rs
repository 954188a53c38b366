//! Today's programs beside those of the last release: nothing may become slower.
//!
//! Each side is a cluster of three members, and both get the same work in short alternating runs: the speed of a shared
//! host varies from minute to minute. The idle side is not frozen, as it would elect a new leader before each run.

mod sides;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use basalt_tests::release;
use serde_json::{Value, json};

use super::comparison::{alternate, timed_list};
use super::daemons::{self, Daemons};
use super::{Report, Sample, Target, front, in_parallel, repeats, tls, window};
use sides::{Cost, Sides};

const LABEL: &str = "release 0.1.0";
/// A smaller difference counts as none.
const TARGET: Target = Target::AtMost(1.05);
/// Runs per side, for work that takes tens and hundreds of milliseconds.
const MANY: usize = repeats(30);
const FEW: usize = repeats(16);
const STREAM_MIB: usize = 16;
/// Instances that each run creates. They remain as the large state for the last figures.
const CREATED: usize = 96;
/// Most clients that write at once; each has an instance of its own.
const CLIENTS: usize = 16;
const INSTANCES: usize = CLIENTS + FEW * CREATED;

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("{LABEL}: three nodes on each side, `dir` pools");
    let sides = Sides::start(&release::optimised(release::PREVIOUS)?)?;
    let [ours, theirs] = sides.both();
    report.ratio(("basaltd, stripped", "MB"), &ours.size()?, (LABEL, &theirs.size()?), TARGET);
    std::thread::sleep(daemons::UNTIL_IDLE);
    let memory = [ours.daemons().memory()?, theirs.daemons().memory()?];
    report.ratio(("idle basaltd, resident memory", "MB"), &memory[0], (LABEL, &memory[1]), TARGET);
    containers(report, &sides)?;
    streams(report, &sides)?;
    requests(report, &sides)?;
    client_start(report, &sides)?;
    large_state(report, &sides)?;
    agent_start(report, &sides)
}

fn containers(report: &mut Report, sides: &Sides) -> Result<()> {
    for side in sides.both() {
        let file = side.bed.dir().join("busybox.tar.gz");
        basalt_tests::image::busybox(&file)?;
        front::import(&side.api(), &file)?;
        side.launch("c")?;
    }
    sides.compare(report, "launch from a cached image", MANY, |side, _| {
        let cost = side.cost(|| side.launch("l"))?;
        side.api().act("l", "stop", true)?;
        side.api().delete("l").map(|_| cost)
    })?;
    sides.compare(report, "exec of true", 2 * MANY, |side, _| side.cost(|| front::exec_true(&side.api(), "c")))
}

fn streams(report: &mut Report, sides: &Sides) -> Result<()> {
    sides.compare(report, "export of a small container, gzip", FEW, |side, _| {
        let file = side.bed.dir().join("export.tar.gz");
        let line = ["export", "c", file.to_str().context("a plain path")?, "--compression", "gzip"];
        let cost = side.cost(|| side.leader().basalt(&line).map(drop))?;
        std::fs::remove_file(&file).context("remove the export").map(|()| cost)
    })?;
    let fill = format!("dd if=/dev/urandom of=/data bs=1M count={STREAM_MIB} && sync");
    for side in sides.both() {
        side.leader().basalt(&["exec", "c", "--", "sh", "-c", &fill])?;
    }
    sides.compare(report, &format!("exec with {STREAM_MIB} MiB of output"), FEW, |side, _| {
        side.cost(|| {
            let output = side.leader().basalt_raw(&["exec", "c", "--", "cat", "/data"])?;
            ensure!(output.stdout.len() == STREAM_MIB << 20, "cat: {}", String::from_utf8_lossy(&output.stderr));
            Ok(())
        })
    })?;
    for side in sides.both() {
        side.api().act("c", "stop", true)?;
    }
    sides.compare(report, &format!("copy of {STREAM_MIB} MiB to a member"), FEW, |side, _| {
        let path = format!("/1.0/instances?target={}", side.follower().name);
        let body = json!({"name": "copy", "source": {"type": "copy", "source": "c"}});
        let cost = side.cost(|| side.api().run("POST", &path, &body).map(drop))?;
        side.api().delete("copy").map(|_| cost)
    })?;
    sides.both().into_iter().try_for_each(|side| side.api().delete("c").map(drop))
}

fn large_state(report: &mut Report, sides: &Sides) -> Result<()> {
    sides.compare(report, &format!("{CREATED} creations, 8 clients"), FEW, |side, turn| {
        let create = |n| side.api().create(&format!("s{}", turn * CREATED + n), "", None, &Value::Null).map(drop);
        side.cost(|| in_parallel(8, CREATED, create))
    })?;
    sides.compare(report, &format!("list of {INSTANCES}, recursion 2"), 3 * MANY, |side, _| {
        let mut time = 0.0;
        let cost = side.cost(|| timed_list(&side.api(), INSTANCES).map(|took| time = took))?;
        Ok(Cost { time, ..cost })
    })
}

fn requests(report: &mut Report, sides: &Sides) -> Result<()> {
    for side in sides.both() {
        window::create_instances(&side.api(), CLIENTS, Some(&side.leader().name))?;
    }
    sides.compare(report, "200 GETs of an instance", MANY, |side, _| {
        let mut connection = side.api().connect()?;
        let mut get = || connection.request("GET", "/1.0/instances/k0", "application/json", b"")?.metadata().map(drop);
        side.cost(|| (0..200).try_for_each(|_| get()))
    })?;
    for (clients, each, through_follower) in [(1, 25, false), (CLIENTS, 8, false), (1, 20, true)] {
        let detail = if through_follower { ", through a follower" } else { "" };
        let figure = format!("{} PATCHes, {clients} client(s){detail}", clients * each);
        sides.compare(report, &figure, MANY, |side, _| {
            let api = if through_follower { side.follower().api() } else { side.api() };
            side.cost(|| in_parallel(clients, clients, |client| window::patch_times(&api, client, each)))
        })?;
    }
    let client = tls::Client::new()?;
    for side in sides.both() {
        client.register(&side.api())?;
    }
    sides.compare(report, "10 cold mTLS connections with GET /1.0", MANY, |side, _| {
        side.cost(|| (0..10).try_for_each(|_| client.get_server(&side.leader().api_address())))
    })
}

fn client_start(report: &mut Report, sides: &Sides) -> Result<()> {
    let times = alternate(sides.both(), 3 * MANY, |side, _| {
        Ok(side.cost(|| side.leader().basalt(&["profile", "show", "default"]).map(drop))?.time)
    })?;
    report.pairs(("start of the client, with one request", "ms"), &times.map(Sample), LABEL, TARGET);
    Ok(())
}

/// Both programs start on the same state directory, which the release wrote. The work of a start depends on how many log
/// entries follow the last snapshot, and that differs between two clusters.
fn agent_start(report: &mut Report, sides: &Sides) -> Result<()> {
    let [_, theirs] = sides.both();
    let node = theirs.follower();
    let last = format!("/1.0/instances/s{}", FEW * CREATED - 1);
    sides.compare(report, &format!("start of the agent, {INSTANCES} instances"), 2 * MANY, |side, _| {
        node.kill();
        node.install(side.programs());
        let begun = Instant::now();
        node.start()?;
        // The pauses of `wait::until` would be a large part of the result.
        while let Err(error) = node.api().get(&last) {
            let may_come = node.running() && begun.elapsed() < Duration::from_secs(60);
            ensure!(may_come, "the agent does not start: {error:#}\n{}", node.log_tail(30));
            std::thread::sleep(Duration::from_millis(2));
        }
        Ok(Cost::new(begun.elapsed(), Daemons::of([node]).cpu()?))
    })
}
