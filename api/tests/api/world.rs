//! In-memory cluster: one state, applied by the real model and seen by every member, and an agent that only reports
//! what owners would do.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use basalt_api::{Api, Limits, serve_unix};
use basalt_model::command::{
    ClusterCommand, FailoverCommand, Init, InstanceCommand, MemberCommand, PoolCommand, SnapshotCommand, WarningCommand,
};
use basalt_model::decision::warning;
use basalt_model::instance::{Instance, Intent, LiveStage, Move, Origin, Phase, Placement, Report, Spec};
use basalt_model::member::{Announcement, Health, Member};
use basalt_model::network::{Network, NetworkKind};
use basalt_model::pool::{Pool, PoolStatus};
use basalt_model::port::RaftStatus;
use basalt_model::reason::{Problem, Reason};
use basalt_model::secrets::Secrets;
use basalt_model::snapshot::{Snapshot, Stage};
use basalt_model::target::PlacementTarget;
use basalt_model::testing::{self, map};
use basalt_model::{
    Applied, Cluster, ClusterState, Command, Epoch, InstanceId, NetworkName, NodeId, PoolName, ProposeError, ReadError,
    StateView, Timestamp, Version,
};
use basalt_service::{Ports, TaskContext};
use parking_lot::Mutex;
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::archives::{self, FakeBackups};
use crate::client::Client;
use crate::doctor::FakeDoctor;
use crate::foreign::FakeMigrations;
use crate::guests::ProcessGuests;
use crate::ports::{
    DiskImages, Facts, FakeDiagnostics, FakeParts, FakeRemotes, FakeTelemetry, HalfWay, NoFiles, RouterPeers,
};
use crate::stores::{FakeVolumes, reports};
use crate::targets::{self, FakeBackupTargets, Held};

/// State that all members share.
#[derive(Debug)]
pub(crate) struct Shared {
    state: Mutex<ClusterState>,
    view: watch::Sender<StateView>,
    pub(crate) stale: AtomicBool,
    /// Seconds since the last contact with a leader.
    pub(crate) silence: AtomicU64,
    /// Number of the member that leads.
    pub(crate) leader: AtomicU64,
    /// Outdated state that members see while they are behind.
    pub(crate) behind: Mutex<Option<StateView>>,
}

/// Cluster port of one member.
#[derive(Debug, Clone)]
pub(crate) struct LocalCluster {
    pub(crate) shared: Arc<Shared>,
    me: NodeId,
    /// State that this member has applied: the shared one, unless the member is late.
    view: watch::Sender<StateView>,
}

impl LocalCluster {
    /// Waits until this member has applied `version`.
    async fn applied(&self, version: Version) -> StateView {
        self.view.subscribe().wait_for(|view| view.version >= version).await.unwrap().clone()
    }
}

#[async_trait]
impl Cluster for LocalCluster {
    async fn propose(&self, command: Command) -> Result<Applied, ProposeError> {
        if self.shared.stale.load(Ordering::SeqCst) {
            return Err(ProposeError::NoLeader("cut off".into()));
        }
        // Reaching the leader takes time, during which others may propose.
        tokio::task::yield_now().await;
        let version = {
            let mut state = self.shared.state.lock();
            state.apply(&command)?;
            assert_eq!(basalt_model::invariant::check(&state), Vec::<String>::new(), "{command:?}");
            let version = self.shared.view.borrow().version.next();
            self.shared.view.send_replace(StateView::new(version, Arc::new(state.clone())));
            version
        };
        self.applied(version).await;
        Ok(Applied { version })
    }

    fn view(&self) -> StateView {
        let behind = self.shared.behind.lock().clone();
        behind.unwrap_or_else(|| self.view.borrow().clone())
    }

    async fn linearizable(&self) -> Result<StateView, ReadError> {
        if self.shared.stale.load(Ordering::SeqCst) {
            Err(ReadError("cut off".into()))
        } else {
            let newest = self.shared.view.borrow().version;
            Ok(self.applied(newest).await)
        }
    }

    async fn changed_since(&self, version: Version) -> StateView {
        let mut view = self.view.subscribe();
        view.wait_for(|v| v.version > version).await.unwrap().clone()
    }

