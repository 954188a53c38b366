//! Restarts the Raft group with one voter, to recover a cluster that has lost its majority. It writes a snapshot whose
//! term and index are far beyond any that the old group can have reached, so that the snapshot replaces the logs of all
//! members. See [`crate::history`].
//!
//! The consensus engine drops the entries before that snapshot when it starts. The other members are added as learners
//! once this member leads.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use basalt_model::{ClusterState, NodeId};
use openraft::Membership;
use openraft::impls::BasicNode;
use openraft::vote::RaftLeaderId;

use super::replay::replay;
use super::{recovery, snapshot};
use crate::types::{LogId, SnapshotMeta, StoredMembership, Vote};
use crate::{Error, history};

/// Makes `local_id` the only voter. `state` is the state at the entry with this `term` and `index`. The caller holds
/// the directory's lock.
pub(crate) fn make_only_voter(
    dir: &Path,
    local_id: NodeId,
    term: u64,
    index: u64,
    state: &ClusterState,
) -> Result<(), Error> {
    let log = replay(dir)?;
    let term = log.content.hard_state.vote.map_or(term, |vote| vote.leader_id.term.max(term));
    let vote = Vote::new(history::leap_past_old_group(term), local_id.0);
    let last_log_id = Some(LogId::new(vote.leader_id.to_committed(), history::leap_past_old_group(index)));
    let addr = state.members.get(&local_id).map(|member| member.announced.cluster_address.clone()).unwrap_or_default();
    let membership =
        Membership::new(vec![BTreeSet::from([local_id.0])], BTreeMap::from([(local_id.0, BasicNode { addr })]));
    let membership = membership.map_err(|error| Error::Engine(error.to_string()))?;
    // Write the vote first: a member's term must never be below that of its last entry.
    recovery::append_vote(&log.current.path, vote)?;
    let meta = SnapshotMeta { last_log_id, last_membership: StoredMembership::new(last_log_id, membership) };
    snapshot::write(dir, &meta, state).map(drop).map_err(Error::io("write the snapshot in", dir))
}
