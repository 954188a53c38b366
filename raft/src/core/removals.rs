//! Members that are about to be removed from the Raft group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// The ids of the members that this leader was asked to remove, each with the time of the request.
///
/// The leader keeps this value in a lock, which it holds during membership changes. For a removal, it holds the lock
/// from the moment when it checks that the member is not a voter until the removal is in the log, so that the member
/// cannot become a voter in between.
#[derive(Debug, Default)]
pub(crate) struct PendingRemovals(BTreeMap<u64, Instant>);

/// How long a request for removal is valid. Each retry of the request restarts this time. After this time, either the
/// requester has given up and the member may become a voter again, or the member has been removed and knows that.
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
