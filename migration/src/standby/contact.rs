//! Tracks whether a round can reach the owner of its volumes. A round that cannot holds no slot, and its wait does not
//! count as transfer time.
//!
//! The owner's health in the cluster state is unsuitable for this: it changes late, and not at all without a leader.

use std::time::Duration;

use basalt_model::NodeId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::context::Context;

/// Interval between two probes, and the time limit of each. Most rounds end before the first.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// After an outage of this length, TCP may take as long again to notice that it is over.
const LONG_OUTAGE: Duration = Duration::from_secs(8);

/// The contact of one round with the owner.
#[derive(Debug)]
pub(super) struct Contact {
    pub(super) owner: NodeId,
    outages: Mutex<Outages>,
}

#[derive(Debug, Default)]
struct Outages {
    /// Start of the present outage.
    since: Option<Instant>,
    /// Total length of the earlier outages.
    total: Duration,
}

impl Contact {
    pub(super) fn new(owner: NodeId) -> Self {
        Contact { owner, outages: Mutex::default() }
    }

    pub(super) fn is_lost(&self) -> bool {
        self.outages.lock().since.is_some()
    }

    /// How long the round has waited.
    pub(super) fn outage_time(&self) -> Duration {
        let outages = self.outages.lock();
        outages.total + outages.since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Records the result of a probe that began at `asked`. Returns the length of the outage that has ended with it.
    pub(super) fn record_probe(&self, has_answered: bool, asked: Instant) -> Duration {
        let mut outages = self.outages.lock();
        if !has_answered {
            outages.since.get_or_insert(asked);
            return Duration::ZERO;
        }
        let ended = outages.since.take().map_or(Duration::ZERO, |since| since.elapsed());
        outages.total += ended;
        ended
    }

    async fn probe(&self, ctx: &Context) -> Duration {
        let asked = Instant::now();
        let link = ctx.transfers.transport.link(self.owner);
        // The owner sends nothing that a quorum has not confirmed.
        let has_leader = !ctx.cluster.raft_status().stale;
        let has_answered = has_leader && matches!(timeout(PROBE_INTERVAL, link.open()).await, Ok(Ok(_)));
        self.record_probe(has_answered, asked)
    }

    /// Probes the owner during a transfer. Returns if the transfer should rather start over, because a long outage has
    /// ended and it `may_restart`.
    pub(super) async fn until_restart_is_due(&self, ctx: &Context, may_restart: bool) {
        loop {
            sleep(PROBE_INTERVAL).await;
            if self.probe(ctx).await >= LONG_OUTAGE && may_restart {
                return;
            }
        }
    }

    /// After a failed transfer: waits for the end of an outage. Returns whether there was one, which explains the failure.
    pub(super) async fn wait_out_outage(&self, ctx: &Context) -> bool {
        self.probe(ctx).await;
        while self.is_lost() {
            sleep(PROBE_INTERVAL).await;
            self.probe(ctx).await;
        }
        !self.outage_time().is_zero()
    }
}
