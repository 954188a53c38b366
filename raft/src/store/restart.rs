//! Restarts the group with one voter, by a snapshot that lies far beyond the log: see [`crate::history`].
//!
//! The engine drops the entries before that snapshot when it starts, and adds the other members as learners when it leads.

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

/// Makes `me` the only voter. `state` is the state at the entry with this `term` and `index`. The caller holds the
/// directory's lock.
pub(crate) fn make_only_voter(
    dir: &Path,
    me: NodeId,
    term: u64,
    index: u64,
    state: &ClusterState,
) -> Result<(), Error> {
    let log = replay(dir)?;
    let term = log.content.hard_state.vote.map_or(term, |vote| vote.leader_id.term.max(term));
    let vote = Vote::new(history::leap_past_old_group(term), me.0);
    let last = Some(LogId::new(vote.leader_id.to_committed(), history::leap_past_old_group(index)));
    let addr = state.members.get(&me).map(|member| member.announced.cluster_address.clone()).unwrap_or_default();
    let group = Membership::new(vec![BTreeSet::from([me.0])], BTreeMap::from([(me.0, BasicNode { addr })]));
    let group = group.map_err(|error| Error::Engine(error.to_string()))?;
    // The vote first: a member's term must never be below that of its last entry.
    recovery::append_vote(&log.current.path, vote)?;
    let meta = SnapshotMeta { last_log_id: last, last_membership: StoredMembership::new(last, group) };
    snapshot::write(dir, &meta, state).map(drop).map_err(Error::io("write the snapshot in", dir))
}
