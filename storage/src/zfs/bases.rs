//! Backup bases. A base is the snapshot of a disk from its last backup, which ZFS needs to report what has changed
//! since. Each series of backups has its own base. When the user removes that snapshot, it is hidden instead of
//! destroyed. To release a base is to destroy it if it is hidden and has no clones, and otherwise to remove its
//! property `basalt:base`.
//!
//! ```text
//!   <id>@snap-S                            a snapshot of the volume <id>
//!   <id>@snap-S, basalt:base=<series>      after a backup has made it the base of a series
//!   <id>@kept-*, basalt:base=<series>      hidden, after the user has removed it
//!   <id>@kept-*                            released; destroyed as soon as it has no clones
//! ```
//! **Failure.** Each step is one command. The next garbage collection removes a hidden snapshot that lacks the
//! property, or that is not below the dataset `instances`, which holds the volumes. A missing or outdated base only
//! costs a complete read of the disk, because the checksums of a backup are reused only with the snapshot that they
//! were computed from.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use basalt_model::{SnapshotId, VolumeId};
use basalt_runtime::{error_chain, spawn_blocking};

use super::branches::UserSnapshot;
use super::cut::StreamPart;
use super::increment::Increment;
use super::names::{self, BASE};
use super::run::is_missing;
use super::{ZfsStore, argv};
use crate::changed_blocks::{ChangedBlocks, ChangedPieces};
use crate::{Error, Space, TreeView, disk};

/// The number of the ZFS object that holds a zvol's data. For a disk file, the object number is its inode number.
const ZVOL_OBJECT: u64 = 1;
/// Bases are released when less than 1/`MIN_FREE_DIVISOR` of the pool is free, so that guests get the space.
const MIN_FREE_DIVISOR: u64 = 10;

#[derive(Debug)]
struct BackupBase {
    name: String,
    /// Id of the backup series that the snapshot is the base of.
    series_id: Option<VolumeId>,
    /// Creation time, as a transaction number of the pool.
    creation_transaction: u64,
    /// Bytes that only this snapshot references.
    used_bytes: u64,
}

impl ZfsStore {
    /// The bases of a dataset and of its descendants.
    async fn list_bases(&self, dataset: &str) -> Result<Vec<BackupBase>, Error> {
        let datasets = self.zfs.get_all(dataset, &[BASE, "createtxg", "used"]).await?;
        let used_bytes_of =
            |name: &str| datasets.get(name).and_then(|properties| properties.number("used")).unwrap_or(0);
        let snapshots = datasets.iter().filter(|(name, _)| name.contains('@'));
        let bases = snapshots.filter_map(|(name, properties)| {
            // `BASE` is the property `basalt:base`. Only a value that is set on the snapshot itself counts, not an
            // inherited one.
            let series = properties.local_value(BASE)?.parse().ok();
            let transaction = properties.number("createtxg")?;
            Some(BackupBase {
                name: name.clone(),
                series_id: series,
                creation_transaction: transaction,
                used_bytes: used_bytes_of(name) + used_bytes_of(&names::zvol_of(name)),
            })
        });
        Ok(bases.collect())
    }

    async fn list_volume_bases(&self, id: VolumeId) -> Result<Vec<BackupBase>, Error> {
        // The flag is set while the pool is known to have no bases, which saves listing its snapshots.
        let lacks_bases = self.has_no_backup_bases.try_lock().is_ok_and(|flag| *flag);
        if lacks_bases { Ok(Vec::new()) } else { self.list_bases(&self.dataset_names.volume(id).name).await }
    }

    /// Returns the bytes that a volume's hidden bases use, which do not count as the volume's usage.
    pub(super) async fn backup_base_bytes(&self, id: VolumeId) -> Result<u64, Error> {
        Ok(self
            .list_volume_bases(id)
            .await?
            .iter()
            .filter(|base| names::is_hidden(&base.name))
            .map(|base| base.used_bytes)
            .sum())
    }

    /// Returns the blocks of the disk that differ between `snapshot`, which is opened as `view`, and the base of
    /// `series`. Returns `None` if the volume has no disk. Implements `Snapshots::changed_blocks`.
    pub(super) async fn compare_with_base(
        &self,
        id: VolumeId,
        snapshot: SnapshotId,
        view: &TreeView,
        series: VolumeId,
    ) -> Result<Option<ChangedBlocks>, Error> {
        let Some((object, size)) = self.disk_object(view).await? else { return Ok(None) };
        let user_snapshot = self.find_snapshot(id, snapshot).await?;
        let part = if view.device().is_some() { StreamPart::Disk } else { StreamPart::Volume };
        let snapshot_name = part.dataset_name(&user_snapshot.name());
        let snapshot_guid = self.zfs_guid(&snapshot_name).await?;
        let bases = self.list_bases(&user_snapshot.dataset).await?.into_iter();
        let base = bases
            .filter(|base| {
                base.series_id == Some(series) && base.creation_transaction < user_snapshot.creation_transaction
            })
            .max_by_key(|base| base.creation_transaction);
        let comparison = async {
            let Some(base) = base.map(|base| part.dataset_name(&base.name)) else { return Ok(None) };
            let base_guid = self.zfs_guid(&base).await?;
            let changed_pieces = self
                .read_changed_pieces(
                    &base,
                    &snapshot_name,
                    Increment { base_guid, snapshot_guid, object_number: object },
                )
                .await?;
            // The checksums from the base are valid only if its disk was the same ZFS object, and had the same size.
            Ok::<_, Error>(Some(([base_guid, object, size], changed_pieces)))
        };
        let changes_since_base = comparison.await.unwrap_or_else(|error| {
            tracing::warn!(volume = %id, error = error_chain(&error), "cannot tell what has changed; reading the whole disk");
            None
        });
        Ok(Some(ChangedBlocks::new([snapshot_guid, object, size], changes_since_base)))
    }

