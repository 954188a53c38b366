//! Waits until the owner of a storage volume has executed a request.

use basalt_model::command::VolumeCommand;
use basalt_model::member::Health;
use basalt_model::volume::{Report, Stage, Volume};
use basalt_model::{Command, SnapshotId, StateView, VolumeId, snapshot};
use basalt_port::PortError;

use super::{following, until};
use crate::context::TaskContext;
use crate::error::Error;
use crate::operation::Handle;

/// Metadata key in which clients look for progress.
const PROGRESS: &str = "create_volume_progress";

fn deleted() -> Error {
    Error::Refused("the storage volume was deleted meanwhile".into())
}

/// Returns an error if the owner of a storage volume is offline.
pub fn lost_owner(view: &StateView, volume: &Volume) -> Option<Error> {
    let member = view.members.get(&volume.owner)?;
    matches!(member.health, Health::Offline { .. }).then(|| {
        Error::Unavailable(format!("member {}, which has storage volume {}, is offline", member.name, volume.name))
    })
}

/// Like [`lost_owner`], for a request that is stored and will therefore be executed later.
fn put_off(view: &StateView, volume: &Volume) -> Option<Error> {
    lost_owner(view, volume)
        .map(|lost| Error::Unavailable(format!("{lost}; the request will run when the member is back online")))
}

/// Waits until a new volume is available. Deletes the volume if it cannot be created. Reports progress to `handle`, if
/// any.
///
/// # Errors
/// The volume could not be created, or its owner is offline.
pub async fn made<'a>(tasks: &TaskContext, id: VolumeId, handle: impl Into<Option<&'a Handle>>) -> Result<(), Error> {
    let handle = handle.into();
    let made = until(tasks, |view| {
        let Some(volume) = view.volumes.get(&id) else { return Some(Err(deleted())) };
        match &volume.stage {
            Stage::Ready => Some(Ok(())),
            Stage::Failed { reason } => Some(Err(Error::Refused(format!("Failed creating storage volume: {reason}")))),
            Stage::Deleting => Some(Err(deleted())),
            Stage::Pending => {
                if let Some(handle) = handle {
                    let owner = view.members.get(&volume.owner).map(|member| member.name.to_string());
                    let owner = owner.unwrap_or_default();
                    handle.progress(PROGRESS, format!("Creating the storage volume on {owner}"));
                }
                lost_owner(view, volume).map(Err)
            }
        }
    });
    let outcome = match handle {
        Some(handle) => following(tasks, (handle, PROGRESS), id, made).await,
        None => made.await,
    };
    if let Err(error) = &outcome
        && !given_up(tasks, id).await
    {
        tracing::warn!(volume = %id, %error, "the storage volume was created despite the error");
        return Ok(());
    }
    outcome
}

/// Waits until a new volume whose content comes from outside is available. `delivery` brings the content. Deletes the
/// volume if that fails.
///
/// # Errors
/// The content could not be delivered, or the volume could not be made of it.
pub async fn filled(
    tasks: &TaskContext,
    id: VolumeId,
    delivery: impl Future<Output = Result<(), PortError>>,
    handle: &Handle,
) -> Result<(), Error> {
    if let Err(error) = delivery.await
        && given_up(tasks, id).await
    {
        return Err(error.into());
    }
    made(tasks, id, handle).await
}

/// Gives up a volume that is not available yet, and deletes its remains, which frees its name at once. One that has become
/// available meanwhile stays, as it may have taken the place of another one. Returns whether it is given up.
async fn given_up(tasks: &TaskContext, id: VolumeId) -> bool {
    if let Some(Volume { epoch, stage: Stage::Pending, .. }) = tasks.view().volumes.get(&id) {
        let report = Report::Failed { reason: "the request was abandoned".into() };
        // From now on its owner cannot complete it. If the owner finished first, this has no effect.
        tidied(tasks, id, VolumeCommand::Report { id, epoch: *epoch, report }).await;
    }
    match tasks.view().volumes.get(&id).map(|volume| &volume.stage) {
        Some(Stage::Ready) => return false,
        Some(Stage::Failed { .. }) => tidied(tasks, id, VolumeCommand::Delete { id }).await,
        Some(Stage::Pending | Stage::Deleting) | None => {}
    }
    true
}

