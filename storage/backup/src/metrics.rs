//! Metrics of scheduled backups.

use basalt_model::{BackupTargetName, ClusterState, InstanceId, NodeId, Timestamp, VolumeId};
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
    succeeded_at: IntGaugeVec,
}

impl BackupMetrics {
    /// Creates and registers the metrics.
    ///
    /// # Errors
    /// A name is already registered: two members share one registry.
    pub fn register(registry: &Registry) -> prometheus::Result<Self> {
        let counter = |name, help| counter(registry, name, help);
        let gauge = |name: &str, help: &str, labels: &[&str]| -> prometheus::Result<IntGaugeVec> {
            let gauge = IntGaugeVec::new(Opts::new(name, help), labels)?;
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
            verified: gauge(
                "basalt_backup_verified",
                "1 when the last trial restore of each instance and volume from the target succeeded.",
                &["target"],
            )?,
            verified_at: gauge(
                "basalt_backup_verified_timestamp_seconds",
                "Time of the last trial restore from the target.",
                &["target"],
            )?,
            succeeded_at: gauge(
                "basalt_backup_last_success_timestamp_seconds",
                "Time of the last successful backup of an instance or volume on this member, or else of its creation.",
                &["target", "project", "name"],
            )?,
        })
    }

    /// Takes over the results of the last backups and trial restores.
    pub fn notify(&self, view: &ClusterState, me: NodeId) {
        self.succeeded_at.reset();
        self.verified.reset();
        self.verified_at.reset();
        for backup_target in view.backup_targets.values() {
            if let Some(verified) = &backup_target.verified {
                let at = i64::try_from(verified.at.secs()).unwrap_or(i64::MAX);
                self.verified
                    .with_label_values(&[backup_target.name.as_str()])
                    .set(view.failed_trials(backup_target).is_empty().into());
                self.verified_at.with_label_values(&[backup_target.name.as_str()]).set(at);
            }
            for source in view.backup_sources(me, &backup_target.name) {
                self.set_last_success(view, source, &backup_target.name);
            }
        }
    }

    fn set_last_success(&self, view: &ClusterState, source: VolumeId, target: &BackupTargetName) {
        let (project, name, created_at) = match (view.instances.get(&InstanceId(source.0)), view.volumes.get(&source)) {
            (Some(instance), _) => (&instance.project, instance.name.to_string(), instance.created_at),
            (None, Some(volume)) => (&volume.project, format!("{}/{}", volume.pool, volume.name), volume.created_at),
            (None, None) => return,
        };
        let newest = view.series.get(&(source, target.clone())).map(|series| series.newest);
        let at = newest.filter(|at| *at != Timestamp::NEVER).unwrap_or(created_at);
        let gauge = self.succeeded_at.with_label_values(&[target.as_str(), project.as_str(), name.as_str()]);
        gauge.set(i64::try_from(at.secs()).unwrap_or(i64::MAX));
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::backup_target::Series;
    use basalt_model::testing;

    use super::*;

    #[test]
    fn the_age_counts_from_the_last_success_or_else_from_the_creation() {
        let metrics = BackupMetrics::register(&Registry::new()).unwrap();
        let (mut state, mut web) = (ClusterState::default(), testing::instance("web"));
        let (source, nas) = (VolumeId::from(web.id), BackupTargetName::new("nas").unwrap());
        web.created_at = Timestamp(5_000_000);
        state.instances.insert(web.id, web);
        for (newest, seconds) in [(Timestamp::NEVER, 5), (Timestamp(9_000_000), 9)] {
            state.series.insert((source, nas.clone()), Series { newest, ..Series::new(source) });
            metrics.set_last_success(&state, source, &nas);
            assert_eq!(metrics.succeeded_at.with_label_values(&["nas", "default", "web"]).get(), seconds);
        }
    }
}
