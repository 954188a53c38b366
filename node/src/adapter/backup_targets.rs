//! Gives the API access to backup targets, and restores instances and volumes from them. A series consists of all
//! backups of one volume on a backup target, and is identified by a `VolumeId`. A `StateGuid` identifies a backup
//! within its series.
//!
//! The backup of an instance consists of a backup in the series of its root disk (the root series), and a backup with
//! the same `StateGuid` for each attached storage volume. The latter are in series of their own, called volume series.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_backup::browse::{Browser, Mount};
use basalt_backup::repository::{BackupEntry, Repository, belongs_to, is_volume_series};
use basalt_backup::targets::BackupTargets;
use basalt_model::{BackupTargetName, SnapshotId, VolumeId, backup_target as model};
use basalt_pools::Pools;
use basalt_port::PortError;
use basalt_port::backup_targets::{BackupTargets as Port, StoredBackup, StoredFile, StoredSeries};
use basalt_port::backups::{BackupFile, GrowthAllowance};
use basalt_port::files::FileError;
use basalt_port::volumes::IncomingVolume;
use basalt_runtime::{IdleCache, error_chain};
use basalt_step::StepError;
use basalt_step::port_error::{from_kind, from_step_error};
use basalt_storage::{Error, ErrorKind, NewVolume, Progress, StateGuid, Store};
use basalt_transfer::external::{ContentSource, IncomingVolumes};
use basalt_types::backup_file::{AttachedVolume, Index};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::growth;

/// Number of series that are read concurrently.
const CONCURRENT_READS: usize = 8;
/// Time for which the file index of a backup is kept after its last use.
const BROWSER_TIMEOUT: Duration = Duration::from_secs(600);

/// Access to backup targets. A restore offers its content through `incoming_volumes` to the agent's task that creates
/// the new volume.
#[derive(Debug)]
pub struct NodeBackupTargets {
    /// File browsers of recently read backups, by backup target and backup id.
    pub browsers: IdleCache<(BackupTargetName, String), Arc<Browser>>,
    pub backup_targets: Arc<BackupTargets>,
    pub pools: Arc<Pools>,
    pub incoming_volumes: Arc<IncomingVolumes>,
}

/// Converts an error with its full text, for administrators. The API hides the text from restricted clients.
fn to_port_error(error: Error) -> PortError {
    match error.kind() {
        ErrorKind::Host => PortError::Unavailable(error_chain(&error)),
        kind => from_kind(kind, error_chain(&error)),
    }
}

fn backup_id(series: VolumeId, guid: StateGuid) -> String {
    format!("{series}.{guid}")
}

/// Opens the backup target and finds the backup with this id (see `backup_id`). Returns the backup target's repository,
/// the backup's series and its entry.
async fn find_backup(
    backup_targets: &BackupTargets,
    backup_target: &BackupTargetName,
    id: &str,
) -> Result<(Repository, VolumeId, BackupEntry), PortError> {
    let not_found = || PortError::NotFound(format!("Backup {id:?}"));
    let (series, guid) = id.split_once('.').ok_or_else(not_found)?;
    let series: VolumeId = series.parse().map_err(|_| not_found())?;
    let guid: StateGuid = guid.parse().map_err(|_| not_found())?;
    let repository = backup_targets.open(backup_target).await.map_err(to_port_error)?;
    let entry =
        repository.list_backups(series).await.map_err(to_port_error)?.into_iter().find(|entry| entry.guid == guid);
    Ok((repository, series, entry.ok_or_else(not_found)?))
}

/// Reads the index that describes the instance or volume of a backup.
async fn read_index(repository: &Repository, series: VolumeId, entry: &BackupEntry) -> Result<Index, Error> {
    let subject = repository.read_manifest(series, entry).await?.subject_description;
    let invalid_backup =
        |error: serde_json::Error| Error::Invalid { object: "the backup".into(), why: error.to_string() };
    serde_json::from_value(subject).map_err(invalid_backup)
}

