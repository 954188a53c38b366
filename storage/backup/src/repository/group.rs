//! Backups of an instance that include its storage volumes.
//!
//! A series is all backups of one volume. Each storage volume has its own series, whose id shows which root volume's
//! series it belongs to. The backups that are made together form a group, and have the same [`StateGuid`]. The manifest
//! of the root volume is written last and removed first, so it alone decides whether the group exists. Without that
//! manifest, the backup of a storage volume is an orphan, which is kept only while other backups are based on it.

use std::collections::BTreeSet;

use basalt_model::{Timestamp, VolumeId};
use basalt_storage::{Error, Progress, StateGuid};
use uuid::Uuid;

use super::Repository;
use super::manifest::{self, BackupEntry};
use super::save::{Source, UncommittedBackup};
use crate::store::ERROR_SUBJECT;

/// Returns the id of the series of a storage volume within the backups of an instance. Series ids have the form of
/// volume ids: the first half is derived from the root volume's series, and the second half from the storage volume.
pub fn volume_series(root: VolumeId, volume: VolumeId) -> VolumeId {
    let fold_to_u64 = |id: VolumeId| id.0.as_u64_pair().0 ^ id.0.as_u64_pair().1;
    VolumeId(Uuid::new_v8(Uuid::from_u64_pair(fold_to_u64(root), fold_to_u64(volume)).into_bytes()))
}

/// Whether a series is that of a storage volume within an instance's backups. No instance or volume id has this UUID
/// version.
pub fn is_volume_series(series: VolumeId) -> bool {
    series.0.get_version_num() == 8
}

/// Whether a series is part of the backups in series `root`.
pub fn belongs_to(series: VolumeId, root: VolumeId) -> bool {
    series.0.as_u64_pair().0 == volume_series(root, root).0.as_u64_pair().0
}

impl Repository {
    /// Stores complete backups of the storage `volumes`, and then the data of the `root` volume. Returns the root
    /// volume's draft (its backup without a manifest), or `None` if that backup is already complete. Completing the
    /// draft commits the whole group.
    pub async fn save_group(
        &self,
        root: &Source,
        volumes: &[Source],
        progress: &Progress,
    ) -> Result<Option<UncommittedBackup>, Error> {
        for volume in volumes {
            if let Some(draft) = self.save(volume, progress).await? {
                self.complete(draft).await?;
            }
        }
        self.save(root, progress).await
    }

    /// Commits a group by writing the manifest of the root volume's `draft`. Fails and removes the draft if the backup
    /// of one of the storage `volumes` is missing. The size in the result is that of the whole group.
    pub async fn complete_group(&self, draft: UncommittedBackup, volumes: &[Source]) -> Result<BackupEntry, Error> {
        let mut volume_bytes = 0;
        for volume in volumes {
            let Some(backup) =
                self.list_backups(volume.series).await?.into_iter().find(|backup| backup.guid == volume.guid)
            else {
                self.abandon(draft).await?;
                return Err(Error::invalid(
                    ERROR_SUBJECT,
                    "a volume of the new backup was removed meanwhile: create it again",
                ));
            };
            volume_bytes += backup.bytes;
        }
        let backup = self.complete(draft).await?;
        Ok(BackupEntry { bytes: backup.bytes + volume_bytes, ..backup })
    }

    /// Marks a backup as damaged if the manifest of one of its `volumes` is missing. Reading the root volume's backup
    /// would not detect that.
    pub async fn check_group(&self, root: VolumeId, guid: StateGuid, volumes: &[VolumeId]) -> Result<(), Error> {
        for series in volumes {
            if self.list_backups(*series).await?.iter().all(|backup| backup.guid != guid) {
                self.mark_damaged(root, guid).await;
            }
        }
        Ok(())
    }

    /// Returns the time of the newest backup that is not known to be damaged, and the number of damaged backups.
    /// `stored_series` lists all series in the repository.
    pub async fn find_last_good(
        &self,
        root: VolumeId,
        stored_series: &[VolumeId],
    ) -> Result<(Option<Timestamp>, usize), Error> {
        let backups = self.list_backups(root).await?;
        let damaged_guids = self.list_damaged_groups(root, &backups, stored_series).await?;
        let last_good =
            backups.iter().rfind(|backup| !damaged_guids.contains(&backup.guid)).map(|backup| backup.taken_at);
        Ok((last_good, backups.iter().filter(|backup| damaged_guids.contains(&backup.guid)).count()))
    }

    /// Returns those of the root volume's `backups` that are damaged, and the groups in which the backup of a storage
    /// volume is damaged. `stored_series` lists all series in the repository.
    pub(super) async fn list_damaged_groups(
        &self,
        root: VolumeId,
        backups: &[BackupEntry],
        stored_series: &[VolumeId],
    ) -> Result<BTreeSet<StateGuid>, Error> {
        let mut damaged_guids = self.list_damaged(root, backups).await?;
        for &series in stored_series {
            if belongs_to(series, root) {
                damaged_guids.extend(self.list_damaged(series, &self.list_backups(series).await?).await?);
            }
        }
        Ok(damaged_guids)
    }

    /// Removes orphans and incomplete data from the selected series of storage volumes. `is_finished` must exclude any
    /// backup that is still being made.
    pub async fn remove_orphans(
        &self,
        is_selected: impl Fn(VolumeId) -> bool,
        is_finished: impl Fn(StateGuid) -> bool + Copy,
    ) -> Result<(), Error> {
        let mut all_series: BTreeSet<VolumeId> = self.list_series().await?.into_iter().collect();
        let data_directories = self.store.list(manifest::DATA_DIRECTORY).await?;
        all_series.extend(data_directories.iter().filter_map(|name| name.parse::<VolumeId>().ok()));
        let (storage_volume_series, root_series): (Vec<VolumeId>, Vec<VolumeId>) =
            all_series.into_iter().partition(|id| is_volume_series(*id));
        for series in storage_volume_series {
            if !is_selected(series) {
                continue;
            }
            let root = root_series.iter().copied().find(|root| belongs_to(series, *root));
            let manifests = match root {
                Some(root) => self.store.list(&manifest::manifests_directory(root)).await?,
                None => Vec::new(),
            };
            let mut bases = BTreeSet::new();
            for backup in self.list_backups(series).await?.into_iter().rev() {
                let has_root_manifest = manifests.iter().any(|name| name.contains(&backup.guid.to_string()));
                if has_root_manifest || bases.contains(&backup.guid) || !is_finished(backup.guid) {
                    bases.extend(backup.base);
                } else {
                    self.discard(series, &backup).await?;
                }
            }
            self.remove_unreferenced_data(series, is_finished).await?;
        }
        Ok(())
    }
}
