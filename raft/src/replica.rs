//! A member's copy of the replicated state, read outside a running Raft group. It is used for backups, and to recover a
//! cluster that has lost its majority.

use std::collections::BTreeSet;

use basalt_model::{ClusterState, NodeId};
use serde::{Deserialize, Serialize};

use crate::handle::lock_directory;
use crate::store::{Log, latest, restart, snapshot};
use crate::{Error, NodeIdentity, Options};

/// How many member IDs a recovery skips. An ID below `next_node_id` that has no member in the state belongs to a
/// removed member, so members that joined after the copy was made count as removed.
const SKIPPED_MEMBER_IDS: u64 = 100;

/// The identity and the state that make a host a member. Serialised in backups.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Replica {
    pub identity: NodeIdentity,
    /// Term and index of the last entry in the Raft log.
    pub term: u64,
    pub index: u64,
    pub voters: BTreeSet<NodeId>,
    /// The state after the last entry, whether committed or not: a follower cannot tell whether an entry is committed,
    /// and the leader may already have reported its success to a client.
    pub state: ClusterState,
}

impl Replica {
    /// Reads the copy on disk, even while a member writes it. Returns `None` on an uninitialised host. Blocks on disk
    /// I/O.
    pub fn read(options: &Options) -> Result<Option<Self>, Error> {
        let Some(identity) = NodeIdentity::load(&options.identity_dir)? else { return Ok(None) };
        let (meta, state) = latest::read(&options.raft_dir)?;
        let (term, index) = meta.last_log_id.map_or((0, 0), |id| (id.committed_leader_id().term, id.index()));
        let voters = meta.last_membership.voter_ids().map(NodeId).collect();
        Ok(Some(Replica { identity, term, index, voters, state }))
    }

    /// Makes this host, from which the copy was just read, the only voter. After a crash, the host has either its old
    /// Raft group or the new one. Blocks on disk I/O.
    pub fn take_over_cluster(mut self, options: &Options) -> Result<(), Error> {
        let _lock = lock_directory(&options.raft_dir)?;
        self.become_only_voter(options)
    }

    /// Restores the copy on an uninitialised host, which becomes the only voter. After a crash, the host is either
    /// restored or still uninitialised. Blocks on disk I/O.
    pub fn restore(mut self, options: &Options) -> Result<(), Error> {
        if let Some(identity) = NodeIdentity::load(&options.identity_dir)? {
            return Err(Error::AlreadyMember(identity.cluster_id));
        }
        Log::create(&options.raft_dir, options.segment_bytes)?;
        let _lock = lock_directory(&options.raft_dir)?;
        snapshot::remove(&options.raft_dir)?;
        self.become_only_voter(options)?;
        self.identity.store(&options.identity_dir)
    }

    fn become_only_voter(&mut self, options: &Options) -> Result<(), Error> {
        self.state.next_node_id += SKIPPED_MEMBER_IDS;
        restart::make_only_voter(&options.raft_dir, self.identity.node_id, self.term, self.index, &self.state)
    }
}