async fn read_series(repository: &Repository, series: VolumeId) -> Result<Option<StoredSeries>, Error> {
    let entries = repository.list_backups(series).await?;
    if entries.is_empty() {
        return Ok(None);
    }
    let mut newest_index = Index { name: series.to_string(), ..Index::default() };
    for entry in entries.iter().rev() {
        match read_index(repository, series, entry).await {
            // A damaged manifest must not hide the other backups. The error is reported when that backup is used.
            Err(error) if error.kind() == ErrorKind::Invalid => {}
            result => {
                newest_index = result?;
                break;
            }
        }
    }
    let damaged_guids = repository.list_damaged(series, &entries).await?;
    let backups = entries.iter().map(|entry| StoredBackup {
        id: backup_id(series, entry.guid),
        created_at: entry.taken_at,
        size: entry.bytes,
        incremental: entry.base.is_some(),
        damaged: damaged_guids.contains(&entry.guid),
        volumes: Vec::new(),
    });
    Ok(Some(StoredSeries { id: series, index: newest_index, backups: backups.collect() }))
}

/// Merges the backups of attached volumes into the backups of their instances. A volume backup without a matching
/// instance backup is dropped.
fn group_by_instance(all_series: impl Iterator<Item = StoredSeries>) -> Vec<StoredSeries> {
    let (volume_series, mut root_series): (Vec<_>, Vec<_>) = all_series.partition(|series| is_volume_series(series.id));
    for StoredSeries { id, index, backups } in volume_series {
        let Some(root) = root_series.iter_mut().find(|root| belongs_to(id, root.id)) else { continue };
        for volume_backup in backups {
            let guid = volume_backup.id.rsplit('.').next();
            let Some(backup) = root.backups.iter_mut().find(|backup| backup.id.rsplit('.').next() == guid) else {
                continue;
            };
            backup.size += volume_backup.size;
            backup.damaged |= volume_backup.damaged;
            let pool = index.pool.clone();
            let name = index.name.clone();
            backup.volumes.push(AttachedVolume { id: volume_backup.id, pool, name, devices: Vec::new() });
        }
    }
    root_series
}

#[async_trait]
impl Port for NodeBackupTargets {
    async fn check_and_initialize(&self, backup_target: &model::BackupTarget) -> Result<(), PortError> {
        self.backup_targets.open_or_initialise(backup_target).await.map(drop).map_err(to_port_error)
    }

    async fn list(&self, backup_target: &BackupTargetName) -> Result<Vec<StoredSeries>, PortError> {
        let repository = self.backup_targets.open(backup_target).await.map_err(to_port_error)?;
        let series_ids = repository.list_series().await.map_err(to_port_error)?;
        let reads = stream::iter(series_ids).map(|series| read_series(&repository, series)).buffered(CONCURRENT_READS);
        let all_series: Vec<Option<StoredSeries>> = reads.try_collect().await.map_err(to_port_error)?;
        Ok(group_by_instance(all_series.into_iter().flatten()))
    }

    async fn open(
        &self,
        backup_target: &BackupTargetName,
        id: &str,
        verifies_data: bool,
    ) -> Result<Box<dyn BackupFile>, PortError> {
        let targets_and_name = (Arc::clone(&self.backup_targets), backup_target.clone());
        let (repository, series, entry) = find_backup(&self.backup_targets, backup_target, id).await?;
        let index = read_index(&repository, series, &entry).await.map_err(to_port_error)?;
        let volumes: Vec<VolumeId> =
            index.volumes.iter().filter_map(|volume| volume.id.split_once('.')?.0.parse().ok()).collect();
        // Marks the backup as damaged if the manifest of one of its attached volumes is missing.
        repository.check_group(series, entry.guid, &volumes).await.map_err(to_port_error)?;
        let pools = Arc::clone(&self.pools);
        let incoming_volumes = Arc::clone(&self.incoming_volumes);
        Ok(Box::new(OpenedBackup {
            index,
            content: RestoreSource {
                repository,
                series,
                guid: entry.guid,
                verifies_data,
                pools,
                backup_target: targets_and_name,
            },
            incoming_volumes,
        }))
    }