async fn tidied(tasks: &TaskContext, id: VolumeId, command: VolumeCommand) {
    match tasks.propose(Command::Volume(command)).await {
        Ok(_) | Err(Error::NotFound(_)) => {}
        Err(error) => tracing::warn!(volume = %id, %error, "cannot clean up after a failed storage volume"),
    }
}

/// Waits until the work with number `job` on a volume's content has ended: a restore or a refresh.
///
/// # Errors
/// The content could not be replaced and is unchanged, or the owner is offline.
pub async fn ended(tasks: &TaskContext, id: VolumeId, job: u64) -> Result<(), Error> {
    until(tasks, |view| {
        let Some(volume) = view.volumes.get(&id).filter(|volume| volume.stage != Stage::Deleting) else {
            return Some(Err(deleted()));
        };
        // Later work can begin only once this has ended.
        if volume.job.number > job {
            return Some(Ok(()));
        }
        match (&volume.job.work, &volume.job.failed) {
            (Some(_), _) => put_off(view, volume).map(Err),
            (None, Some(why)) => Some(Err(Error::Refused(why.clone()))),
            (None, None) => Some(Ok(())),
        }
    })
    .await
}

/// Waits until a deleted volume is gone.
///
/// # Errors
/// The owner is offline.
pub async fn gone(tasks: &TaskContext, id: VolumeId) -> Result<(), Error> {
    until(tasks, |view| match view.volumes.get(&id) {
        None => Some(Ok(())),
        Some(volume) => put_off(view, volume).map(Err),
    })
    .await
}

/// Waits until the owner has taken a snapshot of a volume. Removes the record if the snapshot could not be taken.
///
/// # Errors
/// The owner could not take the snapshot, or is offline.
pub async fn snapshot(tasks: &TaskContext, volume: VolumeId, id: SnapshotId) -> Result<(), Error> {
    let outcome = until(tasks, |view| {
        let gone = || Some(Err(Error::Refused("the snapshot was deleted meanwhile".into())));
        let (Some(owner), Some(found)) = (view.volumes.get(&volume), view.volume_snapshots.get(&(volume, id))) else {
            return gone();
        };
        match &found.stage {
            snapshot::Stage::Ready | snapshot::Stage::Former => Some(Ok(())),
            snapshot::Stage::Deleting => gone(),
            snapshot::Stage::Failed { reason } => {
                Some(Err(Error::Refused(format!("Failed creating snapshot: {reason}"))))
            }
            snapshot::Stage::Pending | snapshot::Stage::Receiving => lost_owner(view, owner).map(Err),
        }
    })
    .await;
    let failed = |view: &StateView| {
        let found = view.volume_snapshots.get(&(volume, id));
        found.is_some_and(|found| matches!(found.stage, snapshot::Stage::Failed { .. }))
    };
    if outcome.is_err() && failed(&tasks.view()) {
        // If this fails, the record is harmless: its name is free, and the leader removes it after a while.
        let delete = Command::Volume(VolumeCommand::DeleteSnapshot { volume, id });
        if let Err(error) = tasks.propose(delete).await {
            tracing::warn!(snapshot = %id, %error, "cannot delete the record of a failed snapshot");
        }
    }
    outcome
}

/// Waits until the owner has removed a snapshot of a volume.
///
/// # Errors
/// The owner is offline.
pub async fn snapshot_gone(tasks: &TaskContext, volume: VolumeId, id: SnapshotId) -> Result<(), Error> {
    until(tasks, |view| {
        let owner = view.volumes.get(&volume).filter(|_| view.volume_snapshots.contains_key(&(volume, id)));
        match owner {
            None => Some(Ok(())),
            Some(owner) => put_off(view, owner).map(Err),
        }
    })
    .await
}
