//! Three voters: writes compared with etcd, the time to the next commit after the leader is lost, idle memory, and the
//! size of the program.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use base64::Engine;
use nix::sys::signal::Signal;
use serde_json::json;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::daemons::{self, Daemons};
use super::etcd::{self, Etcd};
use super::window::{self, Series, Window};
use super::{Report, Sample, Target, program, repeats, tls};
use basalt_tests::api::Api;
use basalt_tests::testbed::{self, Node, Options, Testbed};
use basalt_tests::{host, wait};

const ROUNDS: usize = repeats(3);
const FAILOVERS: usize = repeats(3);
/// After the loss of a leader, a new write starts this often. One write after another would measure the client's
/// timeout instead: a write that was sent on to a frozen leader hangs.
const PROBE_EVERY: Duration = Duration::from_millis(20);
const PROBE_TIMEOUT: Duration = Duration::from_millis(400);
const RECOVERY: Duration = Duration::from_secs(30);

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("three voters: Basalt and etcd on the same disk and links");
    let bed = Testbed::cluster(&Options { host_link: true, ..Options::fake(3) })?;
    std::thread::sleep(daemons::UNTIL_IDLE);
    report.check("idle basaltd, resident memory", &Daemons::of(&bed.nodes).memory()?, "MB", Target::AtMost(30.0));
    size(report, &bed)?;
    window::create_instances(&bed.nodes[0].api(), 16, None)?;
    if host::which("etcd").is_some() {
        let runtime = Runtime::new().context("a runtime for etcd's client")?;
        compare_with_etcd(report, &bed, &runtime)?;
    } else {
        report.skip("three-voter put", "etcd is not installed (Debian: etcd-server)");
    }
    failovers(report, &bed)
}

fn size(report: &mut Report, bed: &Testbed) -> Result<()> {
    let copy = bed.dir().join("stripped");
    program::strip(testbed::basaltd(), &copy)?;
    let size = program::size(&copy)?;
    // Or the disk would write it back during the puts.
    std::fs::remove_file(&copy).context("remove the stripped program")?;
    report.check("basaltd, stripped", &size, "MB", Target::AtMost(30.0));
    Ok(())
}

fn compare_with_etcd(report: &mut Report, bed: &Testbed, runtime: &Runtime) -> Result<()> {
    let mut etcd = runtime.block_on(Etcd::start(bed))?;
    let client = tls::Client::new()?;
    client.register(&bed.nodes[0].api())?;
    for (clients, target) in [(1, 1.2), (16, 1.5)] {
        let mut puts = Puts::default();
        for round in 0..ROUNDS {
            if round % 2 == 0 {
                puts.add_basalt(bed, &etcd, clients, &client)?;
                puts.add_etcd(bed, &etcd, clients, runtime)?;
            } else {
                puts.add_etcd(bed, &etcd, clients, runtime)?;
                puts.add_basalt(bed, &etcd, clients, &client)?;
            }
        }
        puts.report(report, clients, Target::AtLeast(target));
    }
    bed.nodes.iter().try_for_each(Node::freeze)?;
    etcd.signal(Signal::SIGCONT)?;
    let mut killed = Sample::default();
    killed.push_time(runtime.block_on(etcd_failover(&mut etcd))?);
    report.note("etcd's leader killed to next commit", &killed, "ms");
    drop(etcd);
    bed.nodes.iter().try_for_each(Node::thaw)?;
    wait_writable(bed)
}

/// Writes by the same number of clients: through Basalt's leader, a follower and the leader's HTTPS port, and to etcd by gRPC
/// and by HTTP.
#[derive(Debug, Default)]
struct Puts {
    ours: Series,
    follower: Series,
    certificate: Series,
    etcd: Series,
    gateway: Series,
    /// Syncs of the logs of all three members, for each put.
    our_syncs: Sample,
    etcd_syncs: Sample,
}

impl Puts {
    fn add_basalt(&mut self, bed: &Testbed, etcd: &Etcd, clients: usize, client: &tls::Client) -> Result<()> {
        etcd.signal(Signal::SIGSTOP)?;
        bed.nodes.iter().try_for_each(Node::thaw)?;
        wait_writable(bed)?;
        let leader = bed.leader()?.api();
        let daemons = Daemons::of(&bed.nodes);
        let syncs = || anyhow::Ok(daemons::metrics(&bed.nodes, "basalt_raft_fsync_seconds_count")?.iter().sum::<f64>());
        let before = syncs()?;
        let window = window::patches(&leader, &daemons, clients)?;
        self.our_syncs.push((syncs()? - before) / window.throughput.operations);
        self.ours.add(&window);
        self.follower.add(&window::patches(&bed.follower()?.api(), &daemons, clients)?);
        self.certificate.add(&window::tls_patches(bed.leader()?, client, &daemons, clients)?);
        Ok(())
    }

    fn add_etcd(&mut self, bed: &Testbed, etcd: &Etcd, clients: usize, runtime: &Runtime) -> Result<()> {
        bed.nodes.iter().try_for_each(Node::freeze)?;
        etcd.signal(Signal::SIGCONT)?;
        let leader = &etcd.members[runtime.block_on(etcd.leader())?];
        let daemons = etcd.daemons();
        let before = etcd.syncs()?;
        let window = Window::of(&daemons, || runtime.block_on(etcd_puts(leader, clients)))?;
        self.etcd_syncs.push((etcd.syncs()? - before) / window.throughput.operations);
        self.etcd.add(&window);
        self.gateway.add(&window::requests(&leader.gateway(), &daemons, clients, &|client, value| {
            let encode = |text: String| base64::engine::general_purpose::STANDARD.encode(text);
            ("POST", "/v3/kv/put".into(), json!({"key": encode(format!("k{client}")), "value": encode(value)}))
        })?);
        Ok(())
    }