    async fn open_file(
        &self,
        backup_target: &BackupTargetName,
        id: &str,
        path: &Path,
    ) -> Result<StoredFile, FileError> {
        let open_browser = async {
            let (repository, series, entry) = find_backup(&self.backup_targets, backup_target, id).await?;
            let index = read_index(&repository, series, &entry).await.map_err(to_port_error)?;
            Ok::<_, PortError>(Arc::new(Browser::new(repository, Mount::list((series, entry.guid), &index))))
        };
        self.browsers.get((backup_target.clone(), id.to_owned()), BROWSER_TIMEOUT, open_browser).await?.open(path).await
    }

    async fn remove(&self, name: &BackupTargetName, id: &str) -> Result<(), PortError> {
        let (repository, series, entry) = find_backup(&self.backup_targets, name, id).await?;
        if is_volume_series(series) {
            return Err(PortError::Conflict(
                "this volume is part of the backup of an instance: delete that one".into(),
            ));
        }
        repository.remove(series, entry.guid).await.map_err(to_port_error)?;
        self.backup_targets.request_check(name, series).await;
        let view = self.backup_targets.cluster.view();
        let running_backups: Vec<StateGuid> =
            view.backup_series.values().filter_map(|record| record.running_backup_id.map(StateGuid::from)).collect();
        // An orphan is the backup of an attached volume whose instance backup is deleted. Older orphans are removed
        // too, because they may have been kept as bases of the deleted backup. `StateGuid`s sort by their creation
        // time.
        let is_obsolete = |guid: StateGuid| guid <= entry.guid && !running_backups.contains(&guid);
        repository
            .remove_orphans(|orphan_series| belongs_to(orphan_series, series), is_obsolete)
            .await
            .map_err(to_port_error)
    }
}

/// A backup whose manifest was read.
#[derive(Debug)]
struct OpenedBackup {
    index: Index,
    content: RestoreSource,
    incoming_volumes: Arc<IncomingVolumes>,
}

impl BackupFile for OpenedBackup {
    fn index(&self) -> &Index {
        &self.index
    }

    fn restore(self: Box<Self>, id: VolumeId, _: Vec<SnapshotId>, growth: GrowthAllowance) -> Box<dyn IncomingVolume> {
        let OpenedBackup { content, incoming_volumes, .. } = *self;
        Box::new(PendingRestore { id, content, growth, incoming_volumes })
    }
}

/// Content to restore into a volume.
#[derive(Debug)]
struct RestoreSource {
    repository: Repository,
    series: VolumeId,
    guid: StateGuid,
    /// Whether the restore fails unless the result matches the saved data.
    verifies_data: bool,
    pools: Arc<Pools>,
    /// All backup targets, and the name of the one with this backup. It is checked for damage if the restore fails.
    backup_target: (Arc<BackupTargets>, BackupTargetName),
}

#[derive(Debug)]
struct PendingRestore {
    id: VolumeId,
    content: RestoreSource,
    /// How far the restored volume may exceed the size that was saved with it.
    growth: GrowthAllowance,
    incoming_volumes: Arc<IncomingVolumes>,
}

#[async_trait]
impl IncomingVolume for PendingRestore {
    async fn deliver(self: Box<Self>) -> Result<(), PortError> {
        let id = self.id;
        let incoming_volumes = Arc::clone(&self.incoming_volumes);
        incoming_volumes.offer(id, self).await.map_err(from_step_error)
    }
}

#[async_trait]
impl ContentSource for PendingRestore {
    async fn fill(self: Box<Self>, store: &Store, new_volume: &NewVolume) -> Result<(), StepError> {
        let PendingRestore {
            content: RestoreSource { repository, series, guid, verifies_data, pools, backup_target },
            growth,
            ..
        } = *self;
        let progress = Progress::new();
        let _progress_guard = pools.transfers.publish_progress(new_volume.id, &progress);
        let restore_result = repository
            .restore(
                series,
                guid,
                store,
                &growth::with_maximum_size(store, new_volume, &growth),
                verifies_data,
                &progress,
            )
            .await;
        if restore_result.is_err() {
            let (targets, name) = backup_target;
            targets.request_check(&name, series).await;
        }
        growth::apply_final_size(store, new_volume, growth, restore_result).await
    }
}
