//! Sends the backups of this member's instances and storage volumes to their targets. A series is the backups of one
//! volume on one target, and a run is the making of one of these backups.
//!
//! ```text
//!  run requested --> Pending --the agent takes a snapshot--> Ready --this task saves it--> backup target --> End
//!                       '--> Failed, or deleted -------------------------------------------------------------^
//! ```
//! `Pending`, `Ready` and `Failed` are the stages of the run's backup record. The command `End` reports the result,
//! after which the agent removes the snapshot. In a backup target, a backup exists once its manifest has been written.
//!
//! **Invariants.** Only the owner of a volume sends it. A backup appears in its target only after a quorum has
//! confirmed that it is still requested. Each run ends with a report, and the leader requests the next one.
//!
//! **Failure.** A member that was killed begins the run again with the same snapshot. If the backup was already
//! complete, the member only reports it. If the volume moves away meanwhile, the run fails.

// Keeps the snapshot of each disk's last backup (its base), in pools that need it to find the changed blocks.
mod bases;
// Caches the checksums of a volume's files, so that the next backup reads only the files that have changed.
mod checksums;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use basalt_model::backup::Backup;
use basalt_model::command::BackupTargetCommand;
use basalt_model::snapshot::Stage;
use basalt_model::{
    BackupTargetName, Cluster, Command, NodeId, ProposeError, Rejected, SnapshotId, StateView, Timestamp, VolumeId,
};
use basalt_pools::Pools;
use basalt_runtime::clock::Clock;
use basalt_runtime::{Backoff, Shutdown, error_chain};
use basalt_storage::delta::State;
use basalt_storage::{Error, ErrorKind, Point, Progress, StateGuid};
use basalt_types::backup_file::Index;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use crate::leftovers::{empty_import_cleanup, restore_cleanup_commands, trial_cleanup_commands};
use crate::metrics::BackupMetrics;
use crate::repository::{BackupEntry, Repository, Source, belongs_to, volume_series};
use crate::targets::BackupTargets;

/// Maximum number of concurrent backups.
const MAX_CONCURRENT_BACKUPS: usize = 2;
/// Unit of the delays between retries, and the longest delay between two updates of the metrics.
const DELAY_UNIT: Duration = Duration::from_secs(1);
/// Number of attempts of a backup if its target cannot be reached.
const MAX_ATTEMPTS: u32 = 3;

/// A volume, and the target that it is sent to.
type SeriesKey = (VolumeId, BackupTargetName);

/// The task that sends this member's backups.
#[derive(Debug)]
pub struct Sender {
    pub cluster: Arc<dyn Cluster>,
    pub pools: Arc<Pools>,
    pub backup_targets: Arc<BackupTargets>,
    pub clock: Clock,
    pub metrics: BackupMetrics,
    /// Describes the instance or volume of a backup as the API does. Returns `None` if it was deleted.
    pub describe: fn(&StateView, &Backup) -> Option<Index>,
}

/// A backup whose snapshot has been taken.
#[derive(Debug)]
struct PendingBackup<'a> {
    /// The id of the backup's series in the target. It has the form of a volume id.
    series: VolumeId,
    backup: &'a Backup,
    /// The backups of the instance's storage volumes, which were taken at the same time.
    volumes: Vec<&'a Backup>,
}

impl<'a> PendingBackup<'a> {
    /// Returns the backup, unless the run is over, or one of its snapshots is not ready or not on this member.
    fn find(view: &'a StateView, key: &SeriesKey, id: SnapshotId, local_member: NodeId) -> Option<Self> {
        let series = view.backup_series.get(key).filter(|series| series.running_backup_id == Some(id))?.id;
        let ready_backup = |key: (VolumeId, SnapshotId)| {
            view.backups.get(&key).filter(|backup| backup.is_ready() && view.volume_owner(key.0) == Some(local_member))
        };
        // The backups of the storage volumes that were taken together with that of the root volume.
        let volumes = view
            .snapshot_group_volumes(key.0, id)
            .iter()
            .map(|part| ready_backup(part.key()))
            .collect::<Option<_>>()?;
        Some(PendingBackup { series, backup: ready_backup((key.0, id))?, volumes })
    }
}

impl Sender {
    /// Runs until shutdown.
    pub async fn run(self, shutdown: Shutdown) {
        tokio::select! {
            () = shutdown.cancelled() => {}
            _ = futures_util::future::join4(self.clean_up(), self.send_due_backups(), self.update_metrics(), self.release_bases()) => {}
        }
    }

