//! Test doubles of the Raft group. `LocalCluster` applies commands to a state in memory, without consensus.

// Simulated members without a log or a state.
pub mod light;

use async_trait::async_trait;
use basalt_model::command::Init;
use basalt_model::port::RaftStatus;
use basalt_model::{Applied, Cluster, ClusterState, Command, NodeId, ProposeError, ReadError, StateView, Version};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::watch;

/// A cluster without consensus, which uses the real state machine: for tests of code that uses the `Cluster` port, and
/// for the simulation.
#[derive(Debug)]
pub struct LocalCluster {
    local_id: NodeId,
    view: watch::Sender<StateView>,
    failures: Mutex<Vec<Failure>>,
    /// The outdated state that this replica shows while it lags.
    outdated_view: Mutex<Option<StateView>>,
    /// Number of linearizable reads.
    read_count: AtomicU64,
    has_quorum: AtomicBool,
}

/// A predicate that selects the proposal that fails, and its error.
type Failure = (fn(&Command) -> bool, ProposeError);

impl LocalCluster {
    /// A cluster that is not initialised yet, seen from the member `local_id`.
    pub fn new(local_id: NodeId) -> Arc<Self> {
        Self::with_view(local_id, watch::Sender::new(StateView::default()))
    }

    /// A cluster that was initialised with `init`, seen from member 1.
    pub fn initialised_with(init: Init) -> Arc<Self> {
        let cluster = Self::new(NodeId(1));
        cluster
            .apply(&Command::Cluster(basalt_model::command::ClusterCommand::Init(Box::new(init))))
            .expect("a fresh state accepts Init");
        cluster
    }

    fn with_view(local_id: NodeId, view: watch::Sender<StateView>) -> Arc<Self> {
        Arc::new(LocalCluster {
            local_id,
            view,
            failures: Mutex::default(),
            outdated_view: Mutex::default(),
            read_count: AtomicU64::default(),
            has_quorum: AtomicBool::new(true),
        })
    }

    /// Simulates a replica that lags behind: `view` returns `outdated_view` until this method is called with `None`.
    pub fn set_outdated_view(&self, outdated_view: Option<StateView>) {
        *self.outdated_view.lock() = outdated_view;
    }

    /// Without a quorum, proposals and linearizable reads fail.
    pub fn set_quorum(&self, has_quorum: bool) {
        self.has_quorum.store(has_quorum, Ordering::Relaxed);
    }

    /// Returns the number of linearizable reads so far.
    pub fn read_count(&self) -> u64 {
        self.read_count.load(Ordering::Relaxed)
    }

    /// Makes the next proposal that matches the predicate fail without effect, as when the leader changes at that
    /// moment. Several failures are used in order.
    pub fn fail_next(&self, predicate: fn(&Command) -> bool, error: ProposeError) {
        self.failures.lock().push((predicate, error));
    }

    fn take_failure(&self, command: &Command) -> Result<(), ProposeError> {
        let mut failures = self.failures.lock();
        let position = failures.iter().position(|(predicate, _)| predicate(command));
        position.map_or(Ok(()), |position| Err(failures.remove(position).1))
    }

    /// Applies a command at once.
    pub fn apply(&self, command: &Command) -> Result<Applied, ProposeError> {
        let mut answer = Ok(());
        let mut version = Version::default();
        self.view.send_modify(|view| {
            let mut state: ClusterState = (**view).clone();
            answer = state.apply(command);
            version = view.version.next();
            // A refused command takes an index in the log as well.
            *view = StateView::new(version, Arc::new(state));
        });
        answer?;
        Ok(Applied { version })
    }

    /// Returns a receiver of the state, which changes with every command.
    pub fn watch(&self) -> watch::Receiver<StateView> {
        self.view.subscribe()
    }
}

#[async_trait]
impl Cluster for LocalCluster {
    async fn propose(&self, command: Command) -> Result<Applied, ProposeError> {
        let is_init = matches!(command, Command::Cluster(basalt_model::command::ClusterCommand::Init(_)));
        if !is_init && !self.view.borrow().is_initialised() {
            return Err(ProposeError::NoLeader(crate::handle::NOT_INITIALISED.into()));
        }
        if !self.has_quorum.load(Ordering::Relaxed) {
            return Err(ProposeError::NoLeader("no majority answers".into()));
        }
        self.take_failure(&command)?;
        self.apply(&command)
    }

    fn view(&self) -> StateView {
        let outdated_view = self.outdated_view.lock().clone();
        outdated_view.unwrap_or_else(|| self.view.borrow().clone())
    }

    async fn linearizable(&self) -> Result<StateView, ReadError> {
        self.read_count.fetch_add(1, Ordering::Relaxed);
        if !self.has_quorum.load(Ordering::Relaxed) {
            return Err(ReadError("no majority answers".into()));
        }
        Ok(self.view.borrow().clone())
    }

    async fn changed_since(&self, version: Version) -> StateView {
        let mut views = self.view.subscribe();
        let result = views.wait_for(|view| view.version > version).await;
        result.expect("the sender lives in self").clone()
    }

    fn raft_status(&self) -> RaftStatus {
        let view = self.view();
        RaftStatus {
            local_id: self.local_id,
            leader: view.is_initialised().then_some(NodeId(1)),
            term: 1,
            voters: view.members.keys().copied().take(3).collect(),
            learners: view.members.keys().copied().skip(3).collect(),
            since_leader_contact: Some(std::time::Duration::ZERO),
            is_view_stale: false,
            last_log_index: view.version.0,
            applied_index: view.version,
        }
    }
}
