//! A node without its servers, on a single-member cluster without consensus.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use basalt_agent::metrics::AgentMetrics;
use basalt_agent::{Agent, Context, HostBoot, Networks, Samples};
use basalt_driver::InstanceDriver;
use basalt_driver::fake::{FakeDriver, FakeHost};
use basalt_migration::lease::guard::{self, Guard};
use basalt_migration::vm_transport::{ConnectionPurpose, OutgoingMigrationId, VmTransport};
use basalt_model::command::{InstanceCommand, PoolCommand, SnapshotCommand};
use basalt_model::image::Image;
use basalt_model::instance::{Engine, Intent, Phase, StopMode};
use basalt_model::pool::PoolKind;
use basalt_model::snapshot::Stage;
use basalt_model::{
    Cluster, Command, Epoch, InstanceId, MemberName, NodeId, PoolName, SnapshotId, SnapshotName, Timestamp, testing,
};
use basalt_pools::Pools;
use basalt_pools::image_cache::{ImageCache, ImageFetcher};
use basalt_raft::testing::LocalCluster;
use basalt_runtime::clock::Clock;
use basalt_runtime::{CommandRunner, HostRunner, Shutdown, Supervisor};
use basalt_step::StepError;
use basalt_storage::image::ImageStore;
use basalt_storage::{StorageHost, Store, open_pool};
use basalt_transfer::external::IncomingVolumes;
use basalt_transfer::volume::{VolumeSender, VolumeTransport};
use parking_lot::Mutex;

use crate::agent::vms::{Steps, Vms};

pub(crate) const ME: NodeId = NodeId(1);

/// Fetches images from another member, which never answers.
#[derive(Debug, Default)]
pub(crate) struct Hangs(pub(crate) tokio::sync::Notify);

#[async_trait::async_trait]
impl ImageFetcher for Hangs {
    async fn fetch(&self, _: &Image, _: NodeId, _: &ImageStore) -> Result<(), String> {
        self.0.notify_one();
        std::future::pending().await
    }
}

/// Reaches no other member, except for the volumes that a test exports.
#[derive(Debug, Default)]
struct NoTransfers(Option<Arc<basalt_transfer::Sessions>>);

#[async_trait::async_trait]
impl VolumeTransport for NoTransfers {
    /// Exceeds the capacity of any pool.
    async fn usage(&self, _: NodeId, _: basalt_model::VolumeId) -> Option<u64> {
        Some(1 << 60)
    }

    async fn capture(&self, _: NodeId, _: &basalt_transfer::volume::standby::RoundRequest) -> Result<(), StepError> {
        Err("this test has no other member".into())
    }

    fn link(&self, _: NodeId) -> Box<dyn basalt_transfer::Link> {
        Box::new(basalt_transfer::LocalLink(self.0.clone().expect("this test has no other member")))
    }
}

#[async_trait::async_trait]
impl VmTransport for NoTransfers {
    async fn hardware(&self, _: NodeId, _: OutgoingMigrationId) -> Result<Option<String>, StepError> {
        Ok(Some("pc-q35-0.1".into()))
    }

    async fn describe(&self, _: NodeId, _: OutgoingMigrationId) -> Result<String, StepError> {
        Err("this test has no other member".into())
    }

    async fn rounds(&self, _: NodeId, _: InstanceId) -> Option<basalt_port::transfer::Rounds> {
        None
    }

    async fn open(
        &self,
        _: NodeId,
        _: OutgoingMigrationId,
        _: ConnectionPurpose,
    ) -> std::io::Result<Box<dyn basalt_driver::ByteStream>> {
        panic!("this test has no other member")
    }
}

/// A node without its servers.
pub(crate) struct Node {
    pub(crate) cluster: Arc<LocalCluster>,
    pub(crate) host: Arc<FakeHost>,
    /// Where virtual machines run.
    pub(crate) vms: Arc<FakeHost>,
    /// How many times one of them was resumed here after its migration.
    pub(crate) stays: Arc<AtomicUsize>,
    pub(crate) steps: Steps,
    pub(crate) dir: tempfile::TempDir,
    pub(crate) shutdown: Shutdown,
    pub(crate) fetch: Arc<Hangs>,
    pub(crate) incoming_volumes: Arc<IncomingVolumes>,
    /// Volumes of the other member, for the next agent.
    pub(crate) exported: Option<Arc<basalt_transfer::Sessions>>,
    /// Runs the commands of the next agent.
    pub(crate) runner: Arc<dyn CommandRunner>,
    /// Sends the volumes that the last agent has opened.
    sender: Mutex<Option<Arc<VolumeSender>>>,
}

