//! Notices: what members have recently reported to the leader about themselves, such as that they are shutting
//! down or are lagging behind. Notices are kept in memory only.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tokio::sync::watch;

/// How long a notice is valid. By then, the leader has acted on it, or can see whether the member has caught up.
const VALIDITY: Duration = Duration::from_secs(4);

/// The time at which each member, by id, last sent a notice of one kind.
#[derive(Debug, Default)]
pub(crate) struct Notices(watch::Sender<BTreeMap<u64, Instant>>);

impl Notices {
    pub(crate) fn add(&self, id: u64) {
        self.0.send_modify(|notices| {
            notices.insert(id, Instant::now());
        });
    }

    /// Returns the members whose notice is still valid.
    pub(crate) fn current(&self) -> BTreeSet<u64> {
        self.0.borrow().iter().filter(|(_, received_at)| received_at.elapsed() < VALIDITY).map(|(id, _)| *id).collect()
    }

    /// Returns a receiver that is woken by each notice.
    pub(crate) fn subscribe(&self) -> watch::Receiver<BTreeMap<u64, Instant>> {
        self.0.subscribe()
    }
}
