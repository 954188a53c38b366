//! Reads from the targets when the last good backup of each volume was made. Only a target knows which are damaged.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use basalt_model::backup_target::Series;
use basalt_model::{BackupTargetName, ClusterState, Timestamp, VolumeId};
use basalt_runtime::{Shutdown, chain};
use basalt_storage::Error;
use tokio::time::Instant;

use super::BackupMetrics;
use crate::targets::BackupTargets;

/// Time after which a series is read again: restores and other clusters find damage without a trial.
const PERIOD: Duration = Duration::from_secs(3600);
/// The same if the target did not answer, and the longest time between two checks.
const RETRY: Duration = Duration::from_secs(60);
/// Shortest time between two checks.
const PAUSE: Duration = Duration::from_secs(1);

/// A volume, and its target.
pub(super) type Key = (VolumeId, BackupTargetName);

/// What a target has reported of a series.
#[derive(Debug, Clone, Copy)]
pub(super) struct LastGood {
    /// [`Series::newest`] at that time. A later backup supersedes this.
    pub(super) newest: Timestamp,
    pub(super) at: Option<Timestamp>,
}

/// Each series as it was when its target was asked, and when to ask again.
type Asked = BTreeMap<Key, (Series, Instant)>;

impl BackupMetrics {
    /// Keeps the times of the last good backups current, until shutdown.
    pub async fn follow_targets(self, targets: Arc<BackupTargets>, shutdown: Shutdown) {
        let follow = async {
            let mut asked = Asked::new();
            loop {
                let view = targets.cluster.view();
                self.ask_due(&targets, &view, &mut asked).await;
                tokio::time::sleep(PAUSE).await;
                // Without a change, some may have fallen due.
                let _ = tokio::time::timeout(RETRY, targets.cluster.changed_since(view.version)).await;
            }
        };
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = follow => {}
        }
    }

    async fn ask_due(&self, targets: &BackupTargets, view: &ClusterState, asked: &mut Asked) {
        let me = targets.cluster.standing().me;
        let is_own = |key: &Key| view.series.contains_key(key) && view.volume_owner(key.0) == Some(me);
        asked.retain(|key, _| is_own(key));
        self.last_good().retain(|key, _| is_own(key));
        let mut due: BTreeMap<&BackupTargetName, Vec<(&Key, &Series)>> = BTreeMap::new();
        for (key, series) in view.series.iter() {
            let is_known = asked.get(key).is_some_and(|(seen, until)| seen == series && Instant::now() < *until);
            if !is_known && series.current.is_none() && series.newest != Timestamp::NEVER && is_own(key) {
                due.entry(&key.1).or_default().push((key, series));
            }
        }
        for (target, all) in due {
            let read = self.read(targets, target, &all).await;
            if let Err(error) = &read {
                tracing::debug!(backup_target = %target, error = chain(error), "cannot check for damaged backups");
            }
            let until = Instant::now() + if read.is_ok() { PERIOD } else { RETRY };
            asked.extend(all.into_iter().map(|(key, series)| (key.clone(), (series.clone(), until))));
            self.notify(&targets.cluster.view(), me);
        }
    }

    async fn read(
        &self,
        targets: &BackupTargets,
        target: &BackupTargetName,
        all: &[(&Key, &Series)],
    ) -> Result<(), Error> {
        let repository = targets.open(target).await?;
        let stored = repository.series().await?;
        for &(key, series) in all {
            let at = repository.last_good(series.id, &stored).await?;
            self.last_good().insert(key.clone(), LastGood { newest: series.newest, at });
        }
        Ok(())
    }
}