    fn raft_status(&self) -> RaftStatus {
        let view = self.view();
        let stale = self.shared.stale.load(Ordering::SeqCst);
        RaftStatus {
            local_id: if view.is_initialised() { self.me } else { NodeId(0) },
            leader: (!stale).then(|| NodeId(self.shared.leader.load(Ordering::SeqCst))),
            term: 1,
            voters: view.members.keys().copied().collect(),
            learners: Vec::new(),
            since_leader_contact: Some(Duration::from_secs(self.shared.silence.load(Ordering::SeqCst))),
            is_view_stale: stale,
            last_log_index: view.version.0,
            applied_index: view.version,
        }
    }
}

/// One member with its API on a unix socket.
pub(crate) struct Node {
    pub(crate) api: Arc<Api>,
    pub(crate) client: Client,
    pub(crate) socket: PathBuf,
    pub(crate) cluster: LocalCluster,
    pub(crate) diagnostics: Arc<FakeDiagnostics>,
    pub(crate) volumes: Arc<FakeVolumes>,
    pub(crate) backups: Arc<FakeBackups>,
}

/// In-memory cluster.
pub(crate) struct World {
    pub(crate) nodes: Vec<Node>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) peers: Arc<RouterPeers>,
    pub(crate) telemetry: Arc<FakeTelemetry>,
    pub(crate) remotes: Arc<FakeRemotes>,
    pub(crate) directory: tempfile::TempDir,
    shutdown: CancellationToken,
}

impl Drop for World {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

fn announcement(number: u64) -> Announcement {
    Announcement {
        api_address: format!("127.0.0.{number}:8443"),
        cluster_address: format!("127.0.0.{number}:8444"),
        version: "0.1.0".into(),
        feature_level: basalt_model::level::FEATURE_LEVEL,
        architecture: "x86_64".into(),
        cpus: 4,
        memory_bytes: 8 << 30,
        engine_versions: [("container".to_owned(), "1".to_owned())].into_iter().collect(),
        storage_drivers: [("dir".to_owned(), "1".to_owned())].into_iter().collect(),
        ovn_chassis: None,
        emulates_vms: false,
        vm_capabilities: None,
        best_vm_cpu: None,
    }
}

pub(crate) fn member(number: u64) -> Member {
    let member = testing::member(NodeId(number), &format!("node{number}"));
    Member { announced: announcement(number), ..member }
}

impl World {
    /// Creates a node that does not belong to a cluster yet.
    pub(crate) async fn fresh() -> World {
        World::build(ClusterState::default(), 1, Duration::ZERO).await
    }

    /// Creates a cluster of `members` members, with a pool, a network and a default profile that uses both.
    pub(crate) async fn of(members: u64) -> World {
        World::with_late_member(members, Duration::ZERO).await
    }

    /// Creates such a cluster whose last member applies every change `late` after the others.
    pub(crate) async fn with_late_member(members: u64, late: Duration) -> World {
        let key = rcgen::generate_simple_self_signed(vec!["basalt".to_owned()]).unwrap();
        let secrets =
            Secrets { api_certificate: key.cert.pem(), api_key: key.signing_key.serialize_pem(), ..Secrets::default() };
        let init = Init { secrets, member: member(1), ..testing::init() };
        let mut state = ClusterState::default();
        state.apply(&Command::Cluster(ClusterCommand::Init(Box::new(init)))).unwrap();
        for number in 2..=members {
            // As if the member had joined; joining is tested elsewhere.
            state.members.insert(NodeId(number), member(number));
            state.next_node_id = number + 1;
        }
        let pool = PoolName::new("default").unwrap();
        let ready = |id: NodeId| (id, PoolStatus::Ready { total_bytes: 1 << 40 });
        let status = state.members.keys().copied().map(ready).collect();
        state.pools.insert(pool.clone(), Pool { status, ..testing::pool(pool.as_str()) });
        let network = NetworkName::new("basaltbr0").unwrap();
        let config = [("ipv4.address", "10.99.0.1/24"), ("ipv4.nat", "true")];
        let network = Network { config: map(&config), ..Network::new(network, NetworkKind::Bridge) };
        state.networks.insert(network.id(), network);
        let key = state.profiles.keys().next().unwrap().clone();
        let profile = state.profiles.get_mut(&key).unwrap();
        profile.devices = testing::root_disk("default");
        profile.devices.insert("eth0".into(), map(&[("type", "nic"), ("network", "basaltbr0")]));
        World::build(state, members, late).await
    }

