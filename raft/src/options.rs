//! Settings of the Raft group on this member.

use std::path::PathBuf;
use std::time::Duration;

/// Settings of [`crate::RaftCluster`].
#[derive(Debug, Clone)]
pub struct Options {
    /// Directory of the log and the snapshot.
    pub raft_dir: PathBuf,
    /// Directory of this member's private key, its certificates and its id.
    pub identity_dir: PathBuf,
    /// Heartbeat interval of a leader.
    pub heartbeat_interval: Duration,
    /// A follower starts an election after `election_max` without a leader. If that election fails, the next one
    /// follows after a random time between `election_min` and `election_max`.
    pub election_min: Duration,
    pub election_max: Duration,
    /// How long a proposal looks for a leader before it fails with `NoLeader`.
    pub leader_wait: Duration,
    /// How long to wait for the commit of a proposal that may already be in the log. After this time, the proposal
    /// fails with `Unknown`, because it may still take effect. Both this time and `leader_wait` are measured from the
    /// last contact with a leader.
    pub commit_wait: Duration,
    /// Number of entries that are applied between two snapshots.
    pub snapshot_entries: u64,
    /// Number of entries that are kept after a snapshot covers them, for members that lag.
    pub keep_entries: u64,
    /// Like `snapshot_entries`, in bytes. A snapshot is taken when either limit is reached. While the log exceeds four
    /// times this size, new commands wait until a snapshot has shortened the log.
    pub snapshot_bytes: u64,
    /// Like `keep_entries`, in bytes.
    pub keep_bytes: u64,
    /// Size of a log segment. Two segments are allocated in advance, so that votes can be written on a full disk.
    pub segment_bytes: u64,
    /// Interval at which the leader adjusts the membership of the Raft group to the members in the replicated state.
    pub reconcile_interval: Duration,
}

impl Options {
    /// The defaults: a lost leader is replaced in about half a second.
    pub fn new(raft_dir: impl Into<PathBuf>, identity_dir: impl Into<PathBuf>) -> Self {
        Options {
            raft_dir: raft_dir.into(),
            identity_dir: identity_dir.into(),
            heartbeat_interval: Duration::from_millis(100),
            election_min: Duration::from_millis(350),
            election_max: Duration::from_millis(500),
            leader_wait: Duration::from_secs(5),
            commit_wait: Duration::from_secs(3),
            snapshot_entries: 3000,
            keep_entries: 500,
            snapshot_bytes: 64 << 20,
            keep_bytes: 16 << 20,
            segment_bytes: 8 << 20,
            reconcile_interval: Duration::from_secs(1),
        }
    }
}
