//! `Core` is the running consensus engine (openraft) with its log, connections and status. It is created when a member
//! starts, and dropped when the member stops.

// Group commit: commands that arrive during a commit enter the log together.
mod batch;
// Starts an election early when the leader has gone silent.
mod campaign;
// Lets a spare member follow the log through a relay: a member that passes the log on to spare members.
mod follow;
mod followers;
// What members have recently reported to the leader about themselves.
mod notices;
mod reads;
mod removals;
mod shutdowns;
// Limits the size of the log.
mod size;
// Makes a stalled leader resign.
mod stall;
mod status;
mod thread;
mod timeouts;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use basalt_model::{NodeId, StateView, Version};
use openraft::Config;
use openraft::async_runtime::{Instant as _, WatchReceiver};
use openraft::errors::ForwardReason;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tracing::warn;

use crate::metrics::Metrics;
use crate::store::state_machine::Snapshots;
use crate::store::{Log, StateChannels, StateMachine, recovery};
use crate::transport::client::NetworkFactory;
use crate::transport::convert::decode;
use crate::transport::dialer::Dialer;
use crate::types::{AppendRequest, LeaderId, LogId, TypeConfig, Vote};
use crate::{Error, NodeIdentity, Options, history, tls, transport};
use batch::Batcher;
pub(crate) use follow::{MAX_FETCHED_ENTRIES, relays};
use followers::Followers;
use notices::Notices;
pub(crate) use removals::PendingRemovals;
use size::Limits;
pub(crate) use size::Refusal;
use thread::EngineThread;
pub(crate) use timeouts::ContactTimeout;

/// The consensus engine with this crate's state machine.
pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// The current leader, as this member knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Leadership {
    pub leader: Option<NodeId>,
    pub term: u64,
    /// Whether this member is the leader, has heard from a quorum within an election timeout, and has applied
    /// everything that was committed before its term.
    pub is_local_leader: bool,
}

/// The channels through which the rest of the program watches the status. They outlive a `Core`.
#[derive(Debug, Clone, Default)]
pub(crate) struct StatusChannels {
    pub(crate) state: StateChannels,
    pub(crate) leadership: watch::Sender<Leadership>,
    /// Whether the cluster has removed this member.
    pub(crate) removed: watch::Sender<bool>,
}

#[derive(Debug)]
pub(crate) struct Core {
    pub(crate) identity: Arc<NodeIdentity>,
    pub(crate) raft: Raft,
    pub(crate) batcher: Batcher,
    pub(crate) engine_thread: EngineThread,
    pub(crate) log: Log,
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) raft_dir: PathBuf,
    pub(crate) stopping: CancellationToken,
    pub(crate) pending_removals: tokio::sync::Mutex<PendingRemovals>,
    /// Members that have announced their shutdown.
    pub(crate) shutdown_notices: Notices,
    /// Spare members that lag so far behind that they have asked for log entries which were already purged.
    pub(crate) lag_notices: Notices,
    pub(crate) followers: Followers,
    /// A counter that advances as long as the program's worker threads are not blocked. A leader resigns if the
    /// counter stands still: see the module `stall`.
    worker_ticks: AtomicU64,
    /// The current leader's Raft vote (its term and id) and the last applied entry, read at the same moment. This
    /// member uses them when it relays the log to spare members. `None` while no leader is known.
    pub(crate) relay_position: watch::Sender<Option<(Vote, LogId)>>,
    snapshots: Snapshots,
    /// The limits on the size of the log.
    log_limits: Limits,
    /// The longest election timeout.
    pub(crate) election_max: Duration,
    pub(crate) status_channels: StatusChannels,
    metrics: Metrics,
    /// Last contact with a leader, on a follower.
    leader_contact: Mutex<Option<Instant>>,
    /// Whether the last contact with a leader was through a relay: a member that passes the log on to spare members.
    is_relayed: AtomicBool,
    /// The read index that this follower must apply to catch up after its start or a loss of leader contact; `None`
    /// until the leader has reported it.
    catch_up_index: watch::Sender<Option<Version>>,
}

