//! The node's own metrics. Names include the unit. Metrics are registered with the given registry, never globally.

mod failover;

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_model::{ClusterState, InstanceId, PoolName};
use prometheus::{Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGaugeVec, Opts, Registry};

pub use failover::FailoverMetrics;

fn counter(registry: &Registry, name: &str, help: &str) -> prometheus::Result<IntCounter> {
    let counter = IntCounter::new(name, help)?;
    registry.register(Box::new(counter.clone()))?;
    Ok(counter)
}

fn seconds(registry: &Registry, name: &str, help: &str) -> prometheus::Result<Histogram> {
    let histogram = Histogram::with_opts(HistogramOpts::new(name, help))?;
    registry.register(Box::new(histogram.clone()))?;
    Ok(histogram)
}

fn buckets(registry: &Registry, name: &str, help: &str, bounds: &[f64]) -> prometheus::Result<Histogram> {
    let histogram = Histogram::with_opts(HistogramOpts::new(name, help).buckets(bounds.to_vec()))?;
    registry.register(Box::new(histogram.clone()))?;
    Ok(histogram)
}

/// Counters of the agent.
#[derive(Debug, Clone)]
pub struct AgentMetrics {
    pub passes: IntCounter,
    pub pass_seconds: Histogram,
    pub steps: IntCounter,
    pub failures: IntCounter,
    pub deferred: IntCounter,
    pub orphans: IntCounter,
    pub move_rounds: Histogram,
    pub move_downtime: Histogram,
    standby_age: IntGaugeVec,
}

/// Upper bounds for seconds without a guest, and for numbers of rounds.
const DOWNTIMES: [f64; 10] = [0.1, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0];
const ROUNDS: [f64; 6] = [1.0, 2.0, 3.0, 4.0, 8.0, 16.0];

impl AgentMetrics {
    /// Creates and registers the metrics.
    ///
    /// # Errors
    /// A name is already registered: two agents share one registry.
    pub fn register(registry: &Registry) -> prometheus::Result<Self> {
        let counter = |name, help| counter(registry, name, help);
        let standby_age = IntGaugeVec::new(
            Opts::new("basalt_standby_age_seconds", "Age of each standby copy that this member keeps."),
            &["project", "name"],
        )?;
        registry.register(Box::new(standby_age.clone()))?;
        Ok(AgentMetrics {
            standby_age,
            passes: counter("basalt_agent_passes_total", "Full passes over this host.")?,
            pass_seconds: seconds(registry, "basalt_agent_pass_seconds", "Duration of a full pass over this host.")?,
            steps: counter("basalt_agent_steps_total", "Steps carried out on this host.")?,
            failures: counter("basalt_agent_step_failures_total", "Steps that failed and were reported.")?,
            deferred: counter("basalt_agent_deferred_total", "Passes deferred to a later retry.")?,
            orphans: counter("basalt_agent_orphans_total", "Instances removed because they are not placed here.")?,
            move_rounds: buckets(
                registry,
                "basalt_migration_rounds",
                "Copies of the volume of each running instance that was moved here, before it was stopped or paused.",
                &ROUNDS,
            )?,
            move_downtime: buckets(
                registry,
                "basalt_migration_downtime_seconds",
                "Time from the stop of each such instance at its old home to its start here.",
                &DOWNTIMES,
            )?,
        })
    }
}

impl AgentMetrics {
    /// Takes over how old this member's standby copies are.
    pub(crate) fn set_standby_ages(&self, view: &ClusterState, ages: &BTreeMap<InstanceId, Duration>) {
        self.standby_age.reset();
        for (id, age) in ages {
            let Some(instance) = view.instances.get(id) else { continue };
            let labels = [instance.project.as_str(), instance.name.as_str()];
            self.standby_age.with_label_values(&labels).set(i64::try_from(age.as_secs()).unwrap_or(i64::MAX));
        }
    }
}

/// Counters of the leader's scheduler. Members that do not lead add nothing.
#[derive(Debug, Clone)]
pub struct SchedulerMetrics {
    pub passes: IntCounter,
    pub pass_seconds: Histogram,
    pub placed: IntCounter,
    pub refused: IntCounter,
    pub failures: IntCounter,
}

impl SchedulerMetrics {
    /// Creates and registers the metrics.
    ///
    /// # Errors
    /// A name is already registered: two members share one registry.
    pub fn register(registry: &Registry) -> prometheus::Result<Self> {
        let counter = |name, help| counter(registry, name, help);
        Ok(SchedulerMetrics {
            passes: counter("basalt_scheduler_passes_total", "Passes with instances waiting for placement.")?,
            pass_seconds: seconds(
                registry,
                "basalt_scheduler_pass_seconds",
                "Duration of a scheduler pass, including its proposals.",
            )?,
            placed: counter("basalt_scheduler_placed_total", "Instances that waited for a member and got one.")?,
            refused: counter("basalt_scheduler_refused_total", "Instances for which no suitable member was found.")?,
            failures: counter("basalt_scheduler_failures_total", "Decisions that could not be committed.")?,
        })
    }
}

