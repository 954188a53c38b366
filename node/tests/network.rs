//! The network controller on a single-member cluster without consensus, with a northbound database in memory or a real
//! one.
#![allow(clippy::unwrap_used)]
#![allow(clippy::disallowed_methods, reason = "servers and tools of the test's own")]

#[path = "../../ovn/tests/northbound/bed.rs"]
#[allow(dead_code, reason = "shared with tests that use more of it")]
mod bed;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use basalt_controller::metrics::NetworkMetrics;
use basalt_controller::network::{Connector, LogicalNetworks, WarningMessages, WrittenVersion};
use basalt_model::command::{ClusterCommand, Init, InstanceCommand, NetworkCommand, PoolCommand};
use basalt_model::instance::{Instance, Intent, StopMode};
use basalt_model::network::{Network, NetworkKind};
use basalt_model::testing::{self, map};
use basalt_model::{Cluster, Command, Epoch, InstanceId, NetworkName, NodeId, Timestamp, warning};
use basalt_ovn::fake::{Availability, FakeNorthbound};
use basalt_ovn::nb::Table;
use basalt_ovn::northbound::{LiveNorthbound, Northbound};
use basalt_ovn::ovsdb::op::Operation;
use basalt_ovn::ovsdb::value::{Datum, Row};
use basalt_raft::testing::LocalCluster;
use basalt_runtime::{OnPanic, Shutdown, Supervisor};
use tokio::sync::watch;

const ME: NodeId = NodeId(1);

struct Leader {
    cluster: Arc<LocalCluster>,
    northbound: Arc<FakeNorthbound>,
    metrics: NetworkMetrics,
    found: watch::Receiver<WarningMessages>,
    written: Arc<WrittenVersion>,
    shutdown: Shutdown,
}

impl Leader {
    fn new() -> Self {
        let cluster = LocalCluster::initialised_with(init());
        let northbound = Arc::new(FakeNorthbound::new());
        Self::begin(cluster, northbound)
    }

    /// Starts the controller with a cluster and a database that may already contain data.
    fn begin(cluster: Arc<LocalCluster>, northbound: Arc<FakeNorthbound>) -> Self {
        let connect = Connector::with_database(northbound.clone());
        Self::over(cluster, connect, northbound)
    }

    fn over(cluster: Arc<LocalCluster>, connect: Connector, northbound: Arc<FakeNorthbound>) -> Self {
        let shutdown = Shutdown::new();
        let supervisor = Supervisor::new(shutdown.clone());
        let metrics = NetworkMetrics::register(&prometheus::Registry::new()).unwrap();
        let (findings, found) = watch::channel(WarningMessages::new());
        let written = Arc::new(WrittenVersion::default());
        let networks = LogicalNetworks::new(cluster.clone(), connect, metrics.clone(), findings, written.clone());
        let running = basalt_controller::run(networks, cluster.clone(), shutdown.clone());
        supervisor.spawn("networks", OnPanic::Fatal, running);
        Leader { cluster, northbound, metrics, found, written, shutdown }
    }

    fn apply(&self, command: Command) {
        self.cluster.apply(&command).unwrap();
    }

    fn configure(&self) {
        let set = [("network.ovn.northbound_connection".to_owned(), Some("unix:/given/by/the/test".to_owned()))].into();
        self.apply(Command::Cluster(ClusterCommand::SetConfig { changes: set, expected_generation: None }));
    }

    fn network(&self, name: &str, config: &[(&str, &str)]) {
        let network =
            Network { config: map(config), ..Network::new(NetworkName::new(name).unwrap(), NetworkKind::Ovn) };
        self.apply(Command::Network(NetworkCommand::Add(network)));
    }

    fn instance(&self, number: u128) -> InstanceId {
        let instance = instance(number);
        let id = instance.id;
        self.apply(Command::Instance(InstanceCommand::Create(Box::new(instance))));
        self.apply(Command::Instance(InstanceCommand::Place { id, node: ME, epoch: Epoch(1) }));
        id
    }

    fn ports(&self) -> Vec<String> {
        let tables = self.northbound.tables();
        let rows = tables.get(&Table::LogicalSwitchPort).into_iter().flat_map(|rows| rows.values());
        let names = rows.filter_map(|row| row["name"].as_str().map(str::to_owned));
        names.filter(|name| name.contains("-instance-")).collect()
    }

