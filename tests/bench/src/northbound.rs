//! The northbound reconciler against a real database: the cost of writing 10,000 ports, of a pass that has nothing to
//! do, and of a reconnect. northd does not run, as its time is not ours.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use basalt_model::instance::{Instance, Placement};
use basalt_model::network::{Network, NetworkKind, NicAddress, eui64};
use basalt_model::testing::{self, map};
use basalt_model::{ClusterState, Epoch, InstanceId, Mac, NetworkName, NodeId, StateView, Version};
use basalt_ovn::northbound::{LiveNorthbound, Northbound};
use basalt_ovn::reconcile::Reconciler;
use basalt_ovn::topology::DesiredRowsCache;
use uuid::Uuid;

use super::{Report, Sample, cpu_time, repeats};
use basalt_tests::host;

const NETWORKS: u32 = 10;
const PORTS: u32 = 1000;
const SCHEMA: &str = "/usr/share/ovn/ovn-nb.ovsschema";

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("northbound: {} ports on {NETWORKS} networks, a real ovsdb-server", NETWORKS * PORTS);
    if host::which("ovsdb-server").is_none() || !Path::new(SCHEMA).exists() {
        report.skip("northbound", "ovsdb-server or the northbound schema is not installed (package ovn-central)");
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let state = Arc::new(state()?);
    let mut samples = Samples::default();
    for _ in 0..repeats(3) {
        let server = Server::start()?;
        runtime.block_on(measure_once(&server, &state, &mut samples))?;
    }
    report.check("northbound: 10,000 ports, our CPU", &samples.first, "ms", super::Target::AtMost(2000.0));
    report.check("northbound: a pass without a change", &samples.unchanged, "ms", super::Target::AtMost(50.0));
    report.check("northbound: a pass after an unrelated change", &samples.unrelated, "ms", super::Target::AtMost(50.0));
    report.note("northbound: a pass that compares all rows", &samples.compared, "ms");
    report.check("northbound: read after a reconnect", &samples.reconnect, "% of a dump", super::Target::AtMost(1.0));
    Ok(())
}

#[derive(Default)]
struct Samples {
    /// The first pass, on an empty database.
    first: Sample,
    /// A pass when neither state nor database has changed.
    unchanged: Sample,
    /// A pass when the state has changed, but not its networks.
    unrelated: Sample,
    /// A pass as after a change of the database, which compares all its rows.
    compared: Sample,
    /// Bytes read after a reconnect, in percent of the first load.
    reconnect: Sample,
}

async fn measure_once(server: &Server, state: &Arc<ClusterState>, samples: &mut Samples) -> Result<()> {
    let live = connect(server).await?;
    let owner = state.cluster_id;
    let mut reconciler = Reconciler::new(owner);
    let mut desired = DesiredRowsCache::new(owner);
    let view = |version: u64| StateView::new(Version(version), Arc::clone(state));
    let before = cpu_time()?;
    let pass = reconciler.run_pass(&live, desired.compute_rows(&view(1)), 1).await?;
    samples.first.push_time(cpu_time()?.saturating_sub(before));
    ensure!(pass.transaction_count == u64::from(NETWORKS) && pass.refused.is_empty(), "{pass:?}");
    let mut passed = async |sample: &mut Sample, reconciler: &mut Reconciler, version: u64| {
        let begun = Instant::now();
        let pass = reconciler.run_pass(&live, desired.compute_rows(&view(version)), 1).await?;
        sample.push_time(begun.elapsed());
        ensure!(pass.transaction_count == 0, "the pass changed something: {pass:?}");
        anyhow::Ok(())
    };
    for version in 2..7 {
        passed(&mut samples.unrelated, &mut reconciler, version).await?;
        passed(&mut samples.unchanged, &mut reconciler, version).await?;
        passed(&mut samples.compared, &mut Reconciler::new(owner), version).await?;
    }
    drop(live);

    // A second session reads everything, loses its connection, and reads only what it missed.
    let live = connect(server).await?;
    let dump = live.traffic_counts();
    let links = dump.established_links;
    server.control("ovsdb-server/reconnect")?;
    let back = async {
        while live.traffic_counts().established_links == links || live.snapshot().is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), back).await.context("the session did not reconnect")?;
    let more = live.traffic_counts().received_bytes - dump.received_bytes;
    #[allow(clippy::cast_precision_loss)] // some megabytes
    samples.reconnect.push(more as f64 * 100.0 / dump.received_bytes as f64);
    Ok(())
}

