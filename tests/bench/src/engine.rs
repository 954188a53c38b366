//! Containers: start time compared with bare LXC on the same root and configuration, and creations per second.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde_json::Value;

use super::daemons::{Daemons, Throughput};
use super::{Report, Sample, Target, in_parallel, repeats};
use basalt_tests::api::Api;
use basalt_tests::testbed::{Node, Options, Testbed, sweep};
use basalt_tests::{census, image, wait};

/// Enough for a 99th percentile that is not the worst value.
const STARTS: usize = repeats(120);
/// The directory of bare LXC, which its monitor has in its command line.
const BARE: &str = "bare-lxc";
const CLIENTS: usize = 8;
const CREATES: usize = 25;
const ROUNDS: usize = repeats(7);

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("containers: one node, dir pool");
    let bed = Testbed::cluster(&Options::real(1))?;
    let node = &bed.nodes[0];
    let [ours, bare] = starts(&bed, STARTS)?;
    report.ratio(("container start", "ms"), &ours, ("bare lxc-start", &bare), Target::AtMost(1.15));
    let figure = format!("container start: p99 of {STARTS}");
    report.ratio((&figure, "ms"), &ours.p99(), ("bare lxc-start", &bare.p99()), None);
    create(report, node)
}

/// Alternates (A-B-B-A) between a start through the API, until its operation ends, and `lxc-start` with the
/// configuration that the agent wrote. Returns the times of both, in this order.
pub(crate) fn starts(bed: &Testbed, rounds: usize) -> Result<[Sample; 2]> {
    let node = &bed.nodes[0];
    let file = bed.dir().join("busybox.tar.gz");
    image::busybox(&file)?;
    node.basalt(&["image", "import", file.to_str().context("a plain path")?, "--alias", "busybox"])?;
    let api = node.api();
    api.create("bench", "busybox", None, &Value::Null)?;
    api.act("bench", "start", false)?;
    let copy = bed.dir().join("bare.conf");
    std::fs::write(&copy, bare_config(node)?).context("copy the configuration")?;
    api.act("bench", "stop", true)?;
    let mut ours = Sample::default();
    let mut bare = Sample::default();
    for round in 0..rounds {
        if round % 2 == 0 {
            ours.push_time(start_by_api(&api)?);
            bare.push_time(start_by_lxc(bed, &copy)?);
        } else {
            bare.push_time(start_by_lxc(bed, &copy)?);
            ours.push_time(start_by_api(&api)?);
        }
    }
    api.delete("bench")?;
    Ok([ours, bare])
}

/// The configuration of the running guest, with other cgroups: the agent removes those of a stopped instance.
fn bare_config(node: &Node) -> Result<String> {
    let id = census::of(node)?.guests.into_keys().next().context("a running guest")?;
    let config = std::fs::read_to_string(node.dir.join("lxc").join(&id).join("config"))?;
    let rename = |line: &str| if line.starts_with("lxc.cgroup.dir") { line.replace(&id, BARE) } else { line.into() };
    Ok(config.split_inclusive('\n').map(rename).collect())
}

/// Starts the container `bench`, and stops it again. Returns how long the start took.
fn start_by_api(api: &Api) -> Result<Duration> {
    let begun = Instant::now();
    api.act("bench", "start", false)?;
    let took = begun.elapsed();
    api.act("bench", "stop", true)?;
    Ok(took)
}

fn start_by_lxc(bed: &Testbed, config: &Path) -> Result<Duration> {
    let node = &bed.nodes[0];
    let lxc = node.dir.join(BARE);
    std::fs::create_dir_all(&lxc).context("LXC's directory")?;
    let run = |program: &str, arguments: &[&str]| -> Result<()> {
        let mut command = node.inside(Path::new(program));
        // As the agent does: without newuidmap in its PATH, LXC maps ids itself.
        command.env("PATH", "/usr/sbin:/sbin");
        let output = command.arg("-P").arg(&lxc).args(["-n", "bare"]).args(arguments).output().context("run LXC")?;
        anyhow::ensure!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    };
    let begun = Instant::now();
    run("/usr/bin/lxc-start", &["-d", "-f", config.to_str().context("a plain path")?])?;
    let took = begun.elapsed();
    run("/usr/bin/lxc-stop", &["-k"])?;
    // The monitor removes the cgroups and the interface after `lxc-stop` has returned, and the next start needs their names.
    // It leaves their parent, which each start must create, as on the other side.
    let has_ended = || Ok(census::programs(node, BARE).is_empty() && sweep::remove_guest_cgroups(bed.dir()));
    wait::until_true("LXC has cleaned up", Duration::from_secs(60), has_ended)?;
    Ok(took)
}

/// Creates empty instances, waiting for each.
fn create(report: &mut Report, node: &Node) -> Result<()> {
    for (clients, target) in [(1, None), (CLIENTS, Some(Target::AtLeast(1000.0)))] {
        let rounds = (0..ROUNDS).map(|round| creations(node, clients, CREATES, &format!("c{clients}-{round}")));
        let rounds = rounds.collect::<Result<Vec<_>>>()?;
        let figure = format!("create, {clients} client(s)");
        report.check(&figure, &rounds.iter().map(|round| round.rate).collect(), "/s", target);
        report.note(&format!("{figure}: CPU of each"), &rounds.iter().map(|round| round.cpu).collect(), "ms");
    }
    Ok(())
}

/// Creates empty instances with so many clients, `each` as many, and deletes them. Only the creations are measured.
fn creations(node: &Node, clients: usize, each: usize, prefix: &str) -> Result<Throughput> {
    let api = node.api();
    let count = clients * each;
    let create = |n| api.create(&format!("{prefix}-{n}"), "", None, &Value::Null).map(drop);
    let throughput = Daemons::of([node]).throughput(|| in_parallel(clients, count, create).map(|()| count))?;
    in_parallel(clients, count, |n| api.delete(&format!("{prefix}-{n}")).map(drop))?;
    Ok(throughput)
}