impl Core {
    pub(crate) async fn start(
        options: &Options,
        identity: NodeIdentity,
        status_channels: &StatusChannels,
        metrics: &Metrics,
    ) -> Result<Arc<Self>, Error> {
        let dir = &options.raft_dir;
        let state_machine = StateMachine::open(dir.clone(), status_channels.state.clone(), metrics.clone())?;
        let log = Log::open(dir, options.segment_bytes, metrics.clone());
        let log = log.map_err(|error| recovery::with_recovery_advice(error, dir, identity.node_id))?;
        if log.last_purged().as_ref() > state_machine.applied() {
            return Err(Error::damaged(dir, "the snapshot is missing or older than the log"));
        }
        let snapshots = state_machine.snapshots();
        let tls = tls::client_config(&identity)?;
        let dialer = Dialer::new(
            identity.node_id,
            status_channels.state.view.subscribe(),
            &tls,
            status_channels.removed.clone(),
        );
        let dialer = Arc::new(dialer);
        let config = engine_config(options, &identity)?;
        let network_factory = NetworkFactory(Arc::clone(&dialer));
        let thread = EngineThread::start().await.map_err(Error::io("start the engine of", dir))?;
        let start_task = thread
            .spawn("raft-start", Raft::new(identity.node_id.0, config, network_factory, log.clone(), state_machine));
        let raft = start_task.join().await.map_err(|e| Error::Engine(e.to_string()))?;
        let raft = raft.map_err(|e| Error::Engine(e.to_string()))?;
        Ok(Arc::new(Core {
            batcher: Batcher::start(&thread, raft.clone()),
            raft,
            engine_thread: thread,
            identity: Arc::new(identity),
            log,
            dialer,
            raft_dir: dir.clone(),
            stopping: CancellationToken::new(),
            pending_removals: tokio::sync::Mutex::default(),
            shutdown_notices: Notices::default(),
            lag_notices: Notices::default(),
            followers: Followers::default(),
            worker_ticks: AtomicU64::new(0),
            relay_position: watch::Sender::default(),
            snapshots,
            log_limits: Limits::from_options(options),
            election_max: options.election_max,
            status_channels: status_channels.clone(),
            metrics: metrics.clone(),
            leader_contact: Mutex::default(),
            is_relayed: AtomicBool::new(false),
            catch_up_index: watch::Sender::default(),
        }))
    }

    pub(crate) async fn stop(&self) {
        self.stopping.cancel();
        if let Err(error) = self.raft.shutdown().await {
            warn!(%error, "the consensus engine did not stop cleanly");
        }
        if let Err(error) = self.log.close().await
            && self.log.write_failure().is_none()
        {
            warn!(%error, "the log was not closed cleanly");
        }
    }

    /// Returns when this member last heard from a leader.
    fn leader_contact(&self) -> Option<Instant> {
        *self.leader_contact.lock()
    }

    fn leader_is_silent(&self) -> bool {
        self.leader_contact().is_none_or(|contact_at| contact_at.elapsed() > self.election_max)
    }

    /// Whether the last message of a leader came through a relay.
    pub(crate) fn is_relayed(&self) -> bool {
        self.is_relayed.load(Ordering::Relaxed)
    }

    /// Whether this member leads a quorum, or has heard from a leader within an election timeout.
    pub(crate) fn has_working_leader(&self) -> bool {
        self.status_channels.leadership.borrow().is_local_leader || !self.leader_is_silent()
    }

    /// The last entry that this member has applied.
    pub(crate) fn applied_index(&self) -> Version {
        self.status_channels.state.view.borrow().version
    }