    fn report(&self, report: &mut Report, clients: usize, target: Target) {
        let name = |detail: &str| format!("put, {clients} client(s){detail}");
        let ours = &self.ours;
        let etcd = &self.etcd;
        ours.ratio(report, &name(""), ("etcd", etcd), Some(target));
        report.ratio((&name(": p50"), "ms"), &ours.p50, ("etcd", &etcd.p50), None);
        report.ratio((&name(": p99"), "ms"), &ours.p99, ("etcd", &etcd.p99), Target::AtMost(1.0));
        // The puts of one client cannot share a sync, and each needs a majority.
        let durable = (clients == 1).then_some(Target::AtLeast(2.0));
        report.check(&name(": syncs of each, all members"), &self.our_syncs, "", durable);
        report.note(&name(": syncs of each, all members of etcd"), &self.etcd_syncs, "");
        // Like for like: HTTP, JSON and the same client on both sides.
        ours.ratio(report, &name(", as HTTP"), ("etcd by HTTP", &self.gateway), None);
        self.follower.note(report, &name(", through a follower"));
        self.certificate.ratio(report, &name(", with a certificate"), ("Unix socket", ours), None);
    }
}

fn wait_writable(bed: &Testbed) -> Result<()> {
    let follower = bed.follower()?.api();
    wait::until_true("Basalt accepts writes", RECOVERY, || write(&follower, "writable").map(|()| true))
}

fn write(api: &Api, value: &str) -> Result<()> {
    api.run("PATCH", "/1.0/instances/k0", &json!({"config": {"user.n": value}})).map(drop)
}

/// Returns the times of the puts of each client.
async fn etcd_puts(leader: &etcd::Member, clients: usize) -> Result<Vec<Vec<Duration>>> {
    let end = Instant::now() + window::LENGTH;
    let mut running = JoinSet::new();
    for client in 0..clients {
        let channel = leader.connect().await?;
        running.spawn(async move {
            let mut times = Vec::new();
            while Instant::now() < end {
                let value = window::value(times.len()).into_bytes();
                let sent = Instant::now();
                etcd::put(&channel, etcd::Put { key: format!("k{client}").into_bytes(), value }).await?;
                times.push(sent.elapsed());
            }
            anyhow::Ok(times)
        });
    }
    running.join_all().await.into_iter().collect()
}

async fn etcd_failover(etcd: &mut Etcd) -> Result<Duration> {
    let leader = etcd.leader().await?;
    let channel = etcd.members[(leader + 1) % 3].connect().await?;
    let begun = Instant::now();
    etcd.members[leader].kill();
    let mut probes = JoinSet::new();
    while begun.elapsed() < RECOVERY {
        let channel = channel.clone();
        let request = etcd::Put { key: b"after".to_vec(), value: b"1".to_vec() };
        probes.spawn(async move { etcd::put(&channel, request).await.map(|()| begun.elapsed()) });
        tokio::time::sleep(PROBE_EVERY).await;
        if let Some(took) = std::iter::from_fn(|| probes.try_join_next()).flatten().flatten().min() {
            return Ok(took);
        }
    }
    anyhow::bail!("etcd did not recover")
}

fn failovers(report: &mut Report, bed: &Testbed) -> Result<()> {
    let mut killed = Sample::default();
    let mut frozen = Sample::default();
    for _ in 0..FAILOVERS {
        killed.push_time(failover(bed, true)?);
        frozen.push_time(failover(bed, false)?);
    }
    for (how, times) in [("killed", &killed), ("frozen", &frozen)] {
        report.check_worst(&format!("leader {how} to next commit"), times, "ms", Target::AtMost(600.0));
    }
    Ok(())
}

/// Kills or freezes the leader, and measures the time until another member acknowledges a write.
fn failover(bed: &Testbed, by_kill: bool) -> Result<Duration> {
    let leader = bed.leader()?;
    let survivor = bed.nodes.iter().find(|n| n.name != leader.name).context("a survivor")?;
    let begun = Instant::now();
    if by_kill {
        leader.kill()
    } else {
        leader.freeze()?
    }
    let took = first_write(&survivor.api().timeout(PROBE_TIMEOUT), begun)?;
    if by_kill {
        leader.start()?;
        leader.wait_ready()?;
    } else {
        leader.thaw()?;
    }
    bed.wait_online(3)?;
    wait::until_true("the former leader accepts writes", RECOVERY, || write(&leader.api(), "back").map(|()| true))?;
    Ok(took)
}

/// Time from `begun` until the first of many overlapping writes is acknowledged.
fn first_write(api: &Api, begun: Instant) -> Result<Duration> {
    let first = OnceLock::new();
    std::thread::scope(|scope| {
        while first.get().is_none() {
            ensure!(begun.elapsed() < RECOVERY, "no write for {RECOVERY:?}");
            // Each has a value of its own, so that none can be answered without a commit.
            scope.spawn(|| write(api, &format!("{:?}", Instant::now())).map(|()| first.set(begun.elapsed())));
            std::thread::sleep(PROBE_EVERY);
        }
        Ok(())
    })?;
    first.into_inner().context("no write succeeded")
}
