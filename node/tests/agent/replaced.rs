//! Standby copies of instances whose disk is replaced. The node keeps the copy, and the test acts as the owner.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use basalt_controller::failover::StandbyAges;
use basalt_model::command::{FailoverCommand, InstanceCommand, SnapshotCommand};
use basalt_model::failover::DecisionRound;
use basalt_model::instance::{CopyOf, Instance, Kind, Phase, Report, Spec, StopMode};
use basalt_model::{Cluster, Command, Epoch, InstanceId, SnapshotId, SnapshotName, Timestamp, VolumeId, testing};
use basalt_node::peer::client::PeerClient;
use basalt_node::peer::standbys::PeerStandbys;
use basalt_runtime::Supervisor;
use basalt_runtime::clock::Clock;
use basalt_storage::Store;
use basalt_transfer::{Refusal, Request, Sessions, SnapshotPolicy, TemporarySnapshots, VolumeExport, VolumeProvider};
use uuid::Uuid;

use crate::agent::bed::{ME, Node};
use crate::agent::images::OTHER;

const GENERATION: &str = "volatile.uuid.generation";

/// The owner's pool.
#[derive(Debug)]
struct Exporter {
    store: Store,
    is_lost: AtomicBool,
}

#[async_trait]
impl VolumeProvider for Exporter {
    async fn export_volume(&self, _: &Request) -> Result<VolumeExport, Refusal> {
        if self.is_lost.load(Ordering::SeqCst) {
            return Err(Refusal { why: "the home is lost".into(), is_temporary: false });
        }
        Ok(VolumeExport {
            store: self.store.clone(),
            snapshot_policy: SnapshotPolicy::Never,
            rate_limit: None,
            compress: false,
            lock: Box::new(()),
        })
    }
}

#[derive(Debug, Clone, Copy)]
enum Method {
    Rebuild,
    Refresh,
    Restore,
}

const WAYS: [Method; 3] = [Method::Rebuild, Method::Refresh, Method::Restore];

struct Pair {
    keeper: Node,
    /// Only has the volume.
    owner: Node,
    exporter: Arc<Exporter>,
    id: InstanceId,
}

impl Pair {
    /// Returns once there is a copy, whose next round is due in an hour. A VM has a snapshot.
    async fn begin(kind: Kind) -> Pair {
        let mut instance = testing::instance("c1");
        let first = Uuid::new_v4().to_string();
        let id = instance.id;
        let root = [("type", "disk"), ("path", "/"), ("pool", "default"), ("size", "8MiB")];
        instance.spec.kind = kind;
        instance.spec.devices.insert("root".into(), testing::map(&root));
        instance.spec.config =
            testing::map(&[("replication.interval", "1h"), ("volatile.uuid", &first), (GENERATION, &first)]);
        let mut owner = Node::begin().await;
        let mut keeper = Node::without_agent();
        keeper.join();
        for (node, place) in [(&owner, ME), (&keeper, OTHER)] {
            node.propose(InstanceCommand::Create(Box::new(instance.clone())));
            node.propose(InstanceCommand::Place { id, node: place, epoch: Epoch(1) });
        }
        assert_eq!(owner.settled(id).await, (Phase::Stopped, None));
        let store = owner.sender().pools.get(&testing::pool("default").name).unwrap();
        owner.kill_agent().await;
        let exporter = Arc::new(Exporter { store, is_lost: AtomicBool::new(false) });
        let notes = TemporarySnapshots::new(owner.dir.path().join("notes"));
        let supervisor = Supervisor::new(owner.shutdown.clone());
        keeper.exported = Some(Sessions::new(exporter.clone(), notes, supervisor));
        let pair = Pair { keeper, owner, exporter, id };
        pair.report();
        match kind {
            Kind::Container => pair.write("old"),
            Kind::VirtualMachine => _ = pair.snapshot("first").await,
        }
        pair.keeper.propose(InstanceCommand::SetStandbys { id, nodes: [ME].into() });
        pair.keeper.start_agent();
        pair.until(async || pair.has_copy().await).await;
        pair
    }

    fn instance(&self) -> Instance {
        self.keeper.cluster.view().instances.get(&self.id).unwrap().clone()
    }

    fn epoch(&self) -> Epoch {
        self.instance().placement.owner().unwrap().1
    }

    /// Settles the last request.
    fn report(&self) {
        let Instance { id, generation, desired_run: run, .. } = self.instance();
        let epoch = self.epoch();
        let phase = Phase::Stopped;
        let at = Timestamp(1);
        let report = Report {
            epoch,
            generation,
            phase,
            is_root_created: true,
            request_number: run.request_number,
            reason: None,
            at,
        };
        self.keeper.propose(InstanceCommand::Report { id, report });
    }

    fn write(&self, text: &str) {
        std::fs::write(self.owner.root(self.id).join("diary"), text).unwrap();
    }

    fn copied(&self) -> Option<String> {
        let volume = VolumeId::standby(self.id, ME);
        let file = format!("storage-pools/default/instances/{volume}/rootfs/diary");
        std::fs::read_to_string(self.keeper.dir.path().join(file)).ok()
    }

    async fn snapshot(&self, name: &str) -> SnapshotId {
        let instance = self.id;
        let id = SnapshotId(Uuid::now_v7());
        let name = SnapshotName::new(name).unwrap();
        self.exporter.store.snapshots.take(instance.into(), id).await.unwrap();
        let at = Clock::default().now();
        let expires_at = Timestamp::NEVER;
        self.keeper.ask(SnapshotCommand::Create { instance, id, name, at, expires_at });
        self.keeper.ask(SnapshotCommand::Taken { instance, id, epoch: self.epoch(), size: 0 });
        id
    }

