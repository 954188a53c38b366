//! Waits until the owner of an instance or a storage volume has sent a backup to the backup target.

use basalt_model::{BackupTargetName, SnapshotId, VolumeId};

use super::owner_offline_error;
use super::until;
use crate::context::TaskContext;
use crate::error::Error;

/// Waits until the backup with this id has been stored in `backup_target`, or has failed.
///
/// # Errors
/// The backup could not be created, or the owner is offline.
pub async fn until_backup_stored(
    tasks: &TaskContext,
    volume: VolumeId,
    backup_target: &BackupTargetName,
    id: SnapshotId,
) -> Result<(), Error> {
    let series_key = (volume, backup_target.clone());
    // `until` calls the closure after every change of the state, until the closure returns `Some`.
    until(tasks, |view| {
        let fail_with = |why: String| Some(Err(Error::Refused(why)));
        let Some(series) = view.backup_series.get(&series_key) else {
            return fail_with(
                "the backup source was moved or deleted meanwhile, or the backup target was deleted".into(),
            );
        };
        if series.running_backup_id == Some(id) {
            // The backup is still running. Keep waiting, unless the owner is offline.
            return owner_offline_error(view, volume).map(Err);
        }
        match series
            .last_attempt
            .as_ref()
            .filter(|last_attempt| last_attempt.id == id)
            .map(|last_attempt| &last_attempt.failure)
        {
            Some(None) => Some(Ok(())),
            Some(Some(why)) => fail_with(format!("Failed backing up: {why}")),
            None => fail_with("a newer backup was made meanwhile".into()),
        }
    })
    .await
}
