//! Members that are about to be removed from the group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Members whose removal was requested from this leader, with the time of the request. The lock around this value is
/// held during membership changes. It is also held from the check that a member has no vote until its removal is in the
/// log, so that the member cannot regain a vote.
#[derive(Debug, Default)]
pub(crate) struct PendingRemovals(BTreeMap<u64, Instant>);

/// How long a request for removal is valid; each attempt renews it. After this time, either the requester has given up
/// and the member may vote again, or the member has been removed and has learned of it.
const REMOVAL_VALIDITY: Duration = Duration::from_secs(4);

impl PendingRemovals {
    pub(crate) fn add(&mut self, id: u64) {
        self.0.insert(id, Instant::now());
    }

    /// Returns the members whose removal request is still valid.
    pub(crate) fn current(&self) -> BTreeSet<u64> {
        self.0.iter().filter(|(_, requested_at)| requested_at.elapsed() < REMOVAL_VALIDITY).map(|(id, _)| *id).collect()
    }
}
