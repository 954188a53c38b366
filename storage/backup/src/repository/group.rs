//! Backups of an instance that include its storage volumes.
//!
//! Each volume has its own series, whose id shows which series of a root volume it belongs to. All backups of one moment
//! have the same [`Guid`]. The manifest of the root volume is written last and removed first, so it alone decides whether
//! the group exists. Without it, the backup of a volume is an orphan, which only stays while others build on it.

use std::collections::BTreeSet;

use basalt_model::{Timestamp, VolumeId};
use basalt_storage::{Error, Guid, Progress};
use uuid::Uuid;

use super::Repository;
use super::manifest::{self, BackupEntry};
use super::save::{Draft, Source};
use crate::store::ERROR_SUBJECT;

/// Returns the series of a storage volume within the backups of an instance.
pub fn volume_series(root: VolumeId, volume: VolumeId) -> VolumeId {
    let fold = |id: VolumeId| id.0.as_u64_pair().0 ^ id.0.as_u64_pair().1;
    VolumeId(Uuid::new_v8(Uuid::from_u64_pair(fold(root), fold(volume)).into_bytes()))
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
    /// Like [`Repository::save`], after completing the backups of the `volumes`. Completing the draft commits all of them.
    pub async fn save_group(
        &self,
        root: &Source,
        volumes: &[Source],
        progress: &Progress,
    ) -> Result<Option<Draft>, Error> {
        for volume in volumes {
            if let Some(draft) = self.save(volume, progress).await? {
                self.complete(draft).await?;
            }
        }
        self.save(root, progress).await
    }

    /// Like [`Repository::complete`], if the `volumes` are still there. The size in the result includes them.
    pub async fn complete_group(&self, draft: Draft, volumes: &[Source]) -> Result<BackupEntry, Error> {
        let mut bytes = 0;
        for volume in volumes {
            let Some(saved) =
                self.list_backups(volume.series).await?.into_iter().find(|saved| saved.guid == volume.guid)
            else {
                self.abandon(draft).await?;
                return Err(Error::invalid(
                    ERROR_SUBJECT,
                    "a volume of the new backup was removed meanwhile: create it again",
                ));
            };
            bytes += saved.bytes;
        }
        let saved = self.complete(draft).await?;
        Ok(BackupEntry { bytes: saved.bytes + bytes, ..saved })
    }

    /// Marks a backup as damaged if the manifest of one of its `volumes` is missing. No read would ever notice that.
    pub async fn check_group(&self, root: VolumeId, guid: Guid, volumes: &[VolumeId]) -> Result<(), Error> {
        for series in volumes {
            if self.list_backups(*series).await?.iter().all(|saved| saved.guid != guid) {
                self.mark_damaged(root, guid).await;
            }
        }
        Ok(())
    }

    /// Returns when the newest backup was made that is not known to be damaged, and how many are. `stored_series` are all
    /// [series](Self::series).
    pub async fn find_last_good(
        &self,
        root: VolumeId,
        stored_series: &[VolumeId],
    ) -> Result<(Option<Timestamp>, usize), Error> {
        let backups = self.list_backups(root).await?;
        let damaged = self.list_damaged_groups(root, &backups, stored_series).await?;
        let last_good = backups.iter().rfind(|saved| !damaged.contains(&saved.guid)).map(|saved| saved.at);
        Ok((last_good, backups.iter().filter(|saved| damaged.contains(&saved.guid)).count()))
    }

    /// Like [`Repository::list_damaged`], and adds the backups with a damaged storage volume in one of the
    /// `stored_series` series.
    pub(super) async fn list_damaged_groups(
        &self,
        root: VolumeId,
        backups: &[BackupEntry],
        stored_series: &[VolumeId],
    ) -> Result<BTreeSet<Guid>, Error> {
        let mut damaged = self.list_damaged(root, backups).await?;
        for &series in stored_series {
            if belongs_to(series, root) {
                damaged.extend(self.list_damaged(series, &self.list_backups(series).await?).await?);
            }
        }
        Ok(damaged)
    }

    /// Removes orphans and incomplete data from the selected series of storage volumes. `is_finished` must exclude any
    /// backup that is still being made.
    pub async fn remove_orphans(
        &self,
        is_selected: impl Fn(VolumeId) -> bool,
        is_finished: impl Fn(Guid) -> bool + Copy,
    ) -> Result<(), Error> {
        let mut all_series: BTreeSet<VolumeId> = self.list_series().await?.into_iter().collect();
        let with_data = self.store.list(manifest::DATA_DIRECTORY).await?;
        all_series.extend(with_data.iter().filter_map(|name| name.parse::<VolumeId>().ok()));
        let (volumes, roots): (Vec<VolumeId>, Vec<VolumeId>) =
            all_series.into_iter().partition(|id| is_volume_series(*id));
        for series in volumes {
            if !is_selected(series) {
                continue;
            }
            let root = roots.iter().copied().find(|root| belongs_to(series, *root));
            let manifests = match root {
                Some(root) => self.store.list(&manifest::manifests_directory(root)).await?,
                None => Vec::new(),
            };
            let mut bases = BTreeSet::new();
            for saved in self.list_backups(series).await?.into_iter().rev() {
                let has_root_manifest = manifests.iter().any(|name| name.contains(&saved.guid.to_string()));
                if has_root_manifest || bases.contains(&saved.guid) || !is_finished(saved.guid) {
                    bases.extend(saved.base);
                } else {
                    self.discard(series, &saved).await?;
                }
            }
            self.remove_unreferenced_data(series, is_finished).await?;
        }
        Ok(())
    }
}