    /// The ZFS object number of the disk in `view`, and its size in bytes.
    async fn disk_object(&self, view: &TreeView) -> Result<Option<(u64, u64)>, Error> {
        let device = view.device().map(Path::to_owned);
        let file = view.volume_directory().join(disk::DISK_FILE);
        let inspect = move || match device {
            Some(device) => disk::length(&device).map(|size| Some((ZVOL_OBJECT, size))),
            None => match file.symlink_metadata() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                result => result.map(|metadata| metadata.is_file().then(|| (metadata.ino(), metadata.len()))),
            },
        };
        spawn_blocking("look for disk", inspect).await?.map_err(|error| self.io_error("look for disk", error))
    }

    /// Returns ZFS's own `guid` property of a snapshot.
    async fn zfs_guid(&self, snapshot: &str) -> Result<u64, Error> {
        let guid = self.zfs.get(snapshot, &["guid"]).await?.and_then(|properties| properties.number("guid"));
        guid.ok_or_else(|| Error::not_found(format!("snapshot {snapshot}")))
    }

    /// Finds the changed blocks of a disk by parsing the incremental send stream between two snapshots. `increment`
    /// identifies the snapshots and the disk's object in that stream.
    async fn read_changed_pieces(
        &self,
        base: &str,
        snapshot: &str,
        increment: Increment,
    ) -> Result<ChangedPieces, Error> {
        let command_error = |error| self.zfs.command_error("list changes", error);
        let mut process = self.zfs.runner.stream(argv::send_plain(base, snapshot)).await.map_err(command_error)?;
        let parse_result = match process.stdout.take() {
            Some(pipe) => increment.read(pipe).await,
            None => Err(io::ErrorKind::BrokenPipe.into()),
        };
        match (parse_result, process.wait().await) {
            // A parse error closes the pipe, which makes the command fail too. Report the parse error.
            (Err(error), _) if error.kind() == io::ErrorKind::InvalidData => Err(self.io_error("list changes", error)),
            (parse_result, exit_result) => exit_result
                .map_err(command_error)
                .and(parse_result.map_err(|error| self.io_error("list changes", error))),
        }
    }

    /// Makes `snapshot` the base of the series, and releases its earlier bases.
    pub(super) async fn replace_base(&self, snapshot: &UserSnapshot, series: VolumeId) -> Result<(), Error> {
        let name = snapshot.name();
        let mut lacks_bases = self.has_no_backup_bases.lock().await;
        *lacks_bases = false;
        self.zfs.run("keep base", argv::set(&name, (BASE, &series.to_string()))).await?;
        drop(lacks_bases);
        for base in self.list_bases(&snapshot.dataset).await? {
            if base.series_id == Some(series) && base.name != name {
                self.release_base(&base).await?;
            }
        }
        Ok(())
    }

    /// Releases all bases, except those of the pairs of volume id and series id in `except`.
    pub(super) async fn release_other_bases(&self, except: &BTreeSet<(VolumeId, VolumeId)>) -> Result<(), Error> {
        let mut lacks_bases = self.has_no_backup_bases.lock().await;
        if *lacks_bases {
            return Ok(());
        }
        let is_wanted = |base: &BackupBase| {
            let dataset = base.name.split('@').next();
            let volume: Option<VolumeId> = dataset.and_then(|dataset| dataset.rsplit('/').next()?.parse().ok());
            volume.zip(base.series_id).is_some_and(|key| except.contains(&key))
        };
        let bases = self.list_bases(&self.dataset_names.directory("instances")).await?;
        for base in bases.iter().filter(|base| !is_wanted(base)) {
            self.release_base(base).await?;
        }
        *lacks_bases = !bases.iter().any(is_wanted);
        Ok(())
    }

    pub(super) async fn release_bases_if_full(&self, Space { total, used }: Space) {
        if total - used < total / MIN_FREE_DIVISOR
            && let Err(error) = self.release_other_bases(&BTreeSet::new()).await
        {
            tracing::warn!(pool = self.zfs.error_context, %error, "cannot release the bases of backups");
        }
    }

    /// Releases the bases of a volume whose content is replaced. Failures are only logged: a leftover base only takes
    /// space.
    pub(super) async fn release_bases_of(&self, id: VolumeId) {
        let release = async {
            for base in self.list_volume_bases(id).await? {
                self.release_base(&base).await?;
            }
            Ok::<_, Error>(())
        };
        if let Err(error) = release.await {
            tracing::warn!(volume = %id, %error, "cannot release the bases of backups");
        }
    }

    async fn release_base(&self, base: &BackupBase) -> Result<(), Error> {
        if names::is_hidden(&base.name) && self.destroy_unless_cloned(&base.name).await? {
            return Ok(());
        }
        match self.zfs.try_run(argv::inherit(&base.name, BASE)).await {
            Err(error) if !is_missing(&error) => Err(self.zfs.command_error("release base", error)),
            Ok(()) | Err(_) => Ok(()),
        }
    }
}