    async fn until(&self, what: &str, so: impl Fn() -> bool) {
        let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
        while !so() {
            assert!(tokio::time::Instant::now() < deadline, "not in time: {what}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

impl Drop for Leader {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

fn init() -> Init {
    let mut init = testing::init();
    init.member.announced.ovn_chassis = Some("chassis1".into());
    init
}

fn pool() -> Command {
    Command::Pool(PoolCommand::Add(testing::pool("default")))
}

fn instance(number: u128) -> Instance {
    let mac = format!("00:16:3e:00:{:02x}:{:02x}", number >> 8, number & 255);
    let mut instance = testing::instance(&format!("c{number}"));
    instance.spec.config = map(&[("volatile.eth0.hwaddr", &mac)]);
    instance.spec.devices = testing::root_disk("default");
    instance.spec.devices.insert("eth0".into(), map(&[("type", "nic"), ("network", "blue")]));
    instance
}

const BLUE: &[(&str, &str)] = &[("network", "none"), ("ipv4.address", "10.5.0.1/16"), ("ipv6.address", "fd42:5::1/64")];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_instance_gets_addresses_and_a_port_and_loses_them() {
    let leader = Leader::new();
    leader.configure();
    leader.apply(pool());
    leader.network("blue", BLUE);
    leader.until("the network's switch", || leader.northbound.tables().contains_key(&Table::LogicalSwitch)).await;
    let id = leader.instance(1);
    leader.until("the port", || leader.ports() == [format!("basalt-net1-instance-{id}-eth0")]).await;
    let tables = leader.northbound.tables();
    let port =
        tables[&Table::LogicalSwitchPort].values().find(|row| row["name"].as_str().unwrap().contains("instance"));
    let port = port.unwrap();
    let wanted = "00:16:3e:00:00:01 10.5.0.2 fd42:5::216:3eff:fe00:1";
    assert_eq!(port["addresses"], Datum::from(wanted));
    assert_eq!(port["port_security"], Datum::from(wanted));
    assert_eq!(port["options"].get("requested-chassis"), Some("chassis1"));
    let records = tables[&Table::Dns].values().next().unwrap()["records"].get("c1.basalt").map(str::to_owned);
    assert_eq!(records.as_deref(), Some("10.5.0.2 fd42:5::216:3eff:fe00:1"));
    let stop = StopMode { force: true, timeout_secs: None };
    let deleted =
        InstanceCommand::SetRun { id, intent: Intent::Deleted, restart: false, stop_mode: stop, at: Timestamp(2) };
    leader.apply(Command::Instance(deleted));
    leader.until("the port's end", || leader.ports().is_empty()).await;
    assert_eq!(
        leader.metrics.repairs.surplus_rows.get() + leader.metrics.repairs.missing_rows.get(),
        0,
        "that was no repair"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_can_wait_until_a_network_is_written_or_refused() {
    let leader = Leader::new();
    leader.configure();
    leader.network("blue", BLUE);
    let refusals = leader.written.wait_for_version(leader.cluster.view().version).await.unwrap();
    assert!(refusals.is_empty() && leader.northbound.tables().contains_key(&Table::LogicalSwitch), "{refusals:?}");
    // The name of the next network's port group is taken.
    let foreign = Row::from([
        ("name".into(), Datum::from("basalt_net2")),
        ("external_ids".into(), Datum::map([("basalt_owner", "another cluster")])),
    ]);
    leader.northbound.apply(&[Operation::insert("Port_Group", foreign)]).unwrap();
    leader.network("green", &[("network", "none"), ("ipv4.address", "10.6.0.1/24")]);
    let refusals = leader.written.wait_for_version(leader.cluster.view().version).await.unwrap();
    let names: Vec<String> = refusals.keys().map(ToString::to_string).collect();
    assert_eq!(names, ["green"], "{refusals:?}");
}

/// northd may need a second for each transaction, so many changes must be combined into few transactions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_hundred_ports_are_few_transactions() {
    let leader = Leader::new();
    leader.configure();
    leader.apply(pool());
    leader.network("blue", BLUE);
    leader.until("the network's switch", || leader.northbound.tables().contains_key(&Table::LogicalSwitch)).await;
    for number in 0..500 {
        leader.instance(number);
        // Spread the changes over a second: if they all came at once, there would be nothing to combine.
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    leader.until("all ports", || leader.ports().len() == 500).await;
    assert!(leader.northbound.transaction_count() <= 20, "{}", leader.northbound.transaction_count());
}

/// The same test with a real database and northd.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_hundred_ports_are_few_transactions_of_a_real_database() {
    if bed::lacks(&["ovsdb-server", "ovsdb-tool", "ovn-nbctl", "ovn-northd"]) {
        return;
    }
    let mut central = bed::Central::start();
    central.northd();
    let live: Arc<dyn Northbound> = Arc::new(LiveNorthbound::connect(vec![central.remote()], None).unwrap());
    let unused = Arc::new(FakeNorthbound::new());
    let leader = Leader::over(LocalCluster::initialised_with(init()), Connector::with_database(live), unused);
    leader.configure();
    leader.apply(pool());
    leader.network("blue", BLUE);
    leader.until("the network's switch", || leader.metrics.transactions.get() > 0).await;
    for number in 0..500 {
        leader.instance(number);
        // Spread the changes over a second: if they all came at once, there would be nothing to combine.
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    let ports = || central.nb(&["--bare", "--columns=name", "list", "logical_switch_port"]);
    let instances = || ports().lines().filter(|line| line.contains("-instance-")).count();
    leader.until("all ports", || instances() == 500).await;
    assert!(leader.metrics.transactions.get() <= 20, "{}", leader.metrics.transactions.get());
    assert_eq!(leader.metrics.repairs.missing_rows.get(), 0, "nothing was written twice");
    let keys = central.nb(&["--bare", "--columns=external_ids", "list", "logical_switch_port"]);
    let keys: Vec<&str> = keys.lines().filter(|line| line.contains("/port/")).collect();
    assert_eq!((keys.len(), keys.iter().collect::<BTreeSet<_>>().len()), (500, 500));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_the_database_is_away_the_state_goes_on() {
    let leader = Leader::new();
    leader.configure();
    leader.apply(pool());
    leader.network("blue", BLUE);
    leader.until("the network's switch", || leader.northbound.tables().contains_key(&Table::LogicalSwitch)).await;
    leader.northbound.set_availability(Availability::Down);
    for number in 0..5 {
        leader.instance(number);
    }
    leader.until("addresses without a database", || leader.cluster.view().nic_addresses.len() == 5).await;
    leader
        .until("it is reported", || {
            leader.found.borrow().keys().any(|cause| cause.kind == warning::Kind::NorthboundUnreachable)
        })
        .await;
    leader.northbound.set_availability(Availability::Up);
    leader.until("all ports", || leader.ports().len() == 5).await;
    leader.until("nothing is wrong any more", || leader.found.borrow().is_empty()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hand_in_the_rows_is_undone_and_counted() {
    let leader = Leader::new();
    leader.configure();
    leader.apply(pool());
    leader.network("blue", BLUE);
    leader.instance(1);
    leader.until("the port", || leader.ports().len() == 1).await;
    // Wait for one more pass after the one that wrote the port; it finds nothing to repair.
    let passes = leader.metrics.passes.get();
    leader.until("one more pass", || leader.metrics.passes.get() > passes).await;
    leader
        .northbound
        .modify_externally(|tables| {
            for row in tables.get_mut(&Table::LogicalSwitch).unwrap().values_mut() {
                row.insert("ports".into(), Datum::empty());
            }
        })
        .unwrap();
    leader.until("the port again", || leader.ports().len() == 1).await;
    leader
        .until("both ports and the reference are counted", || {
            leader.metrics.repairs.missing_rows.get() == 2 && leader.metrics.repairs.wrong_references.get() >= 1
        })
        .await;
}

/// A new leader that finds the rows of a stopped one changes nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_takes_over_what_is_there() {
    let leader = Leader::new();
    leader.configure();
    leader.apply(pool());
    leader.network("blue", BLUE);
    leader.instance(1);
    leader.until("the port", || leader.ports().len() == 1).await;
    leader.shutdown.cancel();
    let rows = leader.northbound.tables();
    let next = Leader::begin(leader.cluster.clone(), leader.northbound.clone());
    next.until("two passes", || next.metrics.passes.get() >= 2).await;
    assert_eq!(leader.northbound.tables(), rows);
    assert_eq!(next.metrics.transactions.get(), 0);
}