    async fn send_due_backups(&self) {
        // After a restart, the local view may still show runs that have ended.
        while self.cluster.linearizable().await.is_err() {
            tokio::time::sleep(DELAY_UNIT).await;
        }
        let mut runs = FuturesUnordered::new();
        let mut busy_series = BTreeSet::new();
        loop {
            let view = self.cluster.view();
            for (key, id, snapshot_result) in due_runs(&view, self.cluster.raft_status().local_id) {
                if busy_series.len() < MAX_CONCURRENT_BACKUPS && busy_series.insert(key.clone()) {
                    runs.push(self.send_and_report(key, id, snapshot_result).boxed());
                }
            }
            // Every arm is cancel-safe: backups in progress stay in `runs`.
            tokio::select! {
                Some(key) = runs.next() => {
                    busy_series.remove(&key);
                }
                () = self.wait_for_run_change(&view) => {}
            }
        }
    }

    /// Waits for a change that may make a run due: any change while a run is in progress, and otherwise a change of
    /// `backup_series`. Comparing that table with its old version takes constant time if it has not changed.
    async fn wait_for_run_change(&self, old_view: &StateView) {
        let has_runs = old_view.backup_series.values().any(|series| series.running_backup_id.is_some());
        let mut view = self.cluster.changed_since(old_view.version).await;
        while !has_runs && view.backup_series == old_view.backup_series {
            view = self.cluster.changed_since(view.version).await;
        }
    }

    async fn update_metrics(&self) {
        loop {
            let view = self.cluster.view();
            let started_at = tokio::time::Instant::now();
            self.metrics.update_gauges(&view, self.cluster.raft_status().local_id);
            // An update visits all instances. Sleeping 100 times as long as it took limits updates to 1 % of the time.
            tokio::time::sleep((100 * started_at.elapsed()).clamp(DELAY_UNIT / 20, DELAY_UNIT)).await;
            self.cluster.changed_since(view.version).await;
        }
    }

