//! Metrics of live migrations and standby copies.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_model::{ClusterState, InstanceId};
use basalt_runtime::metrics::histogram_with_buckets;
use prometheus::{Histogram, IntCounter, IntGaugeVec, Opts, Registry};

/// Histogram buckets for the downtime in seconds.
const DOWNTIME_BUCKETS: [f64; 10] = [0.1, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0];

/// Histogram buckets for the number of precopy rounds.
const ROUND_BUCKETS: [f64; 6] = [1.0, 2.0, 3.0, 4.0, 8.0, 16.0];

/// Metrics of this member.
#[derive(Debug, Clone)]
pub struct Metrics {
    /// The agent's counter of failed steps. Failed migrations are added to it.
    pub(crate) failures: IntCounter,
    pub(crate) move_rounds: Histogram,
    pub(crate) move_downtime: Histogram,
    standby_age: IntGaugeVec,
}

impl Metrics {
    /// Creates and registers the metrics.
    pub fn register(registry: &Registry, failures: IntCounter) -> prometheus::Result<Self> {
        let standby_age = IntGaugeVec::new(
            Opts::new("basalt_standby_age_seconds", "Age of each standby copy that this member keeps."),
            &["project", "name"],
        )?;
        registry.register(Box::new(standby_age.clone()))?;
        Ok(Metrics {
            failures,
            standby_age,
            move_rounds: histogram_with_buckets(
                registry,
                "basalt_migration_rounds",
                "Precopy rounds for the volume of each running instance moved here, before it was stopped or paused.",
                &ROUND_BUCKETS,
            )?,
            move_downtime: histogram_with_buckets(
                registry,
                "basalt_migration_downtime_seconds",
                "Time from stopping each such instance on the source member to starting it here.",
                &DOWNTIME_BUCKETS,
            )?,
        })
    }

    /// Replaces the reported ages of this member's standby copies.
    pub fn set_standby_ages(&self, view: &ClusterState, ages: &BTreeMap<InstanceId, Duration>) {
        self.standby_age.reset();
        for (id, age) in ages {
            let Some(instance) = view.instances.get(id) else { continue };
            let labels = [instance.project.as_str(), instance.name.as_str()];
            self.standby_age.with_label_values(&labels).set(i64::try_from(age.as_secs()).unwrap_or(i64::MAX));
        }
    }
}