    /// Decodes an append request, and rejects entries if there is no space for them.
    pub(crate) fn decode_append_request(&self, body: &[u8]) -> Result<AppendRequest, Status> {
        let rpc: AppendRequest = decode(body)?;
        // A forced recovery makes one member the sole voter after the quorum was lost. Members that took no part in it
        // may still have a leader of their own, whose entries must be refused.
        if history::is_former_leader(&rpc, self.applied_index()) {
            return Err(history::predates_recovery_error());
        }
        if !rpc.entries.is_empty() {
            // Check the free space before the engine gets the entries, because a failed write would stop the engine.
            self.log.check_reserved_space().map_err(Status::resource_exhausted)?;
        }
        Ok(rpc)
    }

    /// The current leader, as far as the engine knows.
    pub(crate) fn leader(&self) -> Option<u64> {
        self.raft.metrics().borrow_watched().current_leader
    }

    /// The current leader with its term.
    pub(crate) fn leader_id(&self) -> Option<LeaderId> {
        let metrics = self.raft.metrics();
        let raft_metrics = metrics.borrow_watched();
        raft_metrics.current_leader.map(|node_id| LeaderId { term: raft_metrics.current_term, node_id })
    }

    /// The vote that this member has granted last.
    pub(crate) fn vote(&self) -> Vote {
        self.raft.metrics().borrow_watched().vote
    }

    /// Waits for `call`, a request to `leader`. Gives up once another member leads, because a leader that hangs would
    /// never answer, or after `time_limit` without a working leader.
    pub(crate) async fn call_while_leader<T>(
        &self,
        leader: u64,
        time_limit: Duration,
        call: impl Future<Output = T>,
    ) -> Result<T, String> {
        let mut raft_metrics = self.raft.server_metrics();
        let leader_replaced = async {
            while raft_metrics.borrow_and_update().current_leader.is_none_or(|current_leader| current_leader == leader)
            {
                if raft_metrics.changed().await.is_err() {
                    return;
                }
            }
        };
        // The call may be dropped: its outcome is then unknown, and reported as such.
        tokio::select! {
            reply = self.timeout_without_leader(time_limit, call) => {
                reply.ok_or_else(|| format!("the leader, member {leader}, gave no answer in time"))
            }
            () = leader_replaced => Err(format!("the leader, member {leader}, was replaced before it responded")),
        }
    }

    /// The address that a member had when it was added to the group.
    pub(crate) fn address(&self, id: u64) -> String {
        let metrics = self.raft.metrics();
        let raft_metrics = metrics.borrow_watched();
        raft_metrics.membership_config.get_node(&id).map(|n| n.addr.clone()).unwrap_or_default()
    }

    /// A copy of the engine's metrics.
    pub(crate) fn raft_metrics(&self) -> crate::types::Metrics {
        self.raft.metrics().borrow_watched().clone()
    }

    /// Whether `id` is in the group, as far as this member knows.
    pub(crate) fn is_in_group(&self, id: u64) -> bool {
        self.raft.metrics().borrow_watched().membership_config.membership().get_node(&id).is_some()
    }

    /// Whether the member `id` has answered recently, is storing entries, and lags behind this leader by at most a few
    /// entries.
    pub(crate) fn is_caught_up(&self, id: u64) -> bool {
        const MAX_LAG: u64 = 50;
        let raft_metrics = self.raft_metrics();
        let last_index = raft_metrics.last_log_index.unwrap_or(0);
        let matched_index =
            raft_metrics.replication.as_ref().and_then(|r| r.get(&id)).and_then(|m| m.as_ref().map(|id| id.index()));
        let last_answer =
            raft_metrics.heartbeat.as_ref().and_then(|h| h.get(&id)).and_then(|answered_at| answered_at.as_ref());
        let is_alive =
            last_answer.is_some_and(|answered_at| answered_at.into_inner().elapsed() <= self.election_max * 2);
        let is_storing = self.followers.time_without_progress(id) <= self.election_max * 4;
        id == self.identity.node_id.0
            || is_alive && is_storing && matched_index.is_some_and(|m| m + MAX_LAG >= last_index)
    }

