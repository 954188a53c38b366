//! Waits until the owner of an instance or a storage volume has sent a backup to its target.

use basalt_model::{BackupTargetName, SnapshotId, VolumeId};

use super::owner_offline_error;
use super::until;
use crate::context::TaskContext;
use crate::error::Error;

/// Waits for the end of the run with this id.
///
/// # Errors
/// The backup could not be created, or the owner is offline.
pub async fn saved(
    tasks: &TaskContext,
    volume: VolumeId,
    backup_target: &BackupTargetName,
    id: SnapshotId,
) -> Result<(), Error> {
    let key = (volume, backup_target.clone());
    until(tasks, |view| {
        let refused = |why: String| Some(Err(Error::Refused(why)));
        let Some(series) = view.series.get(&key) else {
            return refused(
                "the backup source was moved or deleted meanwhile, or the backup target was deleted".into(),
            );
        };
        if series.current == Some(id) {
            return owner_offline_error(view, volume).map(Err);
        }
        match series.last.as_ref().filter(|last| last.id == id).map(|last| &last.failed) {
            Some(None) => Some(Ok(())),
            Some(Some(why)) => refused(format!("Failed backing up: {why}")),
            None => refused("a newer backup was made meanwhile".into()),
        }
    })
    .await
}
