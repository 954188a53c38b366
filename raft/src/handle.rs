//! Life cycle of this program's membership in the Raft group.
//!
//! ```text
//!   open, no identity on disk --> Fresh --bootstrap or start_member--> Running --shutdown--> Stopped
//!   open, identity on disk ------------------------------------------> Running
//!   Running --no disk space for the log--> Stopped --space is available again--> Running
//! ```
//! The core is the running consensus engine. Without one (before initialisation, after a shutdown or a failure),
//! commands are refused with the reason, and the last state stays readable.

mod monitor;
mod propose;
mod removal;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::command::{ClusterCommand, Init};
use basalt_model::port::RaftStatus;
use basalt_model::{Applied, Cluster, Command, Fingerprint, NodeId, ProposeError, ReadError, StateView, Version};
use basalt_runtime::{OnPanic, Supervisor, block_in_place};
use futures_util::future::BoxFuture;
use openraft::impls::BasicNode;
use parking_lot::Mutex;
use tokio::sync::watch;
use tracing::{info, warn};

use crate::core::{Core, Leadership, StatusChannels};
use crate::leader::LeaderTasks;
use crate::metrics::Metrics;
use crate::store::{Log, recovery, snapshot};
use crate::{Error, NodeIdentity, Options, Recovered};

pub(crate) const NOT_INITIALISED: &str = "not initialised: run `basalt init`";
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for the directory's lock, which can briefly outlive a killed process.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// This member's copy of the replicated state; the production [`Cluster`].
#[derive(Debug)]
pub struct RaftCluster {
    options: Options,
    supervisor: Supervisor,
    metrics: Metrics,
    /// The channels through which the state, the leadership and this member's removal are published.
    status_channels: StatusChannels,
    /// Locked for as long as the directory is open.
    _lock: File,
    state: Mutex<State>,
    /// The running core, if any, for the task `monitor`, which handles its failures.
    running_core: watch::Sender<Option<Arc<Core>>>,
    /// Serialises the changes of `state` that take long, such as starting or stopping the core.
    state_change_lock: tokio::sync::Mutex<()>,
    /// The identity, if a rotation of the CA has changed it since the start.
    rotated_identity: arc_swap::ArcSwapOption<NodeIdentity>,
    /// The certificates that the members had before the rotation of the CA.
    former_certificates: arc_swap::ArcSwap<BTreeSet<Fingerprint>>,
}

#[derive(Debug)]
enum State {
    /// The host does not belong to a cluster.
    Fresh,
    Running(Arc<Core>),
    /// The member does not take part in the Raft group. Commands are refused with this error.
    Stopped(Arc<NodeIdentity>, ProposeError),
}

impl RaftCluster {
    /// Opens the state on disk. An uninitialised host gets an uninitialised handle; a member rejoins its group.
    ///
    /// # Errors
    /// [`Error::Damaged`] if the log or the snapshot is corrupt: the text says how to rejoin.
    pub async fn open(
        options: Options,
        supervisor: &Supervisor,
        registry: &prometheus::Registry,
    ) -> Result<Arc<Self>, Error> {
        let dir = &options.raft_dir;
        block_in_place(|| DirBuilder::new().recursive(true).mode(0o700).create(dir))
            .map_err(Error::io("create", dir))?;
        let lock = lock_directory(dir)?;
        let identity = NodeIdentity::load(&options.identity_dir)?;
        let cluster = Arc::new(RaftCluster {
            metrics: Metrics::register(registry)?,
            supervisor: supervisor.child(),
            status_channels: StatusChannels::default(),
            _lock: lock,
            state: Mutex::new(State::Fresh),
            running_core: watch::Sender::default(),
            state_change_lock: tokio::sync::Mutex::default(),
            rotated_identity: arc_swap::ArcSwapOption::empty(),
            former_certificates: arc_swap::ArcSwap::default(),
            options,
        });
        if let Some(identity) = identity {
            cluster.start(identity).await?;
        }
        let monitored_cluster = Arc::clone(&cluster);
        cluster.supervisor.spawn("raft-watch", OnPanic::Fatal, async move { monitored_cluster.monitor().await });
        Ok(cluster)
    }

