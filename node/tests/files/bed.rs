//! One instance with a real agent: on the fake engine, or on the real one with a busybox root.

use std::collections::BTreeMap;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use basalt_agent::guest::files::NodeFiles;
use basalt_agent::metrics::AgentMetrics;
use basalt_agent::{Agent, Context, HostBoot, Networks, Samples};
use basalt_driver::fake::{FakeDriver, FakeHost};
use basalt_driver::{InstanceDriver, testing};
use basalt_lxc::{LxcDriver, LxcOptions};
use basalt_migration::lease::guard::{self, Guard};
use basalt_migration::vm_transport::{ConnectionPurpose, OutgoingMigrationId, VmTransport};
use basalt_model::command::{InstanceCommand, PoolCommand};
use basalt_model::instance::{Instance, Intent, Phase, StopMode};
use basalt_model::{
    Cluster, Command, Epoch, InstanceId, MemberName, NodeId, PoolName, StateView, Timestamp, testing as records,
};
use basalt_pools::Pools;
use basalt_pools::image_cache::{ImageCache, ImageFetcher};
use basalt_port::files::Tree;
use basalt_raft::testing::LocalCluster;
use basalt_runtime::clock::Clock;
use basalt_runtime::{CommandRunner, HostRunner, Shutdown, Supervisor};
use basalt_step::StepError;
use basalt_storage::StorageHost;
use basalt_storage::image::ImageStore;
use basalt_transfer::external::IncomingVolumes;
use basalt_transfer::volume::{VolumeSender, VolumeTransport};

const ME: NodeId = NodeId(1);

#[derive(Debug)]
struct NoFetch;

#[async_trait::async_trait]
impl ImageFetcher for NoFetch {
    async fn fetch(&self, _: &basalt_model::image::Image, _: NodeId, _: &ImageStore) -> Result<(), String> {
        Err("this test has no other member".into())
    }
}

#[derive(Debug)]
struct NoTransfers;

#[async_trait::async_trait]
impl VolumeTransport for NoTransfers {
    async fn usage(&self, _: NodeId, _: basalt_model::VolumeId) -> Option<u64> {
        None
    }

    async fn capture(&self, _: NodeId, _: &basalt_transfer::volume::standby::RoundRequest) -> Result<(), StepError> {
        Err("this test has no other member".into())
    }

    fn link(&self, _: NodeId) -> Box<dyn basalt_transfer::Link> {
        panic!("this test has no other member")
    }
}