impl Node {
    pub(crate) async fn begin() -> Node {
        let node = Node::without_agent();
        node.start_agent();
        node
    }

    pub(crate) fn without_agent() -> Node {
        let cluster = LocalCluster::initialised_with(testing::init());
        for command in [pool("default"), pool("other"), testing::set_default_profile(testing::root_disk("default"))] {
            cluster.apply(&command).unwrap();
        }
        let dir = tempfile::tempdir().unwrap();
        let shutdown = Shutdown::new();
        let host = FakeHost::new();
        let vms = FakeHost::new();
        let fetch = Arc::default();
        let incoming_volumes = Arc::new(IncomingVolumes::new(cluster.clone()));
        let (stays, steps, sender) = Default::default();
        Node {
            cluster,
            host,
            vms,
            stays,
            steps,
            dir,
            shutdown,
            fetch,
            incoming_volumes,
            exported: None,
            runner: Arc::new(HostRunner),
            sender,
        }
    }

    pub(crate) fn start_agent(&self) -> Arc<Agent> {
        let driver: Arc<dyn InstanceDriver> = Arc::new(FakeDriver::new(self.host.clone()));
        let runner = self.runner.clone();
        let supervisor = Supervisor::new(self.shutdown.clone());
        let store = ImageStore::new(self.dir.path().join("images"));
        let pools = Arc::new(Pools::new(StorageHost {
            state_dir: self.dir.path().to_owned(),
            runner: runner.clone(),
            member_name: MemberName::new("node1").unwrap(),
            layer_switcher: None,
        }));
        let vms = FakeDriver::for_engine(self.vms.clone(), Engine::Qemu);
        let stays = self.stays.clone();
        let steps = self.steps.clone();
        let vms: Arc<dyn InstanceDriver> = Arc::new(Vms { driver: vms, stays, steps });
        let drivers = basalt_driver::Drivers::new([driver, vms]);
        let volume_sender = Arc::new(VolumeSender {
            cluster: self.cluster.clone(),
            pools: pools.clone(),
            drivers: drivers.clone(),
            supervisor: supervisor.clone(),
            freezer: Default::default(),
        });
        *self.sender.lock() = Some(volume_sender.clone());
        let agent = Agent::new(Context {
            local_member: ME,
            cluster: self.cluster.clone(),
            volume_sender,
            volume_transport: Arc::new(NoTransfers(self.exported.clone())),
            vm_transport: Arc::new(NoTransfers::default()),
            incoming_volumes: self.incoming_volumes.clone(),
            drivers,
            pools,
            networks: Arc::new(Networks::new(Arc::new(basalt_net::Host::new(
                runner,
                self.dir.path().join("networks"),
            )))),
            overlay: None,
            images: Arc::new(ImageCache::new(store, self.fetch.clone())),
            samples: Arc::new(Samples::default()),
            leases: Arc::default(),
            pause_locks: Arc::default(),
            lease_guard: Arc::new(Guard::new(
                guard::Settings {
                    state_dir: self.dir.path().to_owned(),
                    cgroup_prefix: String::new(),
                    engine: "fake".into(),
                },
                Arc::new(HostRunner),
            )),
            supervisor: supervisor.clone(),
            clock: Clock::default(),
            host_boot: HostBoot {
                id: self.host.boot_number().unwrap().to_string(),
                record_path: self.dir.path().join("boot.json"),
            },
            metrics: AgentMetrics::register(&prometheus::Registry::new()).unwrap(),
            host_cpu_count: 4,
            host_memory_bytes: 8 << 30,
            manages_host_network: false,
        });
        agent.spawn_lease_task();
        supervisor.spawn("agent", basalt_runtime::OnPanic::Fatal, Arc::clone(&agent).run());
        agent
    }

    pub(crate) fn sender(&self) -> Arc<VolumeSender> {
        self.sender.lock().clone().unwrap()
    }

    /// Kills the agent without notice; the host and the cluster keep running.
    pub(crate) async fn kill_agent(&mut self) {
        self.shutdown.cancel();
        // Unlike a killed process, it finishes its blocking work, which must not race with the test or the next agent.
        let threads = || std::fs::read_dir("/proc/self/task").unwrap().flatten().map(|task| task.path().join("stat"));
        let busy = || threads().flat_map(std::fs::read_to_string).filter(|stat| !stat.contains(") S ")).count();
        tokio::time::sleep(Duration::from_millis(10)).await;
        super::custom::soon(|| busy() == 1).await;
        self.shutdown = Shutdown::new();
    }

