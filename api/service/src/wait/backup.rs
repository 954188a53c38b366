//! Waits until the owner of an instance or a storage volume has created, removed or unpacked a backup.
//!
//! `until` calls its closure on every change of the replicated state, until the closure returns a result. `created`
//! waits until a new instance exists.

use basalt_model::command::{BackupCommand, VolumeCommand};
use basalt_model::snapshot::Stage;
use basalt_model::{Command, InstanceId, SnapshotId, VolumeId};
use basalt_port::PortError;

use super::{created, delete_failed_instance, owner_offline_error, until};
use crate::context::TaskContext;
use crate::error::Error;
use crate::operation::OperationHandle;

/// Waits until a backup can be downloaded. Removes the record if the backup could not be made.
///
/// # Errors
/// The owner could not create the backup, or is offline.
pub async fn created_or_delete(tasks: &TaskContext, volume: VolumeId, id: SnapshotId) -> Result<(), Error> {
    let outcome = until(tasks, |view| {
        let deleted_result =
            || Some(Err(Error::Refused("the backup was deleted meanwhile, or its volume was replaced".into())));
        let Some(backup) = view.backups.get(&(volume, id)) else { return deleted_result() };
        match &backup.stage {
            Stage::Ready => Some(Ok(())),
            Stage::Failed { reason } => Some(Err(Error::Refused(format!("Failed creating backup: {reason}")))),
            Stage::Pending => owner_offline_error(view, volume).map(Err),
            Stage::Deleting | Stage::Receiving | Stage::Obsolete => deleted_result(),
        }
    })
    .await;
    if outcome.is_err() && tasks.view().backups.contains_key(&(volume, id)) {
        // If this command fails, the leader removes the backup's record after a while.
        let command = Command::Backup(BackupCommand::Delete { volume, id });
        if let Err(error) = tasks.propose(command).await {
            tracing::warn!(backup = %id, %error, "cannot delete a backup that failed");
        }
    }
    outcome
}

/// Waits until the owner has removed a backup.
///
/// # Errors
/// The owner is offline.
pub async fn until_deleted(tasks: &TaskContext, volume: VolumeId, id: SnapshotId) -> Result<(), Error> {
    until(tasks, |view| {
        if view.backups.contains_key(&(volume, id)) { owner_offline_error(view, volume).map(Err) } else { Some(Ok(())) }
    })
    .await
}

/// Waits until an instance that is imported from a backup or from another server exists. `delivery` is the future that
/// transfers its content. Deletes the instance if the transfer or the creation fails.
///
/// # Errors
/// The content could not be delivered, or the instance could not be created from that content.
pub async fn imported_or_delete(
    tasks: &TaskContext,
    id: InstanceId,
    delivery: impl Future<Output = Result<(), PortError>>,
    handle: &OperationHandle,
) -> Result<(), Error> {
    if let Err(error) = delivery.await {
        delete_failed_instance(tasks, id).await;
        return Err(error.into());
    }
    created(tasks, id, handle).await
}

/// Deletes a restored instance or storage volume after its restore has failed. An instance's root volume has the same
/// UUID as the instance, so `id` can identify either.
pub async fn delete_restored(tasks: &TaskContext, id: VolumeId) {
    if tasks.view().instances.contains_key(&InstanceId(id.0)) {
        return delete_failed_instance(tasks, InstanceId(id.0)).await;
    }
    if let Err(error) = tasks.propose(Command::Volume(VolumeCommand::Delete { id })).await {
        tracing::warn!(volume = %id, %error, "cannot clean up after a failed restore");
    }
}