async fn connect(server: &Server) -> Result<LiveNorthbound> {
    let live = LiveNorthbound::connect(vec![server.remote().parse()?], None)?;
    let deadline = Instant::now() + Duration::from_secs(60);
    while let Err(error) = live.snapshot() {
        if Instant::now() > deadline {
            bail!("{error}");
        }
        tokio::time::timeout(Duration::from_secs(60), live.changed(None)).await.context("no database")?;
    }
    Ok(live)
}

/// A clustered database of one server: such a one keeps its recent changes.
struct Server {
    dir: tempfile::TempDir,
    child: Child,
}

impl Server {
    fn start() -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let at = |name: &str| dir.path().join(name).display().to_string();
        let local = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        host::run(&["ovsdb-tool", "create-cluster", &at("nb.db"), SCHEMA, &format!("tcp:{local}")])?;
        let remote = format!("--remote=punix:{}", at("sock"));
        let ctl = format!("--unixctl={}", at("ctl"));
        let log = format!("--log-file={}", at("log"));
        let mut command = Command::new("ovsdb-server");
        command.args([at("nb.db"), remote, ctl, log]);
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let server = Server { dir, child };
        basalt_tests::wait::until_true("the database listens", Duration::from_secs(20), || {
            Ok(server.dir.path().join("sock").exists())
        })?;
        Ok(server)
    }

    fn remote(&self) -> String {
        format!("unix:{}", self.dir.path().join("sock").display())
    }

    fn control(&self, command: &str) -> Result<()> {
        let ctl = self.dir.path().join("ctl").display().to_string();
        host::run(&["ovs-appctl", "-t", &ctl, command]).map(drop)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The state of a cluster with `NETWORKS` networks, each with `PORTS` instances that have addresses.
fn state() -> Result<ClusterState> {
    let mut state = ClusterState { cluster_id: Uuid::from_u128(0xba5a17), ..ClusterState::default() };
    for number in 1..=NETWORKS {
        let name = NetworkName::new(format!("net{number}"))?;
        let config = [("network", "none".to_owned()), ("ipv4.address", format!("10.{number}.0.1/16"))];
        let config = config.into_iter().chain([("ipv6.address", format!("fd42:{number}::1/64"))]);
        let network = Network {
            ovn_number: number,
            config: config.map(|(k, v)| (k.to_owned(), v)).collect(),
            ..Network::new(name.clone(), NetworkKind::Ovn)
        };
        for n in 0..PORTS {
            let mac = Mac([0, 0x16, 0x3e, u8::try_from(number)?, u8::try_from(n >> 8)?, u8::try_from(n & 255)?]);
            let instance = instance(number * PORTS + n, &name, mac);
            let ipv4 = Some([10, u8::try_from(number)?, u8::try_from(1 + (n >> 8))?, u8::try_from(n & 255)?].into());
            let ipv6 = network.subnet6().and_then(|net| eui64(net, mac));
            let address = NicAddress { network: network.id(), ipv4, ipv6 };
            state.nic_addresses.insert((instance.id, "eth0".into()), address);
            state.instances.insert(instance.id, instance);
        }
        state.networks.insert(network.id(), network);
    }
    Ok(state)
}

fn instance(number: u32, network: &NetworkName, mac: Mac) -> Instance {
    let mut instance = testing::instance(&format!("c{number}"));
    instance.id = InstanceId(Uuid::from_u128(number.into()));
    instance.spec.config = map(&[("volatile.eth0.hwaddr", &mac.to_string())]);
    instance.spec.devices = [("eth0".to_owned(), map(&[("type", "nic"), ("network", network.as_str())]))].into();
    instance.placement = Placement::On { node: NodeId(1), epoch: Epoch(1) };
    instance
}
