//! Records which backups of a series (the backups of one volume) are damaged. The marks are in the repository, because
//! the member or cluster that finds the damage need not be the one that makes the next backup.

use std::collections::BTreeSet;

use basalt_model::VolumeId;
use basalt_storage::{Error, StateGuid};

use super::Repository;
use super::chain::chain;
use super::manifest::{BackupEntry, DATA_DIRECTORY};
use super::save::CHANGES_PREFIX;

fn marks_directory(series: VolumeId) -> String {
    format!("damaged/{series}")
}

/// Returns the series and the GUID of the backup that cannot be restored without `object`, the path of a file in the
/// repository. A restore needs the backup's manifest, and the parts that hold its changes to the volume's content.
/// Returns `None` for other objects, such as the checksums that later backups are compared with.
pub(super) fn backup_needing(object: &str) -> Option<(VolumeId, StateGuid)> {
    match object.split('/').collect::<Vec<_>>()[..] {
        [DATA_DIRECTORY, series, guid, part] if part.starts_with(CHANGES_PREFIX) => {
            Some((series.parse().ok()?, guid.parse().ok()?))
        }
        [_, series, manifest] => Some((series.parse().ok()?, BackupEntry::parse(manifest)?.guid)),
        _ => None,
    }
}

impl Repository {
    /// Returns those of a series' `backups` that were found damaged, or depend on a backup that is damaged or missing.
    pub async fn list_damaged(&self, series: VolumeId, backups: &[BackupEntry]) -> Result<BTreeSet<StateGuid>, Error> {
        let marked_guids = self.list_damage_marks(series).await?;
        // `chain` is the backup and all the backups that it is based on.
        let is_good = |guid| {
            chain(backups, guid).is_ok_and(|chain| chain.iter().all(|backup| !marked_guids.contains(&backup.guid)))
        };
        Ok(backups.iter().map(|backup| backup.guid).filter(|guid| !is_good(*guid)).collect())
    }

    /// Marks a backup as damaged. A failure is only logged: the caller reports the damage, and the repository may be
    /// read-only.
    pub(super) async fn mark_damaged(&self, series: VolumeId, guid: StateGuid) {
        let name = format!("{}/{guid}", marks_directory(series));
        // `seal` encrypts the object, which is empty.
        let write_mark = async { self.store.put(&name, self.key.seal(&name, Vec::new()).await?).await };
        if let Err(error) = write_mark.await {
            let error = basalt_runtime::error_chain(&error);
            tracing::warn!(%series, %guid, error, "cannot mark a backup as damaged: delete it, so that no new one uses it");
        }
    }

    /// Removes the marks of the selected backups.
    pub(super) async fn remove_damage_marks(
        &self,
        series: VolumeId,
        is_selected: impl Fn(StateGuid) -> bool,
    ) -> Result<(), Error> {
        for guid in self.list_damage_marks(series).await? {
            if is_selected(guid) {
                self.store.remove(&format!("{}/{guid}", marks_directory(series))).await?;
            }
        }
        Ok(())
    }

    async fn list_damage_marks(&self, series: VolumeId) -> Result<BTreeSet<StateGuid>, Error> {
        let names = self.store.list(&marks_directory(series)).await?;
        Ok(names.iter().filter_map(|name| name.parse().ok()).collect())
    }
}
