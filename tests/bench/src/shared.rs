//! Three members with a pool on a real Ceph, which has one OSD in memory.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use basalt_facility::ceph::{self, Ceph};
use basalt_tests::api::Api;
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, migration, wait};
use serde_json::{Value, json};

use super::comparison::{alternate, timed, timed_list};
use super::live::container::sent_by;
use super::{Report, Sample, Target, in_parallel, repeats};

const ROUNDS: usize = repeats(4);
const LIMIT: Duration = Duration::from_secs(180);
/// The default of `cluster.offline_threshold`.
const LEASE: Duration = Duration::from_secs(20);
const LOST: usize = repeats(20);
const VM: &str = "v1";
/// That of [`migration::SMALL`], in MiB.
const MEMORY: f64 = 192.0;
/// Writes 1 GiB behind the partitions. The OSD keeps it in memory.
const FILL: &str = "dd if=/dev/urandom of=/dev/data bs=1M count=8; for n in $(seq 256 383); do \
                    dd if=/dev/data of=/dev/sda bs=8M seek=$n oflag=direct || exit; done; rm /dev/data; sync";

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("shared storage: three nodes, one OSD");
    if let Some(why) = ceph::missing() {
        report.skip("shared storage", &why);
        return Ok(());
    }
    let bed = Testbed::start(&Options { storage: "ceph".into(), ..Options::real(3) })?;
    let ceph = Ceph::start(&bed.dir().join("ceph"), Some(&bed.fabric.netns()), (bed.fabric.gateway(), 3300).into());
    bed.form()?;
    let node = &bed.nodes[0];
    let is_ready = || Ok(node.api().get("/1.0/storage-pools/default")?["status"] == "Created");
    wait::until_true("all members have opened the pool", LIMIT, is_ready)?;
    migration::import_busybox(&bed)?;
    operations(report, node)?;
    outage(report, node, &ceph)?;
    match facility::live_migration() {
        Some(why) => report.skip("live migration on Ceph", &why),
        None => live_migration(report, &bed)?,
    }
    failover(report, &bed)
}

fn launch(node: &Node, name: &str, pool: &str, config: &Value) -> Result<()> {
    let devices = json!({"root": {"type": "disk", "path": "/", "pool": pool}});
    let source = json!({"type": "image", "alias": "busybox"});
    let body = json!({"name": name, "source": source, "config": config, "devices": devices});
    let api = node.api().timeout(LIMIT);
    api.run("POST", &format!("/1.0/instances?target={}", node.name), &body)?;
    api.act(name, "start", false).map(drop)
}

fn remove(api: &Api, name: &str) -> Result<()> {
    api.act(name, "stop", true)?;
    api.delete(name).map(drop)
}

fn operations(report: &mut Report, node: &Node) -> Result<()> {
    let api = node.api();
    let copy = json!({"name": "copy", "source": {"type": "copy", "source": "c"}});
    // The first launch unpacks the image.
    launch(node, "c", "default", &json!({}))?;
    remove(&api, "c")?;
    let mut samples = ["launch", "snapshot", "copy with a snapshot", "delete"].map(|name| (name, Sample::default()));
    for _ in 0..ROUNDS {
        let times = [
            timed(|| launch(node, "c", "default", &json!({})))?,
            timed(|| api.run("POST", "/1.0/instances/c/snapshots", &json!({"name": "s"})).map(drop))?,
            timed(|| api.run("POST", &format!("/1.0/instances?target={}", node.name), &copy).map(drop))?,
            timed(|| api.delete("copy").map(drop))?,
        ];
        samples.iter_mut().zip(times).for_each(|((_, sample), time)| sample.0.extend(time));
        remove(&api, "c")?;
    }
    for (name, sample) in &samples {
        report.note(&format!("container on Ceph: {name}"), sample, "ms");
    }
    Ok(())
}

