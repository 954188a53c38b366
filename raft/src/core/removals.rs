//! Members that are about to be removed from the group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Members whose removal was requested from this leader, and when. The lock around this is held during membership
/// changes, and from the check that the member has no vote until its removal is in the log, so that it cannot regain
/// one.
#[derive(Debug, Default)]
pub(crate) struct PendingRemovals(BTreeMap<u64, Instant>);

/// Validity of a request for removal; each attempt renews it. After this time the requester has given up and the member
/// may vote again, or the member was removed and knows it.
const REMOVAL_VALIDITY: Duration = Duration::from_secs(4);

impl PendingRemovals {
    pub(crate) fn add(&mut self, id: u64) {
        self.0.insert(id, Instant::now());
    }

    /// Returns the members whose removal request is still valid.
    pub(crate) fn current(&self) -> BTreeSet<u64> {
        self.0.iter().filter(|(_, asked)| asked.elapsed() < REMOVAL_VALIDITY).map(|(id, _)| *id).collect()
    }
}
