//! Metrics of the controllers.

use basalt_runtime::metrics::{counter, histogram_with_buckets, seconds_histogram};
use prometheus::{Histogram, IntCounter, IntCounterVec, Opts, Registry};

/// Counters of the leader's scheduler. They increase only while this member is the leader.
#[derive(Debug, Clone)]
pub struct SchedulerMetrics {
    pub passes: IntCounter,
    pub pass_seconds: Histogram,
    /// Instances that were placed on a member.
    pub placed_instances: IntCounter,
    /// Instances for which no suitable member was found.
    pub refused_instances: IntCounter,
    /// Placement decisions that could not be committed to the Raft log.
    pub failures: IntCounter,
}

impl SchedulerMetrics {
    /// Creates and registers the metrics.
    ///
    /// # Errors
    /// Fails if a metric's name is already registered, as when two members share one registry.
    pub fn register(registry: &Registry) -> prometheus::Result<Self> {
        let counter = |name, help| counter(registry, name, help);
        Ok(SchedulerMetrics {
            passes: counter("basalt_scheduler_passes_total", "Passes with instances waiting for placement.")?,
            pass_seconds: seconds_histogram(
                registry,
                "basalt_scheduler_pass_seconds",
                "Duration of a scheduler pass, including its proposals.",
            )?,
            placed_instances: counter(
                "basalt_scheduler_placed_total",
                "Pending instances that were placed on a member.",
            )?,
            refused_instances: counter(
                "basalt_scheduler_refused_total",
                "Instances for which no suitable member was found.",
            )?,
            failures: counter("basalt_scheduler_failures_total", "Decisions that could not be committed.")?,
        })
    }
}

/// Counters of the leader's network controller. They increase only while this member is the leader.
#[derive(Debug, Clone)]
pub struct NetworkMetrics {
    pub passes: IntCounter,
    pub pass_seconds: Histogram,
    pub transactions: IntCounter,
    /// Transactions that OVN's northbound database refused.
    pub refusals: IntCounter,
    pub repairs: RepairMetrics,
}

impl NetworkMetrics {
    /// Creates and registers the metrics.
    ///
    /// # Errors
    /// Fails if a metric's name is already registered, as when two members share one registry.
    pub fn register(registry: &Registry) -> prometheus::Result<Self> {
        let counter = |name, help| counter(registry, name, help);
        let repairs = IntCounterVec::new(
            Opts::new("basalt_network_repairs_total", "Northbound rows repaired after external changes, by fault."),
            &["fault"],
        )?;
        registry.register(Box::new(repairs.clone()))?;
        let repair_counter = |fault: &str| repairs.get_metric_with_label_values(&[fault]);
        Ok(NetworkMetrics {
            passes: counter("basalt_network_passes_total", "Comparisons of logical networks with the database.")?,
            pass_seconds: seconds_histogram(
                registry,
                "basalt_network_pass_seconds",
                "Duration of a comparison of logical networks, including its transactions.",
            )?,
            transactions: counter("basalt_network_transactions_total", "Northbound transactions that were committed.")?,
            refusals: counter("basalt_network_refusals_total", "Northbound transactions that the database refused.")?,
            repairs: RepairMetrics {
                missing_rows: repair_counter("missing")?,
                altered_rows: repair_counter("altered")?,
                wrong_references: repair_counter("reference")?,
                surplus_rows: repair_counter("surplus")?,
            },
        })
    }
}

/// Rows of OVN's northbound database that were repaired after an external change, by kind of fault.
#[derive(Debug, Clone)]
pub struct RepairMetrics {
    pub missing_rows: IntCounter,
    pub altered_rows: IntCounter,
    /// Rows with a missing or unwanted reference to another row.
    pub wrong_references: IntCounter,
    /// Rows that should not exist.
    pub surplus_rows: IntCounter,
}

/// Metrics of the instances that failed over while this member was the leader.
#[derive(Debug, Clone)]
pub struct FailoverMetrics {
    pub takeovers: IntCounter,
    pub downtime: Histogram,
}

impl FailoverMetrics {
    /// Creates and registers the metrics.
    ///
    /// # Errors
    /// Fails if a metric's name is already registered, as when two members share one registry.
    pub fn register(registry: &Registry) -> prometheus::Result<Self> {
        Ok(FailoverMetrics {
            takeovers: counter(
                registry,
                "basalt_failover_takeovers_total",
                "Instances failed over from lost members while this member was the leader.",
            )?,
            downtime: histogram_with_buckets(
                registry,
                "basalt_failover_downtime_seconds",
                "Time from the last heartbeat of the lost member to the start of each such instance elsewhere.",
                &DOWNTIME_BUCKETS,
            )?,
        })
    }
}

/// Histogram buckets for the downtime of a failover in seconds. The lost member's lease lasts for up to 20 seconds.
const DOWNTIME_BUCKETS: [f64; 9] = [5.0, 10.0, 15.0, 20.0, 25.0, 30.0, 45.0, 60.0, 300.0];