    /// Whether a majority of `voters` answers a heartbeat after this call begins. Earlier answers do not count: a voter
    /// may have died since.
    pub(crate) async fn is_quorum_responding(&self, voters: &BTreeSet<u64>) -> bool {
        let started_at = Instant::now();
        let mut metrics_receiver = self.raft.metrics();
        let wait_for_quorum = async {
            loop {
                {
                    let raft_metrics = metrics_receiver.borrow_and_update();
                    let answer_age = |id: &u64| {
                        raft_metrics
                            .heartbeat
                            .as_ref()?
                            .get(id)?
                            .as_ref()
                            .map(|answered_at| answered_at.into_inner().elapsed())
                    };
                    let is_alive = |id: &&u64| {
                        **id == raft_metrics.id || answer_age(id).is_some_and(|age| age < started_at.elapsed())
                    };
                    if voters.iter().filter(is_alive).count() * 2 > voters.len() {
                        return true;
                    }
                }
                if metrics_receiver.changed().await.is_err() {
                    return false;
                }
            }
        };
        tokio::time::timeout(self.election_max, wait_for_quorum).await.unwrap_or(false)
    }

    /// The best voter to transfer leadership to, if this member leads.
    pub(crate) fn transfer_target(&self, view: &StateView) -> Option<u64> {
        let raft_metrics = self.raft_metrics();
        if !raft_metrics.state.is_leader() {
            return None;
        }
        let local_id = self.identity.node_id.0;
        let membership = raft_metrics.membership_config.membership();
        let is_eligible = |id: &u64| *id != local_id && view.is_online(NodeId(*id)) && self.is_caught_up(*id);
        membership.voter_ids().filter(is_eligible).min_by_key(|id| self.followers.time_without_progress(*id))
    }

    /// On a follower in the group: connects to the other followers, so that an election need not wait for connections.
    /// Without leader contact, it also connects to the last known leader. That is how this member finds out if it was
    /// removed from the cluster while it was unreachable.
    pub(crate) async fn preconnect(&self) {
        let raft_metrics = self.raft_metrics();
        if raft_metrics.state.is_leader() || self.is_relayed() {
            return;
        }
        let membership = raft_metrics.membership_config.membership();
        let is_leader_silent = self.leader_is_silent();
        let voters = membership.voter_ids().filter(|id| is_leader_silent || Some(*id) != raft_metrics.current_leader);
        let with_address = |id: u64| (id, membership.get_node(&id).map(|n| n.addr.clone()).unwrap_or_default());
        self.dialer.preconnect(voters.map(with_address)).await;
    }
}

/// Explains why the presumed leader has refused a request.
pub(crate) fn not_leader_message(reason: ForwardReason) -> String {
    let message = match reason {
        ForwardReason::NotLeader => "the leader has changed",
        ForwardReason::LeadershipTransfer => "the leader is handing over to another member",
        ForwardReason::LeaseExpired => "the leader cannot reach a majority of the voters",
    };
    message.into()
}

fn engine_config(options: &Options, identity: &NodeIdentity) -> Result<Arc<Config>, Error> {
    let to_millis = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
    let config = Config {
        cluster_name: identity.cluster_id.to_string(),
        heartbeat_interval: to_millis(options.heartbeat_interval),
        election_timeout_min: to_millis(options.election_min),
        election_timeout_max: to_millis(options.election_max),
        install_snapshot_timeout: to_millis(Duration::from_secs(60)),
        max_payload_entries: transport::MAX_ENTRIES_PER_MESSAGE,
        max_append_entries: Some(1024),
        snapshot_policy: openraft::SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: options.keep_entries,
        enable_pre_vote: Some(true),
        broadcast_submitted_on_append: Some(true),
        // Otherwise a former leader campaigns without a pre-vote when it restarts, which deposes its successor.
        enable_leader_restore: Some(false),
        ..Config::default()
    };
    config.validate().map(Arc::new).map_err(|e| Error::Engine(e.to_string()))
}