    async fn build(state: ClusterState, members: u64, late: Duration) -> World {
        let directory = tempfile::tempdir().unwrap();
        let shutdown = CancellationToken::new();
        let view = watch::Sender::new(StateView::new(Version(1), Arc::new(state.clone())));
        let shared = Arc::new(Shared {
            state: Mutex::new(state),
            view,
            stale: AtomicBool::new(false),
            silence: AtomicU64::new(0),
            leader: AtomicU64::new(1),
            behind: Mutex::default(),
        });
        let telemetry = Arc::new(FakeTelemetry::default());
        let remotes = Arc::new(FakeRemotes { directory: directory.path().join("images1"), ..FakeRemotes::default() });
        let peers = Arc::new(RouterPeers::default());
        let mut nodes = Vec::new();
        let held = Arc::<Mutex<Held>>::default();
        // A node without a cluster would look for the address of the default route.
        let listen =
            if shared.view.borrow().is_initialised() { "0.0.0.0:8443" } else { "127.0.0.1:8443" }.parse().unwrap();
        for number in 1..=members {
            let view =
                if number == members && !late.is_zero() { trail(&shared.view, late) } else { shared.view.clone() };
            let cluster = LocalCluster { shared: shared.clone(), me: NodeId(number), view };
            let diagnostics = Arc::new(FakeDiagnostics::default());
            let volumes = Arc::new(FakeVolumes::new(cluster.clone()));
            let backups = Arc::new(FakeBackups::new(cluster.clone()));
            let images = Arc::new(DiskImages::new(directory.path().join(format!("images{number}"))));
            let own = Arc::new(cluster.clone());
            let transfers = Arc::new(HalfWay);
            let tasks = TaskContext::new(own, images, remotes.clone(), transfers, shutdown.clone());
            let state_dir = directory.path().join(format!("state{number}"));
            std::fs::create_dir(&state_dir).unwrap();
            let ports = Ports {
                guests: Arc::new(ProcessGuests::default()),
                files: Arc::new(NoFiles),
                image_parts: Arc::new(FakeParts::default()),
                volumes: volumes.clone(),
                backups: backups.clone(),
                migrations: Arc::new(FakeMigrations(cluster.clone())),
                backup_targets: Arc::new(FakeBackupTargets::new(cluster.clone(), held.clone())),
                telemetry: telemetry.clone(),
                network_diagnostics: diagnostics.clone(),
                doctor: Arc::new(FakeDoctor { telemetry: telemetry.clone() }),
                membership: Arc::new(Facts(cluster.clone())),
                https: remotes.clone(),
                peers: Arc::new(peers.of(NodeId(number))),
                version: "0.1.0".into(),
                api_listen_address: listen,
                cluster_listen_address: "0.0.0.0:8444".parse().unwrap(),
                state_dir,
            };
            let api = Api::new(tasks, ports, prometheus::Registry::new());
            let router = basalt_api::router(&api);
            peers.add(NodeId(number), router.clone());
            let socket = directory.path().join(format!("{number}.socket"));
            let listener = UnixListener::bind(&socket).unwrap();
            tokio::spawn(serve_unix(listener, router, Limits::default(), shutdown.clone()));
            nodes.push(Node { api, client: Client::new(&socket), socket, cluster, diagnostics, volumes, backups });
        }
        tokio::spawn(owners(nodes[0].cluster.clone(), held, shutdown.clone()));
        World { nodes, shared, peers, telemetry, remotes, directory, shutdown }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.nodes[0].client
    }

    pub(crate) fn state(&self) -> StateView {
        self.shared.view.borrow().clone()
    }

    pub(crate) async fn propose(&self, command: Command) {
        self.nodes[0].cluster.propose(command).await.unwrap();
    }

    /// Sets the cluster's feature level from the next change on, to store values that only a lower level accepts.
    pub(crate) fn set_level(&self, level: u32) {
        self.shared.state.lock().feature_level = level;
    }

    /// Changes the driver of the pool `default`, which begins as `dir`.
    pub(crate) fn set_default_driver(&self, kind: basalt_model::pool::PoolKind) {
        let mut state = self.shared.state.lock();
        let name = PoolName::new("default").unwrap();
        let pool = Pool { kind, ..state.pools.get(&name).unwrap().clone() };
        state.pools.insert(name, pool);
    }