/// Counters of the leader's network controller. Members that do not lead add nothing.
#[derive(Debug, Clone)]
pub struct NetworkMetrics {
    pub passes: IntCounter,
    pub pass_seconds: Histogram,
    pub transactions: IntCounter,
    pub refusals: IntCounter,
    pub repairs: RepairMetrics,
}

/// Rows of logical networks that were changed from outside and then repaired, by fault.
#[derive(Debug, Clone)]
pub struct RepairMetrics {
    pub missing: IntCounter,
    pub altered: IntCounter,
    pub reference: IntCounter,
    pub surplus: IntCounter,
}

impl NetworkMetrics {
    /// Creates and registers the metrics.
    ///
    /// # Errors
    /// A name is already registered: two members share one registry.
    pub fn register(registry: &Registry) -> prometheus::Result<Self> {
        let counter = |name, help| counter(registry, name, help);
        let repairs = IntCounterVec::new(
            Opts::new("basalt_network_repairs_total", "Northbound rows repaired after changes from outside, by fault."),
            &["fault"],
        )?;
        registry.register(Box::new(repairs.clone()))?;
        let repairs = |fault: &str| repairs.get_metric_with_label_values(&[fault]);
        Ok(NetworkMetrics {
            passes: counter("basalt_network_passes_total", "Comparisons of logical networks with the database.")?,
            pass_seconds: seconds(
                registry,
                "basalt_network_pass_seconds",
                "Duration of a comparison of logical networks, including its transactions.",
            )?,
            transactions: counter("basalt_network_transactions_total", "Northbound transactions that were committed.")?,
            refusals: counter("basalt_network_refusals_total", "Northbound transactions that the database refused.")?,
            repairs: RepairMetrics {
                missing: repairs("missing")?,
                altered: repairs("altered")?,
                reference: repairs("reference")?,
                surplus: repairs("surplus")?,
            },
        })
    }
}

/// Figures of this member's storage pools, by pool.
#[derive(Debug, Clone)]
pub struct PoolMetrics {
    size: IntGaugeVec,
    free: IntGaugeVec,
    growth: IntGaugeVec,
    healthy: IntGaugeVec,
    unknown: IntGaugeVec,
}

impl PoolMetrics {
    /// Creates and registers the metrics.
    ///
    /// # Errors
    /// A name is already registered: two members share one registry.
    pub fn register(registry: &Registry) -> prometheus::Result<Self> {
        let gauge = |name: &str, help: &str| -> prometheus::Result<IntGaugeVec> {
            let gauge = IntGaugeVec::new(Opts::new(name, help), &["pool"])?;
            registry.register(Box::new(gauge.clone()))?;
            Ok(gauge)
        };
        Ok(PoolMetrics {
            size: gauge("basalt_storage_pool_size_bytes", "Size of the storage pool on this member.")?,
            free: gauge("basalt_storage_pool_free_bytes", "Free space of the storage pool on this member.")?,
            growth: gauge(
                "basalt_storage_pool_growth_bytes_per_second",
                "By how much the free space has shrunk in each second of the last hours.",
            )?,
            healthy: gauge("basalt_storage_pool_healthy", "1 when the disks of the storage pool have no fault.")?,
            unknown: gauge("basalt_storage_pool_unknown_volumes", "Volumes that the cluster does not know.")?,
        })
    }

    pub(crate) fn set_space(&self, pool: &PoolName, (free, total): (u64, u64), growth: u64) {
        for (gauge, bytes) in [(&self.free, free), (&self.size, total), (&self.growth, growth)] {
            gauge.with_label_values(&[pool.as_str()]).set(i64::try_from(bytes).unwrap_or(i64::MAX));
        }
    }

    pub(crate) fn set_health(&self, pool: &PoolName, healthy: bool, unknown: usize) {
        self.healthy.with_label_values(&[pool.as_str()]).set(healthy.into());
        self.unknown.with_label_values(&[pool.as_str()]).set(i64::try_from(unknown).unwrap_or(i64::MAX));
    }

    /// Removes the figures of a pool that is no longer here.
    pub(crate) fn forget(&self, pool: &PoolName) {
        for gauge in [&self.size, &self.free, &self.growth, &self.healthy, &self.unknown] {
            // It has none if the pool was never measured.
            let _ = gauge.remove_label_values(&[pool.as_str()]);
        }
    }
}

