//! Reads from the backup targets when the last good backup of each volume was made, because only a target knows which
//! backups are damaged. The result is also recorded in the cluster state, where all members can read it. A series is
//! the backups of one volume on one target.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use basalt_model::backup_target::{CheckedContents, Series};
use basalt_model::level::LEVEL_11;
use basalt_model::{BackupTargetName, ClusterState, Timestamp, VolumeId};
use basalt_runtime::{Shutdown, error_chain};
use basalt_storage::Error;
use tokio::time::Instant;

use super::BackupMetrics;
use crate::repository::Repository;
use crate::targets::BackupTargets;

/// Time after which a series is read again, because a restore, or another cluster that uses the same backup target, may
/// have found damaged backups in the meantime.
const RECHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// Time after which a series that could not be read is retried, and the longest time between two checks.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Shortest time between two checks.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A volume, and its backup target.
pub(super) type SeriesKey = (VolumeId, BackupTargetName);

/// Each series as it was when its target was last read, and when to read it again.
type CheckedSeries = BTreeMap<SeriesKey, (Series, Instant)>;

impl BackupMetrics {
    /// Keeps the times of the last good backups current, until shutdown.
    pub async fn track_last_good_backups(self, targets: Arc<BackupTargets>, shutdown: Shutdown) {
        let check_loop = async {
            let mut checked_series = CheckedSeries::new();
            loop {
                let view = targets.cluster.view();
                self.check_due_series(&targets, &view, &mut checked_series).await;
                tokio::time::sleep(MIN_CHECK_INTERVAL).await;
                // The wait has a timeout, because a series can become due for a check without a change of the state.
                let _ = tokio::time::timeout(RETRY_INTERVAL, targets.cluster.changed_since(view.version)).await;
            }
        };
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = check_loop => {}
        }
    }

    async fn check_due_series(&self, targets: &BackupTargets, view: &ClusterState, last_checks: &mut CheckedSeries) {
        let local_member = targets.cluster.raft_status().local_id;
        let is_local =
            |key: &SeriesKey| view.backup_series.contains_key(key) && view.volume_owner(key.0) == Some(local_member);
        last_checks.retain(|key, _| is_local(key));
        self.last_good.lock().retain(|key, _| is_local(key));
        let mut due_by_target: BTreeMap<&BackupTargetName, Vec<(&SeriesKey, &Series)>> = BTreeMap::new();
        for (key, series) in view.backup_series.iter() {
            let is_up_to_date = last_checks
                .get(key)
                .is_some_and(|(checked_series, recheck_at)| checked_series == series && Instant::now() < *recheck_at);
            if !is_up_to_date
                && series.running_backup_id.is_none()
                && series.last_success_at != Timestamp::NEVER
                && is_local(key)
            {
                due_by_target.entry(&key.1).or_default().push((key, series));
            }
        }
        for (target, due_series) in due_by_target {
            let result = async { self.read_due_series(&targets.open(target).await?, &due_series).await }.await;
            let readable_volumes = result.unwrap_or_else(|error| {
                tracing::debug!(backup_target = %target, error = error_chain(&error), "cannot check for damaged backups");
                BTreeSet::new()
            });
            for (key, series) in due_series {
                // The result of reading a series: its last good backup, and the number of damaged ones.
                let contents =
                    if readable_volumes.contains(&key.0) { self.last_good.lock().get(key).copied() } else { None };
                let mut checked_series = series.clone();
                let mut recheck_delay = if contents.is_some() { RECHECK_INTERVAL } else { RETRY_INTERVAL };
                if contents.is_some() && contents != series.checked_contents {
                    if targets.record_contents(key, contents).await {
                        checked_series.checked_contents = contents;
                    } else if view.feature_level >= LEVEL_11 {
                        // Retry soon. Below feature level 11, the result cannot be recorded at all.
                        recheck_delay = RETRY_INTERVAL;
                    }
                }
                last_checks.insert(key.clone(), (checked_series, Instant::now() + recheck_delay));
            }
            self.update_gauges(&targets.cluster.view(), local_member);
        }
    }

    /// Reads each of `due_series` from the repository, and stores the results in `self.last_good`. Returns the volumes
    /// whose series could be read.
    async fn read_due_series(
        &self,
        repository: &Repository,
        due_series: &[(&SeriesKey, &Series)],
    ) -> Result<BTreeSet<VolumeId>, Error> {
        let stored_series = repository.list_series().await?;
        let mut readable_volumes = BTreeSet::new();
        for &(key, series) in due_series {
            match repository.find_last_good(series.id, &stored_series).await {
                Ok((last_good, damaged_count)) => {
                    self.last_good.lock().insert(
                        key.clone(),
                        CheckedContents {
                            as_of_backup_at: series.last_success_at,
                            last_good_at: last_good,
                            damaged_count,
                        },
                    );
                    readable_volumes.insert(key.0);
                }
                Err(error) => tracing::debug!(series = %series.id, error = error_chain(&error), "cannot read a series"),
            }
        }
        Ok(readable_volumes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repository;
    use crate::store::dir::Directory;

    #[tokio::test]
    async fn an_unreadable_series_does_not_hide_later_ones() {
        let dir = tempfile::tempdir().unwrap();
        let key = repository::Key::parse(&"a".repeat(64)).unwrap();
        let repository =
            Repository::open_or_initialise(Arc::new(Directory::new(dir.path().to_owned())), key).await.unwrap();
        let [bad, good] = [1, 2].map(|id| (VolumeId(uuid::Uuid::from_u128(id)), BackupTargetName::new("nas").unwrap()));
        std::fs::create_dir_all(dir.path().join("backups")).unwrap();
        std::fs::write(dir.path().join(format!("backups/{}", bad.0)), "not a directory").unwrap();
        let metrics = BackupMetrics::register(&prometheus::Registry::new()).unwrap();
        let all = [(&bad, &Series::new(bad.0)), (&good, &Series::new(good.0))];
        assert_eq!(metrics.read_due_series(&repository, &all).await.unwrap(), [good.0].into());
        assert!(metrics.last_good.lock().keys().eq([&good]));
    }
}