    /// Creates an instance with an empty root.
    pub(crate) async fn create(&self, name: &str, start: bool) {
        self.create_on(name, start, "").await;
    }

    pub(crate) async fn create_on(&self, name: &str, start: bool, query: &str) {
        let body = serde_json::json!({"name": name, "source": {"type": "none"}, "start": start});
        let answer = self.client().post(&format!("/1.0/instances{query}"), body).await;
        self.client().done(answer).await;
    }
}

/// Returns a copy of the state that follows the original with a delay.
fn trail(original: &watch::Sender<StateView>, late: Duration) -> watch::Sender<StateView> {
    let copy = watch::Sender::new(original.borrow().clone());
    let mut changes = original.subscribe();
    let follower = copy.clone();
    tokio::spawn(async move {
        while changes.changed().await.is_ok() {
            let next = changes.borrow_and_update().clone();
            tokio::time::sleep(late).await;
            follower.send_replace(next);
        }
    });
    copy
}

/// Places every instance and reports as its owner would. Names select the failures: see [`fate`].
async fn owners(cluster: LocalCluster, held: Arc<Mutex<Held>>, shutdown: CancellationToken) {
    let mut view = cluster.view();
    loop {
        let instances = view.instances.values().filter_map(|i| next(&view, i));
        let snapshots = view.snapshots.values().filter_map(|s| next_of(&view, s));
        // As the leader's controller does.
        let warnings = unrecorded(&view).into_iter().map(Command::Warning);
        let todo: Vec<Command> = snapshots
            .chain(instances)
            .chain(warnings)
            .chain(opened(&view))
            .chain(reports(&view))
            .chain(archives::reports(&view))
            .chain(targets::reports(&view, &held))
            .collect();
        for command in todo {
            // Another change may have come first; the next round tries again.
            let _ = cluster.propose(command).await;
        }
        tokio::select! {
            () = shutdown.cancelled() => return,
            next = cluster.changed_since(view.version) => view = next,
        }
    }
}

/// Opens new pools on the members that are online. Those called `broken…` cannot be opened on the last member, unless it
/// has a configuration of its own.
fn opened(view: &StateView) -> Vec<Command> {
    let members: Vec<NodeId> = view.members.keys().copied().filter(|node| view.is_online(*node)).collect();
    let is_broken = |pool: &Pool, node: NodeId| {
        let is_own = pool.member_config.contains_key(&node);
        pool.name.as_str().starts_with("broken") && members.last() == Some(&node) && !is_own
    };
    let status = |pool: &Pool, node: NodeId| {
        if is_broken(pool, node) {
            PoolStatus::Failed { reason: "no such device".into() }
        } else {
            PoolStatus::Ready { total_bytes: 1 << 40 }
        }
    };
    let report = |pool: &Pool, node: NodeId| {
        Command::Pool(PoolCommand::Status { name: pool.name.clone(), node, status: status(pool, node) })
    };
    let missing = |pool: &Pool| {
        let members = members.iter().filter(|node| !pool.status.contains_key(node));
        members.map(|node| report(pool, *node)).collect::<Vec<_>>()
    };
    view.pools.values().flat_map(missing).collect()
}

fn next(view: &StateView, instance: &Instance) -> Option<Command> {
    let id = instance.id;
    let epoch = match &instance.placement {
        Placement::Unplaced { refusal: Some(_) } => return None,
        Placement::Unplaced { refusal: None } if instance.name.as_str().starts_with("nowhere") => {
            let capacity_figures = Some("0 B free of 2 GiB, 1 GiB needed".to_owned());
            let shortage = Problem { capacity_figures, ..Problem::other("node1: not enough memory") };
            let reason = Reason::from(shortage).for_level(view.feature_level);
            return Some(Command::Instance(InstanceCommand::RefusePlacement { id, reason }));
        }
        Placement::Unplaced { refusal: None } => {
            let node = match &instance.placement_target {
                PlacementTarget::Member(name) => view.member_named(name)?.id,
                PlacementTarget::Any | PlacementTarget::Group(_) => *view.members.keys().next()?,
            };
            return Some(Command::Instance(InstanceCommand::Place { id, node, epoch: Epoch(1) }));
        }
        Placement::On { epoch, .. } => *epoch,
        Placement::Moving(on_its_way) => return on_the_way(view, id, on_its_way),
    };
    if instance.desired_run.intent == Intent::Deleted {
        let is_up = instance.placement.owner().is_some_and(|(owner, _)| view.is_online(owner));
        return is_up.then_some(Command::Instance(InstanceCommand::Forget { id, epoch }));
    }
    let is_offline = instance.placement.owner().is_some_and(|(owner, _)| !view.is_online(owner));
    if is_offline && instance.name.as_str().starts_with("heavy") {
        return None;
    }
    if instance.is_settled() {
        return followed(instance);
    }
    let receives = instance.pending.refresh.as_ref().is_some_and(|refresh| refresh.source.is_none());
    if receives || instance.spec.origin == Origin::External && !instance.has_root_volume() {
        // See `archives`.
        return None;
    }
    if let Some(restore) = instance.pending_restore() {
        let held = instance.report.clone()?;
        let phase = Phase::Stopped;
        let at = basalt_port::clock::now();
        let reason = instance.name.as_str().starts_with("full").then(|| "no space".into());
        let report = Report { phase, request_number: restore.request_number, reason, at, ..held };
        return Some(Command::Instance(InstanceCommand::Report { id, report }));
    }
    if !instance.has_root_volume() && instance.name.as_str().starts_with("stalled") {
        return None;
    }
    let (phase, made, reason) = fate(instance);
    let report = Report {
        epoch,
        generation: instance.generation,
        phase,
        is_root_created: made,
        request_number: instance.desired_run.request_number,
        reason: reason.map(Into::into),
        at: basalt_port::clock::now(),
    };
    if instance.is_being_rebuilt() && instance.name.as_str().starts_with("full") {
        let report = Report { reason: Some("no space".into()), ..report };
        return Some(Command::Instance(InstanceCommand::AbortRebuild { id, report }));
    }
    Some(Command::Instance(InstanceCommand::Report { id, report }))
}

/// Applies a new configuration to a running guest. Those called `rigid…` and `contested…` cannot have `limits.cpu`, and
/// another client changes the latter at the same time; `absent…` do not answer.
fn followed(instance: &Instance) -> Option<Command> {
    let held = instance.current_report().filter(|report| matches!(report.phase, Phase::Running | Phase::Frozen))?;
    let id = instance.id;
    let generation = instance.generation;
    let name = instance.name.as_str();
    if held.generation >= generation || name.starts_with("absent") {
        return None;
    }
    let limited = instance.spec.config.contains_key("limits.cpu");
    if limited && name.starts_with("contested") && instance.spec.description.is_empty() {
        let spec = Box::new(Spec { description: "of another client".into(), ..instance.spec.clone() });
        return Some(Command::Instance(InstanceCommand::UpdateSpec { id, expected_generation: None, spec }));
    }
    let refuses = limited && (name.starts_with("rigid") || name.starts_with("contested"));
    let reason = refuses.then(|| "no such CPU".into());
    let report = Report { generation, reason, at: basalt_port::clock::now(), ..held.clone() };
    Some(Command::Instance(InstanceCommand::Report { id, report }))
}

/// Moves an instance to the first member that fits the target. An instance called `full…` cannot be moved, and one called
/// `heavy…` is copied for ever.
fn on_the_way(view: &StateView, id: InstanceId, on_its_way: &Move) -> Option<Command> {
    let landing = on_its_way.target_epoch;
    if on_its_way.stage() == Some(LiveStage::Lost) && !on_its_way.plan.name.as_str().starts_with("full") {
        let snapshots = view.snapshots_of_instance(id).map(|s| s.id).collect();
        let at = basalt_port::clock::now();
        return Some(Command::Failover(FailoverCommand::Complete {
            id,
            target_epoch: landing,
            kept_snapshots: snapshots,
            at,
        }));
    }
    Some(Command::Instance(match on_its_way.to {
        None => match &on_its_way.plan.placement_target {
            PlacementTarget::Member(name) => {
                InstanceCommand::AssignMove { id, target_epoch: landing, node: view.member_named(name)?.id }
            }
            PlacementTarget::Any | PlacementTarget::Group(_) => {
                let node = *view.members.keys().find(|node| **node != on_its_way.from)?;
                InstanceCommand::ChooseMember { id, epoch: landing, node, why: "it is the first".into() }
            }
        },
        Some(_) if on_its_way.plan.name.as_str().starts_with("full") => {
            InstanceCommand::AbortMove { id, target_epoch: landing, reason: "no space".into() }
        }
        Some(_) if on_its_way.plan.name.as_str().starts_with("heavy") => return None,
        Some(_) => match on_its_way.stage().filter(|stage| !stage.can_commit()) {
            Some(now) => {
                let stage = if now == LiveStage::Copying { LiveStage::Stopping } else { LiveStage::Stopped };
                InstanceCommand::AdvanceMove { id, target_epoch: landing, stage }
            }
            None => InstanceCommand::CommitMove { id, target_epoch: landing, at: basalt_port::clock::now() },
        },
    }))
}

/// Takes and deletes snapshots; those called `full…` fail.
fn next_of(view: &StateView, snapshot: &Snapshot) -> Option<Command> {
    let instance = snapshot.instance();
    let id = snapshot.id;
    let (_, epoch) = view.instances.get(&instance)?.placement.owner()?;
    Some(Command::Snapshot(match snapshot.stage {
        Stage::Pending if snapshot.name.as_str().starts_with("full") => {
            SnapshotCommand::Failed { instance, id, epoch, reason: "no space".into() }
        }
        Stage::Pending => SnapshotCommand::Taken { instance, id, epoch, size: 4096 },
        Stage::Deleting => SnapshotCommand::Forget { instance, id, epoch },
        Stage::Ready | Stage::Failed { .. } | Stage::Receiving | Stage::Obsolete => return None,
    }))
}

/// Instances called `broken…` cannot be created, `unstartable…` cannot be started, `absent-minded…` cannot be stopped,
/// `full…` cannot be rebuilt, refreshed or restored; the creation of `stalled…` never ends; `heavy…` stay paused after a
/// move; `fragile…` cannot be started after a restore; all others work.
fn fate(instance: &Instance) -> (Phase, bool, Option<&'static str>) {
    let name = instance.name.as_str();
    let is_moved = instance.placement.owner().is_some_and(|(_, epoch)| epoch > Epoch(1));
    let is_restored = instance.pending.last_restore.is_some();
    match instance.desired_run.intent {
        _ if name.starts_with("broken") => (Phase::Failed, false, Some("the image is corrupt")),
        _ if name.starts_with("full") && instance.pending.refresh.is_some() => (Phase::Stopped, true, Some("no space")),
        Intent::Running if name.starts_with("unstartable") => (Phase::Stopped, true, Some("no such init")),
        Intent::Running if name.starts_with("fragile") && is_restored => (Phase::Stopped, true, Some("no such init")),
        Intent::Running if name.starts_with("heavy") && is_moved => (Phase::Frozen, true, Some("no such bridge")),
        Intent::Running => (Phase::Running, true, None),
        Intent::Frozen => (Phase::Frozen, true, None),
        Intent::Stopped if name.starts_with("absent-minded") => (Phase::Running, true, Some("it did not stop")),
        Intent::Stopped | Intent::Deleted => (Phase::Stopped, true, None),
    }
}

/// Returns the command that marks a member as offline, as the health controller would.
pub(crate) fn offline(number: u64) -> Command {
    Command::Member(MemberCommand::SetHealth { id: NodeId(number), health: Health::Offline { since: Timestamp(7) } })
}

/// Returns the commands for warnings that have begun or ended and are not recorded yet. As in a real cluster, some are left
/// to others.
pub(crate) fn unrecorded(view: &StateView) -> Vec<WarningCommand> {
    let voters: Vec<NodeId> = view.members.keys().copied().collect();
    let at = basalt_port::clock::now();
    let found = warning::find_problems(view, &voters, at);
    let fresh = || basalt_model::WarningId(uuid::Uuid::new_v4());
    warning::update_commands(view, &found, |cause| !cause.has_own_reporter(), at, fresh)
}

/// Repeats a check until it succeeds; fails after ten seconds.
pub(crate) async fn eventually(what: &str, so: impl AsyncFn() -> bool) {
    let look = async {
        while !so().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    assert!(tokio::time::timeout(Duration::from_secs(10), look).await.is_ok(), "not within 10 s: {what}");
}
