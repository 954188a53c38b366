//! Gives the API access to backup targets, and restores instances and volumes from them.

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
use basalt_runtime::{IdleCache, chain};
use basalt_step::StepError;
use basalt_step::port_error::{from_kind, from_step_error};
use basalt_storage::{Error, ErrorKind, Guid, NewVolume, Progress, Store};
use basalt_transfer::external::{Fill, IncomingVolumes};
use basalt_types::backup_file::{AttachedVolume, Index};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::growth;

/// Number of series that are read concurrently.
const CONCURRENT_READS: usize = 8;
/// Time for which the file index of a backup is kept after its last use.
const BROWSER_TIMEOUT: Duration = Duration::from_secs(600);

/// Access to backup targets; new volumes are made by the agent.
#[derive(Debug)]
pub struct NodeBackupTargets {
    /// Backups whose files were read recently.
    pub browsers: IdleCache<(BackupTargetName, String), Arc<Browser>>,
    pub backup_targets: Arc<BackupTargets>,
    pub pools: Arc<Pools>,
    pub incoming_volumes: Arc<IncomingVolumes>,
}

/// Converts an error with its full text, for administrators. The API hides the text from restricted clients.
fn to_port_error(error: Error) -> PortError {
    match error.kind() {
        ErrorKind::Host => PortError::Unavailable(chain(&error)),
        kind => from_kind(kind, chain(&error)),
    }
}

fn backup_id(series: VolumeId, guid: Guid) -> String {
    format!("{series}.{guid}")
}

/// Opens the target, and finds a backup there by its [`id`].
async fn find_backup(
    backup_targets: &BackupTargets,
    backup_target: &BackupTargetName,
    id: &str,
) -> Result<(Repository, VolumeId, BackupEntry), PortError> {
    let missing = || PortError::NotFound(format!("Backup {id:?}"));
    let (series, guid) = id.split_once('.').ok_or_else(missing)?;
    let series: VolumeId = series.parse().map_err(|_| missing())?;
    let guid: Guid = guid.parse().map_err(|_| missing())?;
    let backup_target = backup_targets.open(backup_target).await.map_err(to_port_error)?;
    let saved =
        backup_target.list_backups(series).await.map_err(to_port_error)?.into_iter().find(|saved| saved.guid == guid);
    Ok((backup_target, series, saved.ok_or_else(missing)?))
}

/// Reads the index that describes the instance or volume of a backup.
async fn read_index(backup_target: &Repository, series: VolumeId, saved: &BackupEntry) -> Result<Index, Error> {
    let subject = backup_target.read_manifest(series, saved).await?.subject;
    let invalid = |error: serde_json::Error| Error::Invalid { what: "the backup".into(), why: error.to_string() };
    serde_json::from_value(subject).map_err(invalid)
}

async fn read_series(backup_target: &Repository, series: VolumeId) -> Result<Option<StoredSeries>, Error> {
    let all = backup_target.list_backups(series).await?;
    if all.is_empty() {
        return Ok(None);
    }
    let mut newest_index = Index { name: series.to_string(), ..Index::default() };
    for saved in all.iter().rev() {
        match read_index(backup_target, series, saved).await {
            // A damaged manifest must not hide the other backups. The error is reported when that backup is used.
            Err(error) if error.kind() == ErrorKind::Invalid => {}
            read => {
                newest_index = read?;
                break;
            }
        }
    }
    let damaged = backup_target.list_damaged(series, &all).await?;
    let backups = all.iter().map(|saved| StoredBackup {
        id: backup_id(series, saved.guid),
        created_at: saved.at,
        size: saved.bytes,
        incremental: saved.base.is_some(),
        damaged: damaged.contains(&saved.guid),
        volumes: Vec::new(),
    });
    Ok(Some(StoredSeries { id: series, index: newest_index, backups: backups.collect() }))
}

/// Adds the backups of attached volumes to those of their instances, and drops any that belong to none.
fn group_by_instance(all: impl Iterator<Item = StoredSeries>) -> Vec<StoredSeries> {
    let (volumes, mut roots): (Vec<_>, Vec<_>) = all.partition(|series| is_volume_series(series.id));
    for StoredSeries { id, index, backups } in volumes {
        let Some(root) = roots.iter_mut().find(|root| belongs_to(id, root.id)) else { continue };
        for part in backups {
            let guid = part.id.rsplit('.').next();
            let Some(backup) = root.backups.iter_mut().find(|backup| backup.id.rsplit('.').next() == guid) else {
                continue;
            };
            backup.size += part.size;
            backup.damaged |= part.damaged;
            let pool = index.pool.clone();
            let name = index.name.clone();
            backup.volumes.push(AttachedVolume { id: part.id, pool, name, devices: Vec::new() });
        }
    }
    roots
}

