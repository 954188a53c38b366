//! Keeps a client from deleting an original right after another server has received an incomplete copy of it.
//!
//! `lxc move` and `incus move` make the requests of a copy, and then delete the source. So the first deletion that
//! follows an incomplete copy is refused, and a second deletion is carried out. What the copy lacks is recorded as a
//! warning with the ID of the volume, so that every member knows it, also after a restart. The warning is raised while
//! the transfer still runs, because the other server may report completion to the client before the transfer has ended
//! here. It is resolved when the transfer ends.
//!
//! A copy is incomplete if the migration protocol of LXD and Incus cannot carry some of its content, such as hard links
//! or ACLs.

use std::sync::Arc;

use basalt_model::command::WarningCommand;
use basalt_model::warning::{Kind, Status, Warning, WarningKey};
use basalt_model::{Command, Timestamp, VolumeId, WarningId};
use basalt_port::{PortError, clock};

use crate::call::Call;
use crate::context::TaskContext;
use crate::error::Error;

/// How long after a transfer a deletion is taken for the last step of a move. The client sends the deletion only when
/// the other server has finished processing the copy, which can take a while.
const MOVE_WINDOW_SECS: u64 = 600;

/// Records that the copy of a volume lacks `omission`.
///
/// # Errors
/// The warning could not be stored, so the transfer must not complete.
pub(crate) async fn record_omission(
    tasks: Arc<TaskContext>,
    volume: VolumeId,
    omission: String,
) -> Result<(), PortError> {
    raise_warning(&tasks, volume, &omission).await.map_err(|error| {
        PortError::Unavailable(format!(
            "the copy would lack {omission}, and the original cannot be protected from the deletion that ends a move: {error}"
        ))
    })
}

async fn raise_warning(tasks: &TaskContext, volume: VolumeId, omission: &str) -> Result<(), Error> {
    let view = tasks.view();
    let id = WarningId(volume.0);
    let volume = view.volume(volume).ok_or_else(|| Error::NotFound("Storage volume".into()))?;
    let cause = WarningKey {
        kind: Kind::IncompleteCopy,
        project: Some(volume.project().clone()),
        entity: volume.path(),
        node: volume.owner().map(|(owner, _)| owner),
    };
    // Remove warnings that match only in id or only in cause: the volume had another name or member at an earlier copy,
    // or another volume had its name.
    let is_outdated = |warning: &&Warning| (warning.id == id) != (warning.cause == cause);
    let outdated_ids: Vec<WarningId> = view.warnings.values().filter(is_outdated).map(|warning| warning.id).collect();
    for outdated_id in outdated_ids {
        tasks.propose(Command::Warning(WarningCommand::Remove(outdated_id))).await?;
    }
    let message = format!("the copy that was sent to LXD or Incus lacks {omission}");
    tasks.propose(Command::Warning(WarningCommand::Raise { id, cause, message, at: clock::now() })).await?;
    Ok(())
}

/// Records the end of an incomplete transfer.
pub(crate) async fn record_transfer_end(tasks: &TaskContext, volume: VolumeId) {
    let resolve = WarningCommand::Resolve { id: WarningId(volume.0), at: clock::now() };
    // An error is ignored. Either a refused deletion has removed the warning already, or the warning stays unresolved,
    // which only protects the original for longer.
    let _ = tasks.propose(Command::Warning(resolve)).await;
}

/// Checks the deletion of an instance or a storage volume.
///
/// # Errors
/// This is the first deletion after an incomplete copy.
pub(crate) async fn check_deletion(call: &Call, id: VolumeId) -> Result<(), Error> {
    let Some(volume) = call.view.volume(id) else { return Ok(()) };
    let Some(warning) = call.view.warnings.get(&WarningId(id.0)) else { return Ok(()) };
    if !still_protects_original(warning, clock::now()) {
        return Ok(());
    }
    let refusal = format!(
        "{volume} was not deleted: {}. `basalt move` of a container and `basalt storage volume move` keep hard links and \
         ACLs. If the copy is good enough, delete the original again",
        warning.message
    );
    // An error here is ignored, and only means that the next deletion is refused too. If the error were returned
    // instead of the refusal, the user might repeat the deletion without having learned that the copy is incomplete.
    let _ = call.tasks.propose(Command::Warning(WarningCommand::Remove(warning.id))).await;
    Err(Error::Refused(refusal))
}

fn still_protects_original(warning: &Warning, now: Timestamp) -> bool {
    warning.status != Status::Resolved || now < warning.last_seen.plus_secs(MOVE_WINDOW_SECS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_omission_counts_during_its_transfer_and_shortly_afterwards() {
        let at = Timestamp(1);
        let open = Warning {
            id: WarningId(uuid::Uuid::nil()),
            cause: WarningKey { kind: Kind::IncompleteCopy, project: None, entity: String::new(), node: None },
            message: String::new(),
            status: Status::New,
            count: 1,
            first_seen: at,
            last_seen: at,
        };
        assert!(still_protects_original(&open, at.plus_secs(MOVE_WINDOW_SECS)));
        let resolved = Warning { status: Status::Resolved, ..open };
        assert!(still_protects_original(&resolved, at.plus_secs(MOVE_WINDOW_SECS - 1)));
        assert!(!still_protects_original(&resolved, at.plus_secs(MOVE_WINDOW_SECS)));
    }
}
