//! Ports (traits) through which the API, the agent and the controllers access the cluster. They are implemented by
//! `basalt-raft`, by its `testing` module, which applies commands without consensus, and by the simulation.

use std::fmt;
use std::time::Duration;

use async_trait::async_trait;

use crate::{Applied, Command, NodeId, Rejected, StateView, Version};

/// Reason why a command was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The state machine refused the command: nothing changed, on any replica.
    #[error(transparent)]
    Rejected(#[from] Rejected),
    /// The command certainly did not enter the log: this member cannot reach a leader, or the leader has no quorum.
    #[error("the cluster has no leader that can be reached from here: {0}")]
    NoLeader(String),
    /// The command may or may not have been applied. Do a linearizable read before making decisions based on the
    /// outcome.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    /// The log of this member or of the leader cannot be written (disk full, I/O error). The command was not applied.
    #[error("the replicated log cannot be written: {0}")]
    Storage(String),
}

/// Reason why a linearizable read failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("no quorum confirms the state: {0}")]
pub struct ReadError(pub String);

/// State of the Raft group, as seen by this member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftStatus {
    /// This member's id.
    pub local_id: NodeId,
    pub leader: Option<NodeId>,
    pub term: u64,
    pub voters: Vec<NodeId>,
    pub learners: Vec<NodeId>,
    /// Time since this member last heard from a leader with a quorum (on the leader: since the last quorum of
    /// acknowledgements).
    pub since_leader_contact: Option<Duration>,
    /// Whether [`Cluster::view`] may return an old state, because there is no leader, or the leader has been silent for
    /// longer than an election timeout.
    pub is_view_stale: bool,
    /// Index of the last log entry known to this member.
    pub last_log_index: u64,
    /// Index of the last applied entry.
    pub applied_index: Version,
}

/// The replicated state, as seen by every service.
#[async_trait]
pub trait Cluster: Send + Sync + fmt::Debug {
    /// Proposes a command from any member; forwards it to the leader if necessary. Returns once the command is
    /// committed, applied on the leader, and applied on this member, so that [`Cluster::view`] shows it. If the call is
    /// cancelled, the outcome is unknown.
    async fn propose(&self, command: Command) -> Result<Applied, ProposeError>;

    /// Returns the local replica's state. Never waits; the state may be old.
    fn view(&self) -> StateView;

    /// Returns a state that is no older than the call. Use it to make decisions.
    async fn linearizable(&self) -> Result<StateView, ReadError>;

    /// Waits until the local replica has applied something after `version`. Cancel-safe.
    async fn changed_since(&self, version: Version) -> StateView;

    /// Like [`Cluster::changed_since`], but need not return for commands about single instances. Such commands are by
    /// far the most frequent, and waking tasks that have no interest in them would increase their latency.
    async fn settings_changed_since(&self, version: Version) -> StateView {
        self.changed_since(version).await
    }

    /// Returns the state of the Raft group, as seen by this member.
    fn raft_status(&self) -> RaftStatus;
}

/// Load of a member, as reported to the leader in the last heartbeat.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Load {
    /// Time since the last heartbeat.
    pub heartbeat_age: Duration,
    /// 1-minute load average.
    pub load1: f64,
    /// Available memory in bytes (`MemAvailable`).
    pub memory_available: u64,
    /// Further bytes that ZFS uses as a cache, and gives back when they are needed.
    pub zfs_cache_bytes: u64,
    /// Free bytes by pool name.
    pub pool_free_bytes: std::collections::BTreeMap<String, u64>,
    /// Time since the host booted.
    pub uptime: Duration,
}

/// Last heartbeat, load and free capacity of members. Held in the leader's memory, never in the log.
pub trait Liveness: Send + Sync {
    /// Returns `None` if this leader has not heard from the member since its election.
    fn load(&self, node: NodeId) -> Option<Load>;
}