    /// Truncates a damaged log after its last intact entry.
    ///
    /// # Errors
    /// [`Error::NotRecovered`] if truncation is not the remedy: the log is intact, other members have a copy, or no
    /// entry would be left.
    pub fn recover_log(options: &Options) -> Result<Recovered, Error> {
        let Some(identity) = NodeIdentity::load(&options.identity_dir)? else {
            return Err(Error::NotRecovered("this host is not a member of a cluster".into()));
        };
        let _lock = lock_directory(&options.raft_dir)?;
        recovery::recover(options, identity.node_id)
    }

    /// Creates a cluster with this member, whose id is 1. Returns once `Init` is applied and the identity is on disk; a
    /// crash or an error before that leaves the host uninitialised.
    pub async fn bootstrap(self: &Arc<Self>, init: Init, identity: NodeIdentity) -> Result<(), Error> {
        let _lock = self.state_change_lock.lock().await;
        self.check_uninitialised()?;
        self.reset_storage()?;
        let address = init.member.announced.cluster_address.clone();
        let core = self.start(identity.clone()).await?;
        let init_result = self.initialise(&core, address, init).await;
        let result = init_result.and_then(|()| identity.store(&self.options.identity_dir));
        if result.is_err() {
            self.stop(State::Fresh).await;
            self.status_channels.state.view.send_replace(StateView::default());
            self.status_channels.state.applied_version.send_replace(Version::default());
            self.status_channels.state.settings_version.send_replace(Version::default());
        }
        result
    }

    async fn initialise(&self, core: &Core, address: String, init: Init) -> Result<(), Error> {
        let initial_members = BTreeMap::from([(core.identity.node_id.0, BasicNode { addr: address })]);
        core.raft.initialize(initial_members).await.map_err(|e| Error::Engine(e.to_string()))?;
        let init = Command::Cluster(ClusterCommand::Init(Box::new(init)));
        self.propose(init).await.map(drop).map_err(Error::Bootstrap)
    }

    /// Starts a member that the cluster has just admitted. Returns once the identity is on disk; the state arrives
    /// after the leader has contacted this member (see [`Cluster::changed_since`]).
    pub async fn start_member(self: &Arc<Self>, identity: NodeIdentity) -> Result<(), Error> {
        let _lock = self.state_change_lock.lock().await;
        self.check_uninitialised()?;
        self.reset_storage()?;
        identity.store(&self.options.identity_dir)?;
        self.start(identity).await.map(drop)
    }

    /// This member's identity; `None` on an uninitialised host.
    pub fn identity(&self) -> Option<Arc<NodeIdentity>> {
        if let Some(rotated_identity) = self.rotated_identity.load_full() {
            return Some(rotated_identity);
        }
        match &*self.state.lock() {
            State::Fresh => None,
            State::Running(core) => Some(Arc::clone(&core.identity)),
            State::Stopped(identity, _) => Some(Arc::clone(identity)),
        }
    }

    /// Stores another key and other certificates for this member, and uses them for Raft's new connections.
    pub async fn replace_identity(&self, identity: NodeIdentity) -> Result<(), Error> {
        let _lock = self.state_change_lock.lock().await;
        let tls = crate::tls::client_config(&identity)?;
        let directory = self.options.identity_dir.clone();
        let store = move || identity.store_rotated(&directory).map(|()| identity);
        let result = basalt_runtime::spawn_blocking("store the identity", store).await;
        let identity = result.map_err(|panic| Error::Engine(panic.to_string()))??;
        self.rotated_identity.store(Some(Arc::new(identity)));
        let certificates =
            self.current_view().members.values().map(|member| member.certificate_fingerprint.clone()).collect();
        self.former_certificates.store(Arc::new(certificates));
        if let Ok(core) = self.core() {
            core.dialer.replace_tls_config(&tls).await;
        }
        Ok(())
    }

