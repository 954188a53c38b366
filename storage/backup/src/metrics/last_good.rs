//! Reads from the targets when the last good backup of each volume was made: only a target knows which backups are
//! damaged. The result is also recorded in the cluster state, where all members can read it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use basalt_model::backup_target::{Contents, Series};
use basalt_model::level::LEVEL_11;
use basalt_model::{BackupTargetName, ClusterState, Timestamp, VolumeId};
use basalt_runtime::{Shutdown, chain};
use basalt_storage::Error;
use tokio::time::Instant;

use super::BackupMetrics;
use crate::repository::Repository;
use crate::targets::BackupTargets;

/// Time after which a series is read again: restores and other clusters find damage without a trial.
const RECHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// Time after which a series that could not be read is retried, and the longest time between two checks.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Shortest time between two checks.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A volume, and its target.
pub(super) type SeriesKey = (VolumeId, BackupTargetName);

/// Each series as it was when its target was last read, and when to read it again.
type CheckedSeries = BTreeMap<SeriesKey, (Series, Instant)>;

impl BackupMetrics {
    /// Keeps the times of the last good backups current, until shutdown.
    pub async fn follow_targets(self, targets: Arc<BackupTargets>, shutdown: Shutdown) {
        let follow = async {
            let mut checked = CheckedSeries::new();
            loop {
                let view = targets.cluster.view();
                self.check_due_series(&targets, &view, &mut checked).await;
                tokio::time::sleep(MIN_CHECK_INTERVAL).await;
                // Series can fall due without a state change.
                let _ = tokio::time::timeout(RETRY_INTERVAL, targets.cluster.changed_since(view.version)).await;
            }
        };
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = follow => {}
        }
    }

    async fn check_due_series(&self, targets: &BackupTargets, view: &ClusterState, checked: &mut CheckedSeries) {
        let me = targets.cluster.raft_status().me;
        let is_own = |key: &SeriesKey| view.series.contains_key(key) && view.volume_owner(key.0) == Some(me);
        checked.retain(|key, _| is_own(key));
        self.last_good.lock().retain(|key, _| is_own(key));
        let mut due: BTreeMap<&BackupTargetName, Vec<(&SeriesKey, &Series)>> = BTreeMap::new();
        for (key, series) in view.series.iter() {
            let is_up_to_date = checked
                .get(key)
                .is_some_and(|(checked_series, until)| checked_series == series && Instant::now() < *until);
            if !is_up_to_date && series.current.is_none() && series.newest != Timestamp::NEVER && is_own(key) {
                due.entry(&key.1).or_default().push((key, series));
            }
        }
        for (target, due_series) in due {
            let read = async { self.read(&targets.open(target).await?, &due_series).await }.await;
            let read = read.unwrap_or_else(|error| {
                tracing::debug!(backup_target = %target, error = chain(&error), "cannot check for damaged backups");
                BTreeSet::new()
            });
            for (key, series) in due_series {
                let contents = if read.contains(&key.0) { self.last_good.lock().get(key).copied() } else { None };
                let mut checked_series = series.clone();
                let mut pause = if contents.is_some() { RECHECK_INTERVAL } else { RETRY_INTERVAL };
                if contents.is_some() && contents != series.contents {
                    if targets.record_contents(key, contents).await {
                        checked_series.contents = contents;
                    } else if view.feature_level >= LEVEL_11 {
                        pause = RETRY_INTERVAL;
                    }
                }
                checked.insert(key.clone(), (checked_series, Instant::now() + pause));
            }
            self.update_gauges(&targets.cluster.view(), me);
        }
    }

    /// Returns the volumes whose series could be read.
    async fn read(
        &self,
        repository: &Repository,
        due_series: &[(&SeriesKey, &Series)],
    ) -> Result<BTreeSet<VolumeId>, Error> {
        let stored = repository.list_series().await?;
        let mut read = BTreeSet::new();
        for &(key, series) in due_series {
            match repository.find_last_good(series.id, &stored).await {
                Ok((last_good, damaged)) => {
                    self.last_good.lock().insert(key.clone(), Contents { newest: series.newest, last_good, damaged });
                    read.insert(key.0);
                }
                Err(error) => tracing::debug!(series = %series.id, error = chain(&error), "cannot read a series"),
            }
        }
        Ok(read)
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
        assert_eq!(metrics.read(&repository, &all).await.unwrap(), [good.0].into());
        assert!(metrics.last_good.lock().keys().eq([&good]));
    }
}