/// Lists and local launches, while a container runs on the frozen OSD and a request waits for it.
fn outage(report: &mut Report, node: &Node, ceph: &Ceph) -> Result<()> {
    let api = node.api();
    node.basalt(&["storage", "create", "local", "dir"])?;
    launch(node, "waiting", "default", &json!({}))?;
    launch(node, "l", "local", &json!({}))?;
    remove(&api, "l")?;
    let sides = alternate([true, false], ROUNDS, |hangs, round| {
        ceph.suspend_osd(hangs);
        let snapshot = || api.call("POST", "/1.0/instances/waiting/snapshots", &json!({"name": format!("s{round}")}));
        let pending = hangs.then(snapshot).transpose()?;
        let mut times = [Vec::new(), Vec::new()];
        for _ in 0..5 {
            times[0].extend((0..10).map(|_| timed_list(&api, 1)).collect::<Result<Vec<_>>>()?);
            times[1].extend(timed(|| launch(node, "l", "local", &json!({})))?);
            remove(&api, "l")?;
        }
        ceph.suspend_osd(false);
        pending.map(|pending| api.finish(&pending)).transpose()?;
        Ok(times)
    })?;
    for (index, name) in ["list", "launch in a local pool"].into_iter().enumerate() {
        let [hung, usual] = sides.each_ref().map(|side| side.iter().flat_map(|times| times[index].clone()).collect());
        report.ratio((&format!("{name} while Ceph hangs"), "ms"), &hung, ("usual", &usual), Target::AtMost(1.2));
    }
    remove(&api, "waiting")
}

fn live_migration(report: &mut Report, bed: &Testbed) -> Result<()> {
    let first = &bed.nodes[0];
    let second = &bed.nodes[1];
    let api = first.api().timeout(migration::BOOT);
    migration::launch_vm(bed, VM, first, &migration::SMALL)?;
    super::vms::remark_on_accelerator(report, first);
    let mut sent = Sample::default();
    let mut migrate = || {
        let mut times = Sample::default();
        for (from, to) in [(first, second), (second, first)].into_iter().cycle().take(ROUNDS) {
            migration::wait_for_agent(from, VM)?;
            let before = sent_by(from)?;
            times.0.extend(timed(|| migration::relocate(&api, VM, &to.name, None).map(drop))?);
            sent.push(sent_by(from)? - before);
        }
        migration::wait_for_agent(first, VM).map(|()| times)
    };
    let empty = migrate()?;
    first.basalt(&["exec", VM, "--", "sh", "-c", FILL])?;
    let filled = migrate()?;
    report.ratio(("live migration with 1 GiB of data", "ms"), &filled, ("without", &empty), Target::AtMost(1.2));
    report.ratio(("live migration, sent", "MiB"), &sent, ("its memory", &Sample::one(MEMORY)), Target::AtMost(1.1));
    remove(&api, VM)
}

/// From the loss of a member until the others run all its containers.
fn failover(report: &mut Report, bed: &Testbed) -> Result<()> {
    let lost = bed.follower()?;
    let config = json!({"replication.failover": "true"});
    in_parallel(2, LOST, |n| launch(lost, &format!("f{n}"), "default", &config))?;
    migration::wait_for_guard(lost)?;
    let api = migration::beside(bed, lost);
    let begun = Instant::now();
    lost.lose_power()?;
    wait::until_true("other members run the containers", LIMIT, || {
        // Frequent lists would take CPU time from the failover.
        std::thread::sleep(Duration::from_millis(250));
        let listed = api.get("/1.0/instances?recursion=1")?;
        let has_moved = |found: &&Value| found["status"] == "Running" && found["location"] != *lost.name;
        Ok(listed.as_array().context("a list")?.iter().filter(has_moved).count() == LOST)
    })?;
    let [took, lease] = [begun.elapsed(), LEASE].map(|time| Sample::one(time.as_secs_f64()));
    report.ratio((&format!("failover of {LOST} containers"), "s"), &took, ("the lease", &lease), Target::AtMost(1.5));
    Ok(())
}