    /// Deletes what remains of the restores and trial restores (tests of backups) that a restart of this member has
    /// interrupted.
    async fn clean_up(&self) {
        let mut backoff = Backoff::new(DELAY_UNIT, 30 * DELAY_UNIT);
        loop {
            if let Ok(view) = self.cluster.linearizable().await {
                let local_member = self.cluster.raft_status().local_id;
                let is_abandoned = |member: NodeId, created_at: Timestamp| {
                    member == local_member && created_at < self.backup_targets.started_at
                };
                let now = self.clock.now();
                // An empty import is an instance or volume whose restore or import has ended without content. `is_done`
                // is false while an owner has yet to report on a candidate.
                let (empty_import_commands, mut is_done) = empty_import_cleanup(&view, is_abandoned, now);
                for command in [
                    empty_import_commands,
                    trial_cleanup_commands(&view, is_abandoned, now),
                    restore_cleanup_commands(&view, is_abandoned, now),
                ]
                .concat()
                {
                    match self.cluster.propose(command).await {
                        // A volume cannot be deleted until its instance is gone, so the cleanup must be repeated.
                        Err(ProposeError::Rejected(Rejected::Busy(_))) => is_done = false,
                        Ok(_) | Err(ProposeError::Rejected(_)) => {}
                        Err(_) => is_done = false,
                    }
                }
                if is_done {
                    return;
                }
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Sends a backup if its snapshot was taken, and reports the result to the cluster.
    async fn send_and_report(&self, key: SeriesKey, id: SnapshotId, snapshot_result: Result<(), String>) -> SeriesKey {
        let outcome = match snapshot_result {
            Ok(()) => self.send_with_retries(&key, id).await.map_err(|error| error_chain(&error)),
            Err(reason) => Err(reason),
        };
        self.metrics.runs.inc();
        let mut volumes = vec![key.0];
        volumes.extend(self.cluster.view().snapshot_group_volumes(key.0, id).iter().map(|part| part.volume));
        let failure = outcome.err();
        if failure.is_none() {
            // This must precede the report, after which the snapshots are removed.
            self.keep_bases(&key, id).await;
        }
        if let Some(reason) = &failure {
            self.metrics.failures.inc();
            tracing::warn!(volume = %key.0, backup_target = %key.1, why = reason, "a backup has failed");
        }
        let mut backoff = Backoff::new(DELAY_UNIT, 30 * DELAY_UNIT);
        loop {
            let backup_target = key.1.clone();
            let ended_at = self.clock.now();
            let failure = failure.clone();
            let end_command = BackupTargetCommand::End { backup_target, volume: key.0, id, at: ended_at, failure };
            match self.cluster.propose(Command::BackupTarget(end_command)).await {
                Ok(_) => break,
                Err(error) => tracing::debug!(%error, "cannot report the end of a backup yet"),
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
        if failure.is_none() {
            for volume in volumes {
                checksums::update_cache(&self.pools, &self.cluster.view(), volume).await;
            }
        }
        key
    }

    async fn send_with_retries(&self, key: &SeriesKey, id: SnapshotId) -> Result<(), Error> {
        let mut backoff = Backoff::new(10 * DELAY_UNIT, 60 * DELAY_UNIT);
        let mut attempt = 1;
        loop {
            match self.send(key, id).await {
                Err(error) if error.kind() == ErrorKind::Host && attempt < MAX_ATTEMPTS => {
                    tracing::info!(volume = %key.0, backup_target = %key.1, error = error_chain(&error), "retrying the backup");
                }
                result => return result,
            }
            attempt += 1;
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    async fn send(&self, key: &SeriesKey, id: SnapshotId) -> Result<(), Error> {
        let backup_target = self.backup_targets.open(&key.1).await?;
        let view = self.cluster.view();
        let (source, volumes) = self.open_sources(&view, key, id).await?;
        // Prune before the backup, too, because it may need the space.
        if let Err(error) = self.prune(&view, &backup_target, key, source.guid).await {
            tracing::warn!(backup_target = %key.1, error = error_chain(&error), "cannot remove old backups");
        }
        let result = self.store_and_commit(&backup_target, key, id, &source, &volumes).await;
        // After a failure, remove the backups of the instance's storage volumes, which are orphans without the manifest
        // of the root volume. Keep them if the backup target did not answer (`ErrorKind::Host`): the manifest may
        // still arrive there, and the next attempt needs them.
        if !volumes.is_empty() && result.as_ref().is_err_and(|error| error.kind() != ErrorKind::Host) {
            let removal =
                backup_target.remove_orphans(|series| belongs_to(series, source.series), |guid| guid == source.guid);
            if let Err(error) = removal.await {
                tracing::warn!(backup_target = %key.1, error = error_chain(&error), "cannot remove the volumes of a failed backup");
            }
        }
        result
    }

    async fn store_and_commit(
        &self,
        backup_target: &Repository,
        key: &SeriesKey,
        id: SnapshotId,
        source: &Source,
        volumes: &[Source],
    ) -> Result<(), Error> {
        let progress = Progress::new();
        let draft = tokio::select! {
            draft = backup_target.save_group(source, volumes, &progress) => draft?,
            () = self.until_cancelled(key, id) => {
                backup_target.remove_incomplete(source.series, source.guid).await;
                return Err(cancelled_error(key));
            }
        };
        // There is no draft (an uncommitted backup) if this member was killed right after it had completed the backup.
        let Some(draft) = draft else { return Ok(()) };
        let confirmed_view = self.cluster.linearizable().await.map_err(|error| Error::Host {
            location: "the cluster".into(),
            step: "confirm that the backup is still needed".into(),
            source: error.into(),
        })?;
        if PendingBackup::find(&confirmed_view, key, id, self.cluster.raft_status().local_id).is_none() {
            backup_target.abandon(draft).await?;
            return Err(cancelled_error(key));
        }
        let stored_backup = backup_target.complete_group(draft, volumes).await?;
        self.metrics.bytes.inc_by(stored_backup.bytes);
        if let Err(error) = self.prune_and_remove_stale(&confirmed_view, backup_target, key, &stored_backup).await {
            tracing::warn!(backup_target = %key.1, error = error_chain(&error), "cannot remove old backups; the next run tries again");
        }
        Ok(())
    }

    /// Opens the snapshot of a backup, and those of its storage volumes.
    async fn open_sources(
        &self,
        view: &StateView,
        key: &SeriesKey,
        id: SnapshotId,
    ) -> Result<(Source, Vec<Source>), Error> {
        let pending_backup = PendingBackup::find(view, key, id, self.cluster.raft_status().local_id)
            .ok_or_else(|| cancelled_error(key))?;
        let guid = StateGuid::from(id);
        let mut volumes = Vec::new();
        let mut index = (self.describe)(view, pending_backup.backup).ok_or_else(|| cancelled_error(key))?;
        for (backup, index_entry) in pending_backup.volumes.iter().zip(&mut index.volumes) {
            let series = volume_series(pending_backup.series, backup.volume);
            index_entry.id = format!("{series}.{guid}");
            let index = (self.describe)(view, backup).ok_or_else(|| cancelled_error(key))?;
            volumes.push(self.open_source(view, backup, series, guid, index).await?);
        }
        Ok((self.open_source(view, pending_backup.backup, pending_backup.series, guid, index).await?, volumes))
    }

    /// Opens the snapshot of a backup for reading. `guid` identifies the snapshot's content, and `index` describes the
    /// instance or volume for a restore.
    async fn open_source(
        &self,
        view: &StateView,
        backup: &Backup,
        series: VolumeId,
        guid: StateGuid,
        index: Index,
    ) -> Result<Source, Error> {
        let volume = backup.volume;
        let host_error =
            |step: &str, source| Error::Host { location: format!("volume {volume}"), step: step.into(), source };
        let pool = view.pool_of(volume).ok_or_else(|| Error::not_found(format!("the pool of volume {volume}")))?;
        let store = self.pools.get(&pool).map_err(|reason| host_error("open its pool", reason.into()))?;
        let index = serde_json::to_value(index).map_err(|error| host_error("describe it", error.into()))?;
        // The lock is held only while the snapshot is opened. A backup may take hours, and is abandoned if the volume
        // is replaced or deleted meanwhile.
        let guard = self.pools.volume_lock(volume).read().await;
        let tree = store.snapshots.view(volume, Point::Snapshot(backup.id)).await?;
        drop(guard);
        let changed_blocks = self.changed_blocks(&store, volume, backup.id, &tree, series).await;
        let tree = tree.with_changed_blocks(changed_blocks);
        Ok(Source {
            series,
            guid,
            taken_at: backup.created_at,
            state: State { view: Arc::new(tree), is_live: false },
            subject_description: index,
        })
    }

    /// Waits until a backup is not wanted any more, or has to be sent by another member.
    async fn until_cancelled(&self, key: &SeriesKey, id: SnapshotId) {
        let mut view = self.cluster.view();
        while PendingBackup::find(&view, key, id, self.cluster.raft_status().local_id).is_some() {
            view = self.cluster.changed_since(view.version).await;
        }
    }

    /// Removes the backups that the target's retention rules do not keep, and the orphaned or incomplete backups of the
    /// instance's storage volumes, except those with `current_guid`.
    async fn prune(
        &self,
        view: &StateView,
        backup_target: &Repository,
        key: &SeriesKey,
        current_guid: StateGuid,
    ) -> Result<(), Error> {
        let (Some(series), Some(target)) = (view.backup_series.get(key), view.backup_targets.get(&key.1)) else {
            return Ok(());
        };
        backup_target.prune(series.id, target.retention(), self.clock.now()).await?;
        backup_target
            .remove_orphans(|stored_series| belongs_to(stored_series, series.id), |guid| guid != current_guid)
            .await
    }

    /// Removes expired backups. After a full backup, also removes the data that interrupted runs have left in series
    /// that get no more backups, such as those of deleted volumes.
    async fn prune_and_remove_stale(
        &self,
        view: &StateView,
        backup_target: &Repository,
        key: &SeriesKey,
        stored_backup: &BackupEntry,
    ) -> Result<(), Error> {
        self.prune(view, backup_target, key, stored_backup.guid).await?;
        // A full backup has no base.
        match stored_backup.base {
            Some(_) => Ok(()),
            None => {
                let is_retired = |series: VolumeId| {
                    !view
                        .backup_series
                        .values()
                        .any(|known_series| known_series.id == series || belongs_to(series, known_series.id))
                };
                backup_target.remove_stale_data(self.clock.now(), is_retired).await
            }
        }
    }
}

/// Returns the runs that this member must finish, oldest first, each with the result of its snapshot.
fn due_runs(view: &StateView, local_member: NodeId) -> Vec<(SeriesKey, SnapshotId, Result<(), String>)> {
    let current_runs = view.backup_series.iter().filter_map(|(key, series)| Some((key, series.running_backup_id?)));
    let local_runs = current_runs.filter(|(key, _)| view.volume_owner(key.0) == Some(local_member));
    let mut runs: Vec<_> = local_runs
        .filter_map(|(key, id)| {
            let stage = view.backups.get(&(key.0, id)).map(|backup| &backup.stage);
            let snapshot_result = match stage {
                Some(Stage::Pending) => return None,
                Some(Stage::Ready) => Ok(()),
                Some(Stage::Failed { reason }) => Err(format!("cannot take a snapshot: {reason}")),
                Some(Stage::Deleting | Stage::Receiving | Stage::Obsolete) | None => {
                    Err(cancelled_error(key).to_string())
                }
            };
            Some((key.clone(), id, snapshot_result))
        })
        .collect();
    // Snapshot ids begin with a timestamp.
    runs.sort_by_key(|(_, id, _)| *id);
    runs
}

fn cancelled_error(key: &SeriesKey) -> Error {
    let reason =
        "was moved, replaced or deleted, or an attached volume or its backup target was, before the backup completed";
    Error::Invalid { object: format!("volume {}", key.0), why: reason.into() }
}