    pub(crate) fn propose(&self, command: InstanceCommand) {
        self.cluster.apply(&Command::Instance(command)).unwrap();
    }

    pub(crate) fn create(&self, name: &str) -> InstanceId {
        let instance = testing::instance(name);
        let id = instance.id;
        self.propose(InstanceCommand::Create(Box::new(instance)));
        self.propose(InstanceCommand::Place { id, node: ME, epoch: Epoch(1) });
        id
    }

    pub(crate) fn run(&self, id: InstanceId, intent: Intent) {
        let stop = StopMode { force: false, timeout_secs: Some(5) };
        self.propose(InstanceCommand::SetRun { id, intent, restart: false, stop_mode: stop, at: Timestamp(1) });
    }

    /// Waits until the latest request is settled; returns the report's phase and reason.
    pub(crate) async fn settled(&self, id: InstanceId) -> (Phase, Option<String>) {
        self.until(|view| {
            let instance = view.instances.get(&id)?;
            if !instance.is_settled() {
                return None;
            }
            let report = instance.current_report()?;
            Some((report.phase, report.reason_text()))
        })
        .await
    }

    pub(crate) async fn until<T>(&self, check: impl Fn(&basalt_model::StateView) -> Option<T>) -> T {
        let waiting = async {
            let mut view = self.cluster.view();
            loop {
                if let Some(found) = check(&view) {
                    return found;
                }
                view = self.cluster.changed_since(view.version).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), waiting).await.expect("the condition came true in time")
    }
}

impl Node {
    pub(crate) fn snapshot(&self, id: InstanceId, name: &str) -> SnapshotId {
        let snapshot = SnapshotId(uuid::Uuid::now_v7());
        let name = SnapshotName::new(name).unwrap();
        let at = Timestamp(1);
        let expires_at = Timestamp::NEVER;
        self.ask(SnapshotCommand::Create { instance: id, id: snapshot, name, at, expires_at });
        snapshot
    }

    pub(crate) fn ask(&self, command: SnapshotCommand) {
        self.cluster.apply(&Command::Snapshot(command)).unwrap();
    }

    pub(crate) async fn stage(&self, id: InstanceId, snapshot: SnapshotId) -> Option<Stage> {
        self.until(|view| match view.snapshots.get(&(id, snapshot)).map(|s| s.stage.clone()) {
            Some(Stage::Pending | Stage::Deleting) => None,
            settled => Some(settled),
        })
        .await
    }

    pub(crate) fn restore(&self, id: InstanceId, snapshot: SnapshotId) {
        let spec = Box::new(self.cluster.view().instances.get(&id).unwrap().spec.clone());
        let stop = StopMode { force: true, timeout_secs: None };
        self.propose(InstanceCommand::Restore { id, snapshot, spec, stop_mode: stop });
    }

    /// Returns the directory with the guest's files.
    pub(crate) fn root(&self, id: InstanceId) -> PathBuf {
        self.root_in("default", id)
    }

    pub(crate) fn root_in(&self, pool: &str, id: InstanceId) -> PathBuf {
        let directory = self.dir.path().join("storage-pools").join(pool).join("instances").join(id.to_string());
        assert!(directory.join("rootfs").is_dir(), "{}", directory.display());
        directory.join("rootfs")
    }
}

impl Node {
    /// Opens the pool `default` like the agent, which must be down.
    pub(crate) async fn store(&self) -> Store {
        let runner = Arc::new(HostRunner);
        let member = MemberName::new("node1").unwrap();
        let host =
            StorageHost { state_dir: self.dir.path().to_owned(), runner, member_name: member, layer_switcher: None };
        open_pool(&host, &PoolName::new("default").unwrap(), PoolKind::Dir, &BTreeMap::new()).await.unwrap()
    }
}

pub(crate) fn pool(name: &str) -> Command {
    Command::Pool(PoolCommand::Add(testing::pool(name)))
}

pub(crate) fn volume(dir: &Path, id: InstanceId) -> bool {
    fn holds(dir: &Path, id: &str, depth: u8) -> bool {
        let Ok(entries) = std::fs::read_dir(dir) else { return false };
        entries.flatten().any(|entry| {
            entry.file_name().to_string_lossy().contains(id) || depth > 0 && holds(&entry.path(), id, depth - 1)
        })
    }
    holds(&dir.join("storage-pools"), &id.to_string(), 4)
}
