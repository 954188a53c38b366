//! Waits until the owner of a volume has taken or removed a snapshot.

use basalt_model::snapshot::Stage;
use basalt_model::{SnapshotId, VolumeId};

use super::{deferred_until_owner_online_error, owner_offline_error, until};
use crate::context::TaskContext;
use crate::error::Error;

/// Waits until a snapshot is taken. If the owner reports a failure, deletes the snapshot's record.
///
/// # Errors
/// The owner could not take the snapshot, or is offline.
pub async fn taken_or_delete(tasks: &TaskContext, volume: VolumeId, id: SnapshotId) -> Result<(), Error> {
    let mut delete_command = None;
    let outcome = until(tasks, |view| match view.snapshot((volume, id)).map(|snapshot| &snapshot.stage) {
        // An `Obsolete` snapshot was taken, and has since been made obsolete by a rebuild or refresh in progress.
        Some(Stage::Ready | Stage::Obsolete) => Some(Ok(())),
        Some(Stage::Pending | Stage::Receiving) => owner_offline_error(view, volume).map(Err),
        Some(Stage::Failed { reason }) => {
            delete_command = view.volume(volume).map(|volume| volume.delete_snapshot_command(id));
            Some(Err(Error::Refused(format!("Failed creating snapshot: {reason}"))))
        }
        Some(Stage::Deleting) | None => Some(Err(Error::Refused("the snapshot was deleted meanwhile".into()))),
    })
    .await;
    // If the record cannot be deleted, it does no harm: the name of a failed snapshot can be used again, and the leader
    // removes the record after a while.
    if let Some(delete_command) = delete_command
        && let Err(error) = tasks.propose(delete_command).await
    {
        tracing::warn!(snapshot = %id, %error, "cannot delete the record of a failed snapshot");
    }
    outcome
}

/// Waits until a snapshot is removed.
///
/// # Errors
/// The owner is offline.
pub async fn gone(tasks: &TaskContext, volume: VolumeId, id: SnapshotId) -> Result<(), Error> {
    until(tasks, |view| match view.snapshot((volume, id)) {
        Some(_) => deferred_until_owner_online_error(view, volume).map(Err),
        None => Some(Ok(())),
    })
    .await
}
