//! Prometheus metrics of the Raft group.

use prometheus::{Histogram, HistogramOpts, IntCounter, IntGauge, Registry};

/// The metrics of the Raft group. Their names are a public interface, which the test below keeps from changing.
#[derive(Debug, Clone)]
pub(crate) struct Metrics {
    pub(crate) term: IntGauge,
    pub(crate) leader: IntGauge,
    pub(crate) is_leader: IntGauge,
    pub(crate) applied_index: IntGauge,
    pub(crate) last_log_index: IntGauge,
    pub(crate) log_entries: IntGauge,
    pub(crate) voters: IntGauge,
    pub(crate) learners: IntGauge,
    pub(crate) leader_changes: IntCounter,
    pub(crate) snapshots: IntCounter,
    pub(crate) snapshot_failures: IntCounter,
    pub(crate) proposals_failed: IntCounter,
    pub(crate) commit_seconds: Histogram,
    pub(crate) fsync_seconds: Histogram,
}

impl Metrics {
    pub(crate) fn register(registry: &Registry) -> prometheus::Result<Self> {
        let register_gauge = |name: &str, help: &str| -> prometheus::Result<IntGauge> {
            let gauge = IntGauge::new(name, help)?;
            registry.register(Box::new(gauge.clone()))?;
            Ok(gauge)
        };
        let register_counter = |name: &str, help: &str| -> prometheus::Result<IntCounter> {
            let counter = IntCounter::new(name, help)?;
            registry.register(Box::new(counter.clone()))?;
            Ok(counter)
        };
        let register_histogram = |name: &str, help: &str| -> prometheus::Result<Histogram> {
            // 16 buckets that double from 0.1 ms to about 3 s.
            let buckets = prometheus::exponential_buckets(0.000_1, 2.0, 16)?;
            let histogram = Histogram::with_opts(HistogramOpts::new(name, help).buckets(buckets))?;
            registry.register(Box::new(histogram.clone()))?;
            Ok(histogram)
        };
        Ok(Metrics {
            term: register_gauge("basalt_raft_term", "Current Raft term, as seen by this member.")?,
            leader: register_gauge("basalt_raft_leader", "Node id of the leader; 0 when none is known.")?,
            is_leader: register_gauge(
                "basalt_raft_is_leader",
                "1 when this member is the leader and a majority responds to it.",
            )?,
            applied_index: register_gauge(
                "basalt_raft_applied_index",
                "Index of the last entry applied on this member.",
            )?,
            last_log_index: register_gauge(
                "basalt_raft_last_log_index",
                "Index of the last entry in this member's log.",
            )?,
            log_entries: register_gauge(
                "basalt_raft_log_entries",
                "Entries in this member's log that are not purged.",
            )?,
            voters: register_gauge("basalt_raft_voters", "Members that vote.")?,
            learners: register_gauge("basalt_raft_learners", "Non-voting members.")?,
            leader_changes: register_counter(
                "basalt_raft_leader_changes_total",
                "Leader changes seen by this member.",
            )?,
            snapshots: register_counter("basalt_raft_snapshots_total", "Snapshots written by this member.")?,
            snapshot_failures: register_counter(
                "basalt_raft_snapshot_failures_total",
                "Snapshots that could not be written.",
            )?,
            proposals_failed: register_counter(
                "basalt_raft_proposals_failed_total",
                "Proposals from this member that were not acknowledged (rejections by apply are responses and \
                 are not counted).",
            )?,
            commit_seconds: register_histogram("basalt_raft_commit_seconds", "Time from proposal to local apply.")?,
            fsync_seconds: register_histogram("basalt_raft_fsync_seconds", "Time to write and sync one group commit.")?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Dashboards and alerts depend on these names.
    #[test]
    fn names_are_stable() {
        let registry = Registry::new();
        Metrics::register(&registry).unwrap();
        let names: Vec<String> = registry.gather().iter().map(|family| family.name().to_owned()).collect();
        let golden = [
            "basalt_raft_applied_index",
            "basalt_raft_commit_seconds",
            "basalt_raft_fsync_seconds",
            "basalt_raft_is_leader",
            "basalt_raft_last_log_index",
            "basalt_raft_leader",
            "basalt_raft_leader_changes_total",
            "basalt_raft_learners",
            "basalt_raft_log_entries",
            "basalt_raft_proposals_failed_total",
            "basalt_raft_snapshot_failures_total",
            "basalt_raft_snapshots_total",
            "basalt_raft_term",
            "basalt_raft_voters",
        ];
        assert_eq!(names, golden);
        assert!(Metrics::register(&registry).is_err(), "one member, one registry");
    }
}