    /// Whether another member had this certificate before a rotation of the CA. Such a certificate is no sign of a
    /// fault: a connection may have been opened before the rotation. That member reconnects when a request is refused.
    pub fn is_former_certificate(&self, fingerprint: &Fingerprint) -> bool {
        self.former_certificates.load().contains(fingerprint)
    }

    /// Returns a receiver that is woken when a leader is found, lost or replaced.
    pub fn subscribe_leadership(&self) -> watch::Receiver<Leadership> {
        self.status_channels.leadership.subscribe()
    }

    /// Returns a receiver whose value becomes true once the cluster has removed this member.
    pub fn subscribe_removed(&self) -> watch::Receiver<bool> {
        self.status_channels.removed.subscribe()
    }

    /// Prepares a clean stop: if this member leads, transfers leadership to another voter, and waits at most 2 s for
    /// the transfer.
    pub async fn transfer_leadership(&self) {
        let Ok(core) = self.core() else { return };
        let Some(to) = core.transfer_target(&self.current_view()) else { return };
        if let Err(error) = core.raft.trigger().transfer_leader(to).await {
            warn!(%error, "cannot transfer leadership");
            return;
        }
        match tokio::time::timeout(TRANSFER_TIMEOUT, core.wait_for_successor()).await {
            Ok(to) => info!(to, "leadership transferred"),
            Err(_) => warn!(to, "the leadership transfer timed out"),
        }
    }

    /// Asks the leader to give this member's vote to a learner before this member stops. Does not wait for the change.
    pub async fn announce_shutdown(&self) {
        if let Ok(core) = self.core() {
            core.announce_shutdown().await;
        }
    }

    /// Stops the consensus engine and closes the files. Idempotent.
    pub async fn shutdown(&self) {
        let _lock = self.state_change_lock.lock().await;
        if let Some(identity) = self.identity() {
            let refusal = ProposeError::NoLeader("this member is shutting down".into());
            self.stop(State::Stopped(identity, refusal)).await;
        }
        self.supervisor.shutdown().cancel();
    }

    /// The core, or the error with which requests are refused without one.
    pub(crate) fn core(&self) -> Result<Arc<Core>, ProposeError> {
        match &*self.state.lock() {
            State::Fresh => Err(ProposeError::NoLeader(NOT_INITIALISED.into())),
            State::Running(core) => Ok(Arc::clone(core)),
            State::Stopped(_, refusal) => Err(refusal.clone()),
        }
    }

    pub(crate) fn current_view(&self) -> StateView {
        self.status_channels.state.view.borrow().clone()
    }

    pub(crate) fn subscribe_views(&self) -> watch::Receiver<StateView> {
        self.status_channels.state.view.subscribe()
    }

    fn check_uninitialised(&self) -> Result<(), Error> {
        match self.identity() {
            Some(identity) => Err(Error::AlreadyMember(identity.cluster_id)),
            None => Ok(()),
        }
    }

    /// Creates an empty log and removes the snapshot: without an identity, both are left over from a failed attempt.
    fn reset_storage(&self) -> Result<(), Error> {
        snapshot::remove(&self.options.raft_dir)?;
        Log::create(&self.options.raft_dir, self.options.segment_bytes)
    }

