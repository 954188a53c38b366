//! Backup bases: snapshots of disks at their last backup, which ZFS needs to report what has changed since.
//!
//! ```text
//!   <id>@snap-S --keep--> with basalt:base=<series> --remove--> <id>@kept-* --release--> no property --> destroyed
//! ```
//! **Failure.** Each step is one command. A hidden snapshot without the property, or outside `instances`, is removed by
//! the next sweep. A missing or outdated base only costs a complete read, because an extent map is used only with the
//! snapshot that it was made from.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use basalt_model::{SnapshotId, VolumeId};
use basalt_runtime::{chain, spawn_blocking};

use super::branches::UserSnapshot;
use super::cut::StreamPart;
use super::increment::Increment;
use super::names::{self, BASE};
use super::run::is_missing;
use super::{ZfsStore, argv};
use crate::changed_blocks::{ChangedBlocks, ChangedPieces};
use crate::{Error, Space, TreeView, disk};

/// The number of the ZFS object that holds a zvol's data. For a file, it is the inode number.
const ZVOL_OBJECT: u64 = 1;
/// Bases are released if less than one part in this many of the pool is free, so that guests get the space.
const MIN_FREE_DIVISOR: u64 = 10;

#[derive(Debug)]
struct BackupBase {
    name: String,
    series: Option<VolumeId>,
    /// Creation time, as a transaction number of the pool.
    transaction: u64,
    /// Bytes that only this snapshot references.
    used: u64,
}

impl ZfsStore {
    /// The bases of a dataset and of all below it.
    async fn list_bases(&self, dataset: &str) -> Result<Vec<BackupBase>, Error> {
        let all = self.zfs.get_all(dataset, &[BASE, "createtxg", "used"]).await?;
        let used = |name: &str| all.get(name).and_then(|properties| properties.number("used")).unwrap_or(0);
        let snapshots = all.iter().filter(|(name, _)| name.contains('@'));
        let bases = snapshots.filter_map(|(name, properties)| {
            let series = properties.local(BASE)?.parse().ok();
            let at = properties.number("createtxg")?;
            Some(BackupBase {
                name: name.clone(),
                series,
                transaction: at,
                used: used(name) + used(&names::disk(name)),
            })
        });
        Ok(bases.collect())
    }

    async fn list_volume_bases(&self, id: VolumeId) -> Result<Vec<BackupBase>, Error> {
        let lacks_bases = self.lacks_bases.try_lock().is_ok_and(|lacks| *lacks);
        if lacks_bases { Ok(Vec::new()) } else { self.list_bases(&self.names.volume(id).name).await }
    }

    /// Returns the bytes that a volume's hidden bases use, which do not count as the volume's usage.
    pub(super) async fn used_by_bases(&self, id: VolumeId) -> Result<u64, Error> {
        Ok(self
            .list_volume_bases(id)
            .await?
            .iter()
            .filter(|base| names::is_hidden(&base.name))
            .map(|base| base.used)
            .sum())
    }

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
        let point = part.dataset_name(&user_snapshot.name());
        let to = self.zfs_guid(&point).await?;
        let bases = self.list_bases(&user_snapshot.dataset).await?.into_iter();
        let base = bases
            .filter(|base| base.series == Some(series) && base.transaction < user_snapshot.transaction)
            .max_by_key(|base| base.transaction);
        let compare = async {
            let Some(base) = base.map(|base| part.dataset_name(&base.name)) else { return Ok(None) };
            let from = self.zfs_guid(&base).await?;
            let touched = self.read_changed_pieces(&base, &point, Increment { from, to, object }).await?;
            // The map of the base matches only if its disk was the same object, and had the same size.
            Ok::<_, Error>(Some(([from, object, size], touched)))
        };
        let since = compare.await.unwrap_or_else(|error| {
            tracing::warn!(volume = %id, error = chain(&error), "cannot tell what has changed; reading the whole disk");
            None
        });
        Ok(Some(ChangedBlocks::new([to, object, size], since)))
    }

    /// The object number and the size of the disk in a view.
    async fn disk_object(&self, view: &TreeView) -> Result<Option<(u64, u64)>, Error> {
        let device = view.device().map(Path::to_owned);
        let file = view.volume().join(disk::DISK_FILE);
        let inspect = move || match device {
            Some(device) => disk::length(&device).map(|size| Some((ZVOL_OBJECT, size))),
            None => match file.symlink_metadata() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                found => found.map(|found| found.is_file().then(|| (found.ino(), found.len()))),
            },
        };
        spawn_blocking("look for disk", inspect).await?.map_err(|error| self.io_error("look for disk", error))
    }

    /// Returns ZFS's own `guid` property of a snapshot.
    async fn zfs_guid(&self, snapshot: &str) -> Result<u64, Error> {
        let found = self.zfs.get(snapshot, &["guid"]).await?.and_then(|found| found.number("guid"));
        found.ok_or_else(|| Error::not_found(format!("snapshot {snapshot}")))
    }

    async fn read_changed_pieces(&self, base: &str, point: &str, increment: Increment) -> Result<ChangedPieces, Error> {
        let failed = |error| self.zfs.command_error("list changes", error);
        let mut running = self.zfs.runner.stream(argv::send_plain(base, point)).await.map_err(failed)?;
        let touched = match running.stdout.take() {
            Some(pipe) => increment.read(pipe).await,
            None => Err(io::ErrorKind::BrokenPipe.into()),
        };
        match (touched, running.wait().await) {
            // A stream that is refused makes the command fail, too: report the cause.
            (Err(error), _) if error.kind() == io::ErrorKind::InvalidData => Err(self.io_error("list changes", error)),
            (touched, ended) => {
                ended.map_err(failed).and(touched.map_err(|error| self.io_error("list changes", error)))
            }
        }
    }

    pub(super) async fn replace_base(&self, snapshot: &UserSnapshot, series: VolumeId) -> Result<(), Error> {
        let name = snapshot.name();
        let mut lacks_bases = self.lacks_bases.lock().await;
        *lacks_bases = false;
        self.zfs.run("keep base", argv::set(&name, (BASE, &series.to_string()))).await?;
        drop(lacks_bases);
        for base in self.list_bases(&snapshot.dataset).await? {
            if base.series == Some(series) && base.name != name {
                self.release_base(&base).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn release_other_bases(&self, except: &BTreeSet<(VolumeId, VolumeId)>) -> Result<(), Error> {
        let mut lacks_bases = self.lacks_bases.lock().await;
        if *lacks_bases {
            return Ok(());
        }
        let is_wanted = |base: &BackupBase| {
            let dataset = base.name.split('@').next();
            let volume: Option<VolumeId> = dataset.and_then(|dataset| dataset.rsplit('/').next()?.parse().ok());
            volume.zip(base.series).is_some_and(|key| except.contains(&key))
        };
        let all = self.list_bases(&self.names.directory("instances")).await?;
        for base in all.iter().filter(|base| !is_wanted(base)) {
            self.release_base(base).await?;
        }
        *lacks_bases = !all.iter().any(is_wanted);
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