#[async_trait]
impl Port for NodeBackupTargets {
    async fn check_and_initialize(&self, backup_target: &model::BackupTarget) -> Result<(), PortError> {
        self.backup_targets.open_or_initialise(backup_target).await.map(drop).map_err(to_port_error)
    }

    async fn list(&self, backup_target: &BackupTargetName) -> Result<Vec<StoredSeries>, PortError> {
        let backup_target = self.backup_targets.open(backup_target).await.map_err(to_port_error)?;
        let all = backup_target.list_series().await.map_err(to_port_error)?;
        let found = stream::iter(all).map(|series| read_series(&backup_target, series)).buffered(CONCURRENT_READS);
        let found: Vec<Option<StoredSeries>> = found.try_collect().await.map_err(to_port_error)?;
        Ok(group_by_instance(found.into_iter().flatten()))
    }

    async fn open(
        &self,
        backup_target: &BackupTargetName,
        id: &str,
        check: bool,
    ) -> Result<Box<dyn BackupFile>, PortError> {
        let origin = (Arc::clone(&self.backup_targets), backup_target.clone());
        let (backup_target, series, saved) = find_backup(&self.backup_targets, backup_target, id).await?;
        let index = read_index(&backup_target, series, &saved).await.map_err(to_port_error)?;
        let volumes: Vec<VolumeId> =
            index.volumes.iter().filter_map(|volume| volume.id.split_once('.')?.0.parse().ok()).collect();
        backup_target.check_group(series, saved.guid, &volumes).await.map_err(to_port_error)?;
        let pools = Arc::clone(&self.pools);
        let incoming_volumes = Arc::clone(&self.incoming_volumes);
        Ok(Box::new(OpenedBackup {
            index,
            content: RestoreSource { backup_target, series, guid: saved.guid, verifies_data: check, pools, origin },
            incoming_volumes,
        }))
    }

    async fn open_file(
        &self,
        backup_target: &BackupTargetName,
        id: &str,
        path: &Path,
    ) -> Result<StoredFile, FileError> {
        let open = async {
            let (repository, series, saved) = find_backup(&self.backup_targets, backup_target, id).await?;
            let index = read_index(&repository, series, &saved).await.map_err(to_port_error)?;
            Ok::<_, PortError>(Arc::new(Browser::new(repository, Mount::list((series, saved.guid), &index))))
        };
        self.browsers.get((backup_target.clone(), id.to_owned()), BROWSER_TIMEOUT, open).await?.open(path).await
    }

    async fn remove(&self, name: &BackupTargetName, id: &str) -> Result<(), PortError> {
        let (backup_target, series, saved) = find_backup(&self.backup_targets, name, id).await?;
        if is_volume_series(series) {
            return Err(PortError::Conflict(
                "this volume is part of the backup of an instance: delete that one".into(),
            ));
        }
        backup_target.remove(series, saved.guid).await.map_err(to_port_error)?;
        self.backup_targets.request_check(name, series).await;
        let view = self.backup_targets.cluster.view();
        let running: Vec<Guid> = view.series.values().filter_map(|known| known.current.map(Guid::from)).collect();
        // Ids begin with the time. Older orphans may have been kept as bases of this backup.
        let is_obsolete = |guid: Guid| guid <= saved.guid && !running.contains(&guid);
        backup_target.remove_orphans(|found| belongs_to(found, series), is_obsolete).await.map_err(to_port_error)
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
    backup_target: Repository,
    series: VolumeId,
    guid: Guid,
    verifies_data: bool,
    pools: Arc<Pools>,
    /// The target, which is checked for damage if the restore fails.
    origin: (Arc<BackupTargets>, BackupTargetName),
}

#[derive(Debug)]
struct PendingRestore {
    id: VolumeId,
    content: RestoreSource,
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
impl Fill for PendingRestore {
    async fn fill(self: Box<Self>, store: &Store, to: &NewVolume) -> Result<(), StepError> {
        let PendingRestore {
            content: RestoreSource { backup_target, series, guid, verifies_data: check, pools, origin },
            growth,
            ..
        } = *self;
        let progress = Progress::new();
        let _shown = pools.transfers.publish_progress(to.id, &progress);
        let restored = backup_target
            .restore(series, guid, store, &growth::with_maximum_size(store, to, &growth), check, &progress)
            .await;
        if restored.is_err() {
            let (targets, name) = origin;
            targets.request_check(&name, series).await;
        }
        growth::apply_final_size(store, to, growth, restored).await
    }
}