    /// Does everything that the API and the owner do to replace the disk, except for the last report.
    async fn replace(&self, way: Method) {
        let Instance { id, spec, desired_run: run, .. } = self.instance();
        let mut spec: Box<Spec> = Box::new(spec);
        let next = Uuid::new_v4().to_string();
        spec.config.insert(GENERATION.into(), next.clone());
        match way {
            Method::Rebuild => {
                let at = Timestamp(1);
                let expect = None;
                self.keeper.propose(InstanceCommand::Rebuild {
                    id,
                    spec,
                    deletes_snapshots: false,
                    at,
                    expected_generation: expect,
                });
            }
            Method::Refresh => {
                let request = run.request_number + 1;
                let snapshots = Vec::new();
                let obsolete = Vec::new();
                self.keeper.propose(InstanceCommand::RefreshFromExternal {
                    id,
                    request_number: request,
                    snapshots,
                    obsolete_snapshots: obsolete,
                });
                let set = [(GENERATION.into(), Some(next))].into();
                self.keeper.propose(InstanceCommand::SetVolatile { id, epoch: self.epoch(), changes: set });
            }
            Method::Restore => {
                let snapshot = self.snapshot("restored").await;
                self.keeper.propose(InstanceCommand::Restore { id, snapshot, spec, stop_mode: StopMode::default() });
            }
        }
    }

    /// Whether a copy is reported to the leader and to users.
    async fn has_copy(&self) -> bool {
        let cluster = self.keeper.cluster.clone();
        let pools = self.keeper.sender().pools.clone();
        let peers = Arc::new(PeerClient::new(cluster, Supervisor::new(self.keeper.shutdown.clone())));
        PeerStandbys { pools, peers, clock: Clock::default() }.copies().await.contains_key(&self.id)
    }

    /// Makes the node take over, as a leader would just after the copy was reported. Returns why it does not.
    async fn take_over(&self) -> Result<(), String> {
        let id = self.id;
        let epoch = self.epoch();
        let take_over = FailoverCommand::TakeOver { id, epoch, to: ME, round: DecisionRound::default() };
        for command in [FailoverCommand::SetLeaseGuard { id, epoch, is_guarded: true }, take_over] {
            self.keeper.cluster.apply(&Command::Failover(command)).unwrap();
        }
        self.until(async || self.instance().placement.current_move().is_none()).await;
        self.instance().pending.move_failure.map_or(Ok(()), |why| Err(why.to_string()))
    }

    async fn until(&self, is_so: impl AsyncFn() -> bool) {
        let waiting = async {
            while !is_so().await {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), waiting).await.expect("it came true in time");
    }
}

#[tokio::test]
async fn a_replaced_disk_is_copied_at_once() {
    let check = async |way| {
        let pair = Pair::begin(Kind::Container).await;
        assert_eq!(pair.copied().as_deref(), Some("old"));
        pair.replace(way).await;
        pair.write("replaced");
        pair.report();
        pair.until(async || pair.has_copy().await && pair.copied().as_deref() == Some("replaced")).await;
        pair.take_over().await.unwrap();
        assert_eq!(std::fs::read_to_string(pair.keeper.root(pair.id).join("diary")).unwrap(), "replaced", "{way:?}");
    };
    futures_util::future::join_all(WAYS.map(check)).await;
}

#[tokio::test]
async fn nobody_takes_over_with_the_copy_of_a_replaced_disk() {
    let check = async |way| {
        let mut pair = Pair::begin(Kind::Container).await;
        pair.exporter.is_lost.store(true, Ordering::SeqCst);
        // The node sees nothing but the result.
        pair.keeper.kill_agent().await;
        pair.replace(way).await;
        pair.report();
        pair.keeper.start_agent();
        let has_copy = pair.has_copy().await;
        let why = pair.take_over().await.unwrap_err();
        assert!(why.contains("replaced") && !has_copy, "{way:?}: {why}");
    };
    futures_util::future::join_all(WAYS.map(check)).await;
}

#[tokio::test]
async fn a_copy_counts_until_a_restore_has_ended() {
    let pair = Pair::begin(Kind::Container).await;
    pair.replace(Method::Restore).await;
    assert!(pair.has_copy().await);
    pair.take_over().await.unwrap();
    assert_eq!(std::fs::read_to_string(pair.keeper.root(pair.id).join("diary")).unwrap(), "old");
}

/// In a `dir` pool, the copy of a VM is its last snapshot, which may be of the disk that was replaced.
#[tokio::test]
async fn a_snapshot_of_a_replaced_disk_is_no_copy() {
    let pair = Pair::begin(Kind::VirtualMachine).await;
    pair.replace(Method::Refresh).await;
    pair.report();
    // Long enough for a round.
    tokio::time::sleep(Duration::from_millis(2500)).await;
    assert!(!pair.has_copy().await);
    pair.snapshot("second").await;
    pair.until(async || pair.has_copy().await).await;
}

/// That is how those who keep copies know.
#[tokio::test]
async fn the_owner_names_each_new_disk() {
    let node = Node::begin().await;
    let [source, id] = ["c1", "c2"].map(|name| node.create(name));
    let mut names = BTreeSet::new();
    node.settled(source).await;
    for refreshes in 0..3 {
        if refreshes > 0 {
            let source = Box::new(CopyOf { source, source_snapshot: None, snapshot_id_pairs: Vec::new() });
            node.propose(InstanceCommand::Refresh {
                id,
                source,
                obsolete_snapshots: Vec::new(),
                expected_generation: None,
            });
        }
        assert_eq!(node.settled(id).await, (Phase::Stopped, None));
        let name = node.cluster.view().instances.get(&id).unwrap().spec.config.get(GENERATION).cloned();
        assert!(names.insert(name), "after {refreshes} refreshes");
    }
}
