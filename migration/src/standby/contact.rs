//! Tracks whether the owner of a volume is reachable during a round, which is one update of the standby copies of an
//! instance group. A round that waits for the owner does not count towards the limit of concurrent rounds, and the wait
//! does not count as transfer time.
//!
//! The owner is probed directly, because its health in the cluster state changes late, and not at all without a leader.

use std::time::Duration;

use basalt_model::NodeId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::context::Context;

/// Interval between two probes, and the time limit of each. Most rounds end before the first probe.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// After an outage of this length, TCP's retransmission backoff may stall a transfer for the same time again.
const LONG_OUTAGE: Duration = Duration::from_secs(8);

/// The reachability of the owner during one round.
#[derive(Debug)]
pub(super) struct Contact {
    pub(super) owner: NodeId,
    outages: Mutex<Outages>,
}

#[derive(Debug, Default)]
struct Outages {
    /// Start of the current outage.
    current_started_at: Option<Instant>,
    /// Total length of the earlier outages.
    earlier_total: Duration,
}

impl Contact {
    pub(super) fn new(owner: NodeId) -> Self {
        Contact { owner, outages: Mutex::default() }
    }

    pub(super) fn is_owner_unreachable(&self) -> bool {
        self.outages.lock().current_started_at.is_some()
    }

    /// Total time for which the owner was unreachable during the round.
    pub(super) fn outage_time(&self) -> Duration {
        let outages = self.outages.lock();
        outages.earlier_total + outages.current_started_at.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Records the result of a probe that began at `probe_started_at`. Returns the length of the outage that the probe
    /// has ended, or zero.
    pub(super) fn record_probe(&self, has_answered: bool, probe_started_at: Instant) -> Duration {
        let mut outages = self.outages.lock();
        if !has_answered {
            outages.current_started_at.get_or_insert(probe_started_at);
            return Duration::ZERO;
        }
        let outage_length = outages.current_started_at.take().map_or(Duration::ZERO, |since| since.elapsed());
        outages.earlier_total += outage_length;
        outage_length
    }

    async fn probe(&self, ctx: &Context) -> Duration {
        let started_at = Instant::now();
        let link = ctx.transfer_context.transport.link(self.owner);
        // Without a leader, the owner counts as unreachable: it sends data only after a confirmation by a quorum, which
        // requires a leader.
        let has_leader = !ctx.cluster.raft_status().is_view_stale;
        let has_answered = has_leader && matches!(timeout(PROBE_INTERVAL, link.open()).await, Ok(Ok(_)));
        self.record_probe(has_answered, started_at)
    }

    /// Probes the owner during a transfer. Returns when the transfer should be restarted: a long outage has ended, and
    /// `may_restart` is set.
    pub(super) async fn until_restart_is_due(&self, ctx: &Context, may_restart: bool) {
        loop {
            sleep(PROBE_INTERVAL).await;
            if self.probe(ctx).await >= LONG_OUTAGE && may_restart {
                return;
            }
        }
    }

    /// Waits for the end of an outage, after a failed transfer. Returns whether there was an outage, which would
    /// explain the failure.
    pub(super) async fn wait_out_outage(&self, ctx: &Context) -> bool {
        self.probe(ctx).await;
        while self.is_owner_unreachable() {
            sleep(PROBE_INTERVAL).await;
            self.probe(ctx).await;
        }
        !self.outage_time().is_zero()
    }
}