/// Counters of this member's scheduled backups, and the last trial restore from each target.
#[derive(Debug, Clone)]
pub struct BackupMetrics {
    pub runs: IntCounter,
    pub failures: IntCounter,
    pub bytes: IntCounter,
    verified: IntGaugeVec,
    verified_at: IntGaugeVec,
}

impl BackupMetrics {
    /// Creates and registers the metrics.
    ///
    /// # Errors
    /// A name is already registered: two members share one registry.
    pub fn register(registry: &Registry) -> prometheus::Result<Self> {
        let counter = |name, help| counter(registry, name, help);
        let gauge = |name: &str, help: &str| -> prometheus::Result<IntGaugeVec> {
            let gauge = IntGaugeVec::new(Opts::new(name, help), &["target"])?;
            registry.register(Box::new(gauge.clone()))?;
            Ok(gauge)
        };
        Ok(BackupMetrics {
            runs: counter("basalt_backup_runs_total", "Backups that this member has sent to targets, or tried to.")?,
            failures: counter("basalt_backup_failures_total", "Those that failed.")?,
            bytes: counter("basalt_backup_stored_bytes_total", "Bytes that they take in the targets.")?,
            verified: gauge("basalt_backup_verified", "1 when the last trial restore from the target succeeded.")?,
            verified_at: gauge("basalt_backup_verified_timestamp_seconds", "Time of that trial restore.")?,
        })
    }

    /// Takes over the results of the last trial restores.
    pub(crate) fn tell(&self, view: &ClusterState) {
        self.verified.reset();
        self.verified_at.reset();
        for vault in view.vaults.values() {
            if let Some(verified) = &vault.verified {
                let at = i64::try_from(verified.at.secs()).unwrap_or(i64::MAX);
                self.verified.with_label_values(&[vault.name.as_str()]).set(verified.failed.is_none().into());
                self.verified_at.with_label_values(&[vault.name.as_str()]).set(at);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::vault::{Vault, Verified};
    use basalt_model::{Timestamp, testing};

    use super::*;

    /// Dashboards and alerts depend on these names.
    #[test]
    fn names_are_what_they_were() {
        let registry = Registry::new();
        let agent = AgentMetrics::register(&registry).unwrap();
        SchedulerMetrics::register(&registry).unwrap();
        NetworkMetrics::register(&registry).unwrap();
        FailoverMetrics::register(&registry).unwrap();
        let (pools, pool) = (PoolMetrics::register(&registry).unwrap(), PoolName::new("default").unwrap());
        pools.set_space(&pool, (1, 2), 0);
        pools.set_health(&pool, true, 0);
        let backups = BackupMetrics::register(&registry).unwrap();
        let mut state = ClusterState::default();
        let verified = Some(Verified { at: Timestamp(1), what: String::new(), failed: None });
        let vault = Vault { verified, ..testing::vault("nas") };
        state.vaults.insert(vault.name.clone(), vault);
        backups.tell(&state);
        let instance = testing::instance("web");
        let ages = [(instance.id, Duration::from_secs(5))].into();
        state.instances.insert(instance.id, instance);
        agent.set_standby_ages(&state, &ages);
        let names: Vec<String> = registry.gather().iter().map(|family| family.name().to_owned()).collect();
        let golden = [
            "basalt_agent_deferred_total",
            "basalt_agent_orphans_total",
            "basalt_agent_pass_seconds",
            "basalt_agent_passes_total",
            "basalt_agent_step_failures_total",
            "basalt_agent_steps_total",
            "basalt_backup_failures_total",
            "basalt_backup_runs_total",
            "basalt_backup_stored_bytes_total",
            "basalt_backup_verified",
            "basalt_backup_verified_timestamp_seconds",
            "basalt_failover_downtime_seconds",
            "basalt_failover_takeovers_total",
            "basalt_migration_downtime_seconds",
            "basalt_migration_rounds",
            "basalt_network_pass_seconds",
            "basalt_network_passes_total",
            "basalt_network_refusals_total",
            "basalt_network_repairs_total",
            "basalt_network_transactions_total",
            "basalt_scheduler_failures_total",
            "basalt_scheduler_pass_seconds",
            "basalt_scheduler_passes_total",
            "basalt_scheduler_placed_total",
            "basalt_scheduler_refused_total",
            "basalt_standby_age_seconds",
            "basalt_storage_pool_free_bytes",
            "basalt_storage_pool_growth_bytes_per_second",
            "basalt_storage_pool_healthy",
            "basalt_storage_pool_size_bytes",
            "basalt_storage_pool_unknown_volumes",
        ];
        assert_eq!(names, golden);
        pools.forget(&pool);
        assert!(registry.gather().iter().all(|family| !family.name().contains("storage_pool")));
    }
}