#[async_trait::async_trait]
impl VmTransport for NoTransfers {
    async fn hardware(&self, _: NodeId, _: OutgoingMigrationId) -> Result<Option<String>, StepError> {
        Err("this test has no other member".into())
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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sort {
    Privileged,
    Mapped,
}

pub(crate) struct Bed {
    guest: Guest,
    pub(crate) files: NodeFiles,
    id: InstanceId,
    /// Its files.
    pub(crate) tree: Tree,
    /// The instance's root volume on the host.
    pub(crate) root: PathBuf,
    pub(crate) dir: tempfile::TempDir,
    cluster: Arc<LocalCluster>,
    shutdown: Shutdown,
}

fn skip<T>(why: &str) -> Option<T> {
    basalt_facility::skip(module_path!(), why);
    None
}

impl Bed {
    /// Creates a stopped instance with an empty root.
    pub(crate) async fn fake() -> Option<Bed> {
        if !nix::unistd::geteuid().is_root() {
            return skip("not root");
        }
        let driver: Arc<dyn InstanceDriver> = Arc::new(FakeDriver::new(FakeHost::new()));
        Some(Bed::with(tempfile::tempdir().unwrap(), driver, BTreeMap::new()).await)
    }

    /// Starts a container with a tmpfs on `/mnt`.
    pub(crate) async fn lxc(sort: Sort) -> Option<Bed> {
        if !nix::unistd::geteuid().is_root() {
            return skip("not root");
        }
        for (program, package) in [("/usr/bin/lxc-start", "lxc"), ("/bin/busybox", "busybox-static")] {
            if !Path::new(program).exists() {
                return skip(&format!("{package} is not installed"));
            }
        }
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let dir = tempfile::tempdir().unwrap();
        // The guest's root user must be able to reach its root file system.
        std::fs::set_permissions(dir.path(), PermissionsExt::from_mode(0o711)).unwrap();
        let options = LxcOptions {
            state_dir: dir.path().join("state"),
            cgroup_prefix: format!("basalt-files/{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed)),
            runner: Arc::new(HostRunner),
            supervisor: Supervisor::new(Shutdown::new()),
        };
        let driver: Arc<dyn InstanceDriver> = Arc::new(LxcDriver::new(options).unwrap());
        let privileged = (sort == Sort::Privileged).to_string();
        let bed = Bed::with(dir, driver, BTreeMap::from([("security.privileged".to_owned(), privileged)])).await;
        busybox(&bed.root);
        assert_eq!(bed.run(Intent::Running).await, (Phase::Running, None));
        bed.sh("/bin/busybox mount -t tmpfs tmpfs /mnt").await;
        Some(bed)
    }

    async fn with(dir: tempfile::TempDir, driver: Arc<dyn InstanceDriver>, config: BTreeMap<String, String>) -> Bed {
        let cluster = LocalCluster::initialised_with(records::init());
        let pool = Command::Pool(PoolCommand::Add(records::pool("default")));
        for command in [pool, records::set_default_profile(records::root_disk("default"))] {
            cluster.apply(&command).unwrap();
        }
        let runner: Arc<dyn CommandRunner> = Arc::new(HostRunner);
        let member = MemberName::new("node1").unwrap();
        let host = StorageHost {
            state_dir: dir.path().to_owned(),
            runner: runner.clone(),
            member_name: member,
            layer_switcher: None,
        };
        let pools = Arc::new(Pools::new(host));
        let drivers = basalt_driver::Drivers::new([driver.clone()]);
        let files = NodeFiles { cluster: cluster.clone(), drivers: drivers.clone(), pools: pools.clone() };
        let shutdown = Shutdown::new();
        let supervisor = Supervisor::new(shutdown.clone());
        let volume_sender = Arc::new(VolumeSender {
            cluster: cluster.clone(),
            pools: pools.clone(),
            drivers: drivers.clone(),
            supervisor: supervisor.clone(),
            freezer: Default::default(),
        });
        let agent = Agent::new(Context {
            volume_sender,
            volume_transport: Arc::new(NoTransfers),
            vm_transport: Arc::new(NoTransfers),
            incoming_volumes: Arc::new(IncomingVolumes::new(cluster.clone())),
            local_member: ME,
            cluster: cluster.clone(),
            drivers,
            pools: pools.clone(),
            networks: Arc::new(Networks::new(Arc::new(basalt_net::Host::new(runner, dir.path().join("networks"))))),
            overlay: None,
            images: Arc::new(ImageCache::new(ImageStore::new(dir.path().join("images")), Arc::new(NoFetch))),
            samples: Arc::new(Samples::default()),
            leases: Arc::default(),
            pause_locks: Arc::default(),
            lease_guard: Arc::new(Guard::new(
                guard::Settings {
                    state_dir: dir.path().to_owned(),
                    cgroup_prefix: String::new(),
                    engine: "fake".into(),
                },
                Arc::new(HostRunner),
            )),
            supervisor: supervisor.clone(),
            clock: Clock::default(),
            host_boot: HostBoot { id: String::new(), record_path: dir.path().join("boot.json") },
            metrics: AgentMetrics::register(&prometheus::Registry::new()).unwrap(),
            host_cpu_count: 2,
            host_memory_bytes: 8 << 30,
            manages_host_network: false,
        });
        agent.spawn_lease_task();
        supervisor.spawn("agent", basalt_runtime::OnPanic::Fatal, agent.run());
        let instance = instance(config);
        let id = instance.id;
        let guest = Guest(driver, id);
        let mut bed = Bed { files, id, tree: Tree::Instance(id), root: PathBuf::new(), dir, cluster, shutdown, guest };
        bed.propose(InstanceCommand::Create(Box::new(instance)));
        bed.propose(InstanceCommand::Place { id, node: ME, epoch: Epoch(1) });
        assert_eq!(bed.settled().await, (Phase::Stopped, None));
        let store = pools.get(&PoolName::new("default").unwrap()).unwrap();
        bed.root = store.volumes.open(id.into()).await.unwrap().unwrap().root().unwrap().path;
        bed
    }

    fn propose(&self, command: InstanceCommand) {
        self.cluster.apply(&Command::Instance(command)).unwrap();
    }

    async fn run(&self, intent: Intent) -> (Phase, Option<String>) {
        let stop = StopMode { force: true, timeout_secs: Some(5) };
        self.propose(InstanceCommand::SetRun {
            id: self.id,
            intent,
            restart: false,
            stop_mode: stop,
            at: Timestamp(1),
        });
        self.settled().await
    }

    pub(crate) async fn stop(&self) {
        assert_eq!(self.run(Intent::Stopped).await.0, Phase::Stopped);
    }

    /// Deletes the instance. Calling this is optional.
    pub(crate) async fn destroy(self) {
        let stop = StopMode { force: true, timeout_secs: Some(5) };
        let intent = Intent::Deleted;
        self.propose(InstanceCommand::SetRun {
            id: self.id,
            intent,
            restart: false,
            stop_mode: stop,
            at: Timestamp(1),
        });
        self.until(|view| view.instances.get(&self.id).is_none().then_some(())).await;
        self.shutdown.cancel();
    }

    /// Runs a script in the guest and returns its output.
    pub(crate) async fn sh(&self, script: &str) -> String {
        let request = testing::request(&["/bin/busybox", "sh", "-c", script]);
        let said = testing::run(self.guest.0.access().unwrap(), self.id, request, Vec::new()).await;
        assert_eq!(said.exit_code, 0, "{script}: {said:?}");
        String::from_utf8_lossy(&said.stdout).trim().to_owned()
    }

    async fn settled(&self) -> (Phase, Option<String>) {
        self.until(|view| {
            let instance = view.instances.get(&self.id)?;
            if !instance.is_settled() {
                return None;
            }
            let report = instance.current_report()?;
            Some((report.phase, report.reason_text()))
        })
        .await
    }

    async fn until<T>(&self, check: impl Fn(&StateView) -> Option<T>) -> T {
        let waiting = async {
            let mut view = self.cluster.view();
            loop {
                if let Some(found) = check(&view) {
                    return found;
                }
                view = self.cluster.changed_since(view.version).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), waiting).await.expect("the condition came true in time")
    }
}

/// Destroys the guest if the test fails, so that its directory can be deleted.
struct Guest(Arc<dyn InstanceDriver>, InstanceId);

impl Drop for Guest {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let driver = self.0.clone();
            let id = self.1;
            let ended = std::thread::spawn(move || {
                tokio::runtime::Runtime::new().unwrap().block_on(driver.destroy(id)).unwrap();
            });
            let _ = ended.join();
        }
    }
}

fn busybox(root: &Path) {
    for directory in ["bin", "sbin", "etc", "dev", "proc", "sys", "tmp", "root", "mnt"] {
        std::fs::create_dir_all(root.join(directory)).unwrap();
    }
    std::fs::copy("/bin/busybox", root.join("bin/busybox")).unwrap();
    for applet in ["sh", "cat", "ls", "sleep"] {
        symlink("busybox", root.join("bin").join(applet)).unwrap();
    }
    symlink("../bin/busybox", root.join("sbin/init")).unwrap();
    std::fs::write(root.join("etc/inittab"), "::once:/bin/sleep 100000\n").unwrap();
    std::fs::write(root.join("etc/passwd"), "root:x:0:0:root:/root:/bin/sh\n").unwrap();
}

/// Returns an instance with a unique id: guests of several tests run on the same host.
fn instance(config: BTreeMap<String, String>) -> Instance {
    let mut instance = records::instance("c1");
    instance.id = InstanceId(uuid::Uuid::new_v4());
    instance.spec.config = config;
    instance
}
