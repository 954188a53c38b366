//! Metrics of scheduled backups. "Target" means a backup target. A backup is "good" unless it is known to be damaged.

mod last_good;

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_model::backup_target::CheckedContents;
use basalt_model::volume::Record;
use basalt_model::{ClusterState, NodeId, Timestamp};
use basalt_runtime::metrics::counter;
use parking_lot::Mutex;
use prometheus::{IntCounter, IntGaugeVec, Opts, Registry};

use last_good::SeriesKey;

/// Counters of this member's scheduled backups, and the last trial restore (a test of a backup) from each target.
#[derive(Debug, Clone)]
pub struct BackupMetrics {
    pub runs: IntCounter,
    pub failures: IntCounter,
    pub bytes: IntCounter,
    /// 1 if the last trial restores from a target succeeded.
    is_verified: IntGaugeVec,
    /// Time of the last trial restore from each target.
    verified_at: IntGaugeVec,
    /// Time of the last good backup of each series.
    succeeded_at: IntGaugeVec,
    /// What was last read from the targets about the good and the damaged backups of each volume.
    last_good: Arc<Mutex<BTreeMap<SeriesKey, CheckedContents>>>,
}

impl BackupMetrics {
    /// Creates and registers the metrics.
    pub fn register(registry: &Registry) -> prometheus::Result<Self> {
        let register_counter = |name, help| counter(registry, name, help);
        let register_gauge = |name: &str, help: &str, labels: &[&str]| -> prometheus::Result<IntGaugeVec> {
            let gauge = IntGaugeVec::new(Opts::new(name, help), labels)?;
            registry.register(Box::new(gauge.clone()))?;
            Ok(gauge)
        };
        Ok(BackupMetrics {
            runs: register_counter(
                "basalt_backup_runs_total",
                "Backups that this member has sent, or attempted to send, to targets.",
            )?,
            failures: register_counter("basalt_backup_failures_total", "Backups to targets that have failed.")?,
            bytes: register_counter(
                "basalt_backup_stored_bytes_total",
                "Bytes that these backups occupy on the targets.",
            )?,
            is_verified: register_gauge(
                "basalt_backup_verified",
                "1 when the last trial restore of each instance and volume from the target succeeded.",
                &["target"],
            )?,
            verified_at: register_gauge(
                "basalt_backup_verified_timestamp_seconds",
                "Time of the last trial restore from the target.",
                &["target"],
            )?,
            succeeded_at: register_gauge(
                "basalt_backup_last_success_timestamp_seconds",
                "Time of the last good backup of an instance or volume on this member, or else of its creation.",
                &["target", "project", "name"],
            )?,
            last_good: Arc::default(),
        })
    }

    /// Updates the gauges from the results of the last backups and trial restores.
    pub fn update_gauges(&self, view: &ClusterState, local_member: NodeId) {
        // Hold the lock throughout, so that the two tasks that call this function do not reset each other's values.
        let last_good = self.last_good.lock();
        self.succeeded_at.reset();
        self.is_verified.reset();
        self.verified_at.reset();
        for backup_target in view.backup_targets.values() {
            if let Some(last_trial) = &backup_target.last_trial_restore {
                let trial_secs = i64::try_from(last_trial.ended_at.secs()).unwrap_or(i64::MAX);
                self.is_verified
                    .with_label_values(&[backup_target.name.as_str()])
                    .set(view.failed_trial_restores(backup_target).is_empty().into());
                self.verified_at.with_label_values(&[backup_target.name.as_str()]).set(trial_secs);
            }
            // The instances and storage volumes of this member that are backed up to this target.
            for source in view.backup_sources(local_member, &backup_target.name) {
                let key = (source, backup_target.name.clone());
                self.set_last_success(view, &key, last_good.get(&key));
            }
        }
    }

    /// Sets the gauge for the last good backup of a series. `key` is the volume and its backup target. `contents` is
    /// what was last read from the target, and is ignored if a backup has been made since.
    fn set_last_success(&self, view: &ClusterState, key: &SeriesKey, contents: Option<&CheckedContents>) {
        let (volume_id, target_name) = key;
        let Some(volume) = view.volume(*volume_id) else { return };
        let name = match volume.record {
            Record::Root(instance) => instance.name.to_string(),
            Record::Custom(volume) => format!("{}/{}", volume.pool, volume.name),
        };
        let newest_backup_at =
            view.backup_series.get(key).map(|series| series.last_success_at).filter(|time| *time != Timestamp::NEVER);
        // `as_of_backup_at` is the time of the newest backup when the target was read.
        let contents = contents.filter(|contents| Some(contents.as_of_backup_at) == newest_backup_at);
        let succeeded_at =
            contents.map_or(newest_backup_at, |contents| contents.last_good_at).unwrap_or(volume.created_at());
        let gauge =
            self.succeeded_at.with_label_values(&[target_name.as_str(), volume.project().as_str(), name.as_str()]);
        gauge.set(i64::try_from(succeeded_at.secs()).unwrap_or(i64::MAX));
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::backup_target::Series;
    use basalt_model::{BackupTargetName, VolumeId, testing};

    use super::*;

    #[test]
    fn the_age_counts_from_the_last_good_backup_or_else_from_the_creation() {
        let metrics = BackupMetrics::register(&Registry::new()).unwrap();
        let mut state = ClusterState::default();
        let mut web = testing::instance("web");
        let source = VolumeId::from(web.id);
        let nas = BackupTargetName::new("nas").unwrap();
        web.created_at = Timestamp(5_000_000);
        state.instances.insert(web.id, web);
        let key = (source, nas);
        let second = |number: u64| Timestamp(number * 1_000_000);
        let contents = |newest, last_good: Option<u64>| {
            Some(CheckedContents {
                as_of_backup_at: second(newest),
                last_good_at: last_good.map(second),
                damaged_count: 0,
            })
        };
        for (newest, target_contents, expected_seconds) in [
            (Timestamp::NEVER, None, 5),
            (second(9), None, 9),
            (second(9), contents(9, Some(7)), 7),
            (second(9), contents(9, None), 5),
            (second(11), contents(9, None), 11),
        ] {
            state.backup_series.insert(key.clone(), Series { last_success_at: newest, ..Series::new(source) });
            metrics.set_last_success(&state, &key, target_contents.as_ref());
            assert_eq!(metrics.succeeded_at.with_label_values(&["nas", "default", "web"]).get(), expected_seconds);
        }
    }
}
