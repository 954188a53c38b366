//! Metrics of scheduled backups.

use basalt_model::ClusterState;
use basalt_runtime::metrics::counter;
use prometheus::{IntCounter, IntGaugeVec, Opts, Registry};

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
            runs: counter(
                "basalt_backup_runs_total",
                "Backups that this member has sent, or attempted to send, to targets.",
            )?,
            failures: counter("basalt_backup_failures_total", "Those that failed.")?,
            bytes: counter("basalt_backup_stored_bytes_total", "Bytes that these backups occupy on the targets.")?,
            verified: gauge("basalt_backup_verified", "1 when the last trial restore from the target succeeded.")?,
            verified_at: gauge(
                "basalt_backup_verified_timestamp_seconds",
                "Time of the last trial restore from the target.",
            )?,
        })
    }

    /// Takes over the results of the last trial restores.
    pub fn notify(&self, view: &ClusterState) {
        self.verified.reset();
        self.verified_at.reset();
        for backup_target in view.backup_targets.values() {
            if let Some(verified) = &backup_target.verified {
                let at = i64::try_from(verified.at.secs()).unwrap_or(i64::MAX);
                self.verified.with_label_values(&[backup_target.name.as_str()]).set(verified.failed.is_none().into());
                self.verified_at.with_label_values(&[backup_target.name.as_str()]).set(at);
            }
        }
    }
}
