//! Waits until the owner of a storage volume has created or deleted it.

use basalt_model::command::VolumeCommand;
use basalt_model::volume::{CustomVolume, Report, Stage};
use basalt_model::{Command, VolumeId};
use basalt_port::PortError;

use super::{deferred_until_owner_online_error, owner_offline_error, until, with_transfer_progress};
use crate::context::TaskContext;
use crate::error::Error;
use crate::operation::OperationHandle;

/// Metadata key in which clients look for progress.
const PROGRESS_KEY: &str = "create_volume_progress";

fn deleted_error() -> Error {
    Error::Refused("the storage volume was deleted meanwhile".into())
}

/// Waits until a new volume is available. Deletes the volume if it cannot be created. Reports progress to `handle`, if
/// any.
///
/// # Errors
/// The volume could not be created, or its owner is offline.
pub async fn created_or_delete<'a>(
    tasks: &TaskContext,
    id: VolumeId,
    handle: impl Into<Option<&'a OperationHandle>>,
) -> Result<(), Error> {
    let handle = handle.into();
    let creation = until(tasks, |view| {
        let Some(volume) = view.volumes.get(&id) else { return Some(Err(deleted_error())) };
        match &volume.stage {
            Stage::Ready => Some(Ok(())),
            Stage::Failed { reason } => Some(Err(Error::Refused(format!("Failed creating storage volume: {reason}")))),
            Stage::Deleting => Some(Err(deleted_error())),
            Stage::Pending => {
                if let Some(handle) = handle {
                    let owner = view.members.get(&volume.owner).map(|member| member.name.to_string());
                    let owner = owner.unwrap_or_default();
                    handle.set_progress(PROGRESS_KEY, format!("Creating the storage volume on {owner}"));
                }
                owner_offline_error(view, volume.id).map(Err)
            }
        }
    });
    let outcome = match handle {
        Some(handle) => with_transfer_progress(tasks, handle, PROGRESS_KEY, id, creation).await,
        None => creation.await,
    };
    if let Err(error) = &outcome
        && !abandon(tasks, id).await
    {
        tracing::warn!(volume = %id, %error, "the storage volume was created despite the error");
        return Ok(());
    }
    outcome
}

/// Waits until a new volume that is imported from outside the cluster is available. `delivery` is the future that
/// transfers its content. Deletes the volume if the transfer or the creation fails.
///
/// # Errors
/// The content could not be delivered, or the volume could not be created from it.
pub async fn delivered_or_abandon(
    tasks: &TaskContext,
    id: VolumeId,
    delivery: impl Future<Output = Result<(), PortError>>,
    handle: &OperationHandle,
) -> Result<(), Error> {
    if let Err(error) = delivery.await
        && abandon(tasks, id).await
    {
        return Err(error.into());
    }
    created_or_delete(tasks, id, handle).await
}

/// Abandons a volume that is not ready yet and deletes its remains, which frees its name at once. A volume that has
/// become ready meanwhile is kept, because it may already have replaced another volume, whose data would then be lost.
/// Returns whether the volume was abandoned.
async fn abandon(tasks: &TaskContext, id: VolumeId) -> bool {
    if let Some(CustomVolume { epoch, stage: Stage::Pending, .. }) = tasks.view().volumes.get(&id) {
        let report = Report::Failed { reason: "the request was abandoned".into() };
        // Marking the volume as failed keeps its owner from completing it. If the owner finished first, this has no
        // effect.
        propose_cleanup(tasks, id, VolumeCommand::Report { id, epoch: *epoch, report }).await;
    }
    match tasks.view().volumes.get(&id).map(|volume| &volume.stage) {
        Some(Stage::Ready) => return false,
        Some(Stage::Failed { .. }) => propose_cleanup(tasks, id, VolumeCommand::Delete { id }).await,
        Some(Stage::Pending | Stage::Deleting) | None => {}
    }
    true
}

async fn propose_cleanup(tasks: &TaskContext, id: VolumeId, command: VolumeCommand) {
    match tasks.propose(Command::Volume(command)).await {
        Ok(_) | Err(Error::NotFound(_)) => {}
        Err(error) => tracing::warn!(volume = %id, %error, "cannot clean up after a failed storage volume"),
    }
}

/// Waits until a deleted volume is gone.
///
/// # Errors
/// The owner is offline. The deletion is stored, and is carried out when the owner is back.
pub async fn gone(tasks: &TaskContext, id: VolumeId) -> Result<(), Error> {
    until(tasks, |view| match view.volumes.get(&id) {
        None => Some(Ok(())),
        Some(volume) => deferred_until_owner_online_error(view, volume.id).map(Err),
    })
    .await
}