    /// Starts the core. The future is boxed to save compile time: an `async fn` is compiled in each crate that awaits
    /// it, and `start_core` instantiates the generic code of the consensus engine.
    #[inline(never)]
    fn start<'a>(self: &'a Arc<Self>, identity: NodeIdentity) -> BoxFuture<'a, Result<Arc<Core>, Error>> {
        Box::pin(self.start_core(identity))
    }

    async fn start_core(self: &Arc<Self>, identity: NodeIdentity) -> Result<Arc<Core>, Error> {
        let identity = self.rotated_identity.load_full().map_or(identity, Arc::unwrap_or_clone);
        let core = Core::start(&self.options, identity, &self.status_channels, &self.metrics).await?;
        *self.state.lock() = State::Running(Arc::clone(&core));
        let supervisor = &self.supervisor;
        let cluster: Arc<dyn Cluster> = Arc::clone(self) as _;
        let leader_tasks = LeaderTasks { cluster, core: Arc::clone(&core), interval: self.options.reconcile_interval };
        supervisor.spawn_restarting("raft-leader", move || leader_tasks.clone().run());
        let snapshot_core = Arc::clone(&core);
        supervisor.spawn_restarting("raft-snapshots", move || Arc::clone(&snapshot_core).write_snapshots());
        self.running_core.send_replace(Some(Arc::clone(&core)));
        Ok(core)
    }

    /// Stops the core, if there is one, and enters `next_state`.
    async fn stop(&self, next_state: State) {
        let previous_state = std::mem::replace(&mut *self.state.lock(), next_state);
        match previous_state {
            State::Running(core) => core.stop().await,
            State::Fresh | State::Stopped(..) => {}
        }
        self.running_core.send_replace(None);
        self.status_channels.leadership.send_replace(Leadership::default());
        self.metrics.is_leader.set(0);
    }
}

#[async_trait]
impl Cluster for RaftCluster {
    async fn propose(&self, command: Command) -> Result<Applied, ProposeError> {
        match removal::removed_member(&command) {
            Some(id) => self.propose_removal(id, command).await,
            None => self.propose_command(command).await,
        }
    }

    fn view(&self) -> StateView {
        self.current_view()
    }

    async fn linearizable(&self) -> Result<StateView, ReadError> {
        self.read_linearizable().await
    }

    async fn changed_since(&self, version: Version) -> StateView {
        let mut views = self.subscribe_views();
        let result = views.wait_for(|view| view.version > version).await;
        result.expect("the sender lives as long as self").clone()
    }

    async fn settings_changed_since(&self, version: Version) -> StateView {
        // "Settings" are everything in the state except single instances, whose changes are far more frequent.
        let mut settings = self.status_channels.state.settings_version.subscribe();
        let result = settings.wait_for(|settings| *settings > version).await;
        result.expect("the sender lives as long as self");
        self.current_view()
    }

    fn raft_status(&self) -> RaftStatus {
        match self.core() {
            Ok(core) => core.status(&self.options, self.current_view().version),
            Err(_) => RaftStatus {
                local_id: self.identity().map_or(NodeId::default(), |identity| identity.node_id),
                leader: None,
                term: 0,
                voters: Vec::new(),
                learners: Vec::new(),
                since_leader_contact: None,
                is_view_stale: true,
                last_log_index: self.current_view().version.0,
                applied_index: self.current_view().version,
            },
        }
    }
}

/// Locks the directory: two writers would destroy the log.
pub(crate) fn lock_directory(dir: &std::path::Path) -> Result<File, Error> {
    block_in_place(|| {
        let path = dir.join("lock");
        let file =
            File::options().write(true).create(true).truncate(false).open(&path).map_err(Error::io("open", &path))?;
        let started_at = std::time::Instant::now();
        loop {
            match rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive) {
                Ok(()) => return Ok(file),
                // If a process is killed while it spawns a child, the child briefly keeps the process's files open.
                Err(rustix::io::Errno::WOULDBLOCK) if started_at.elapsed() < LOCK_TIMEOUT => {
                    std::thread::sleep(Duration::from_millis(20));
                }
                Err(rustix::io::Errno::WOULDBLOCK) => return Err(Error::InUse(dir.to_owned())),
                Err(errno) => return Err(Error::io("lock", &path)(errno.into())),
            }
        }
    })
}

#[cfg(test)]
mod tests;
