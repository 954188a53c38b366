//! Shows and aborts the moves of instances that are in progress, whether a user or the evacuation of a member started
//! them.

use basalt_model::Command;
use basalt_model::evacuation::Evacuation;
use basalt_model::instance::{Instance, LiveStage, Move};
use basalt_port::clock;
use basalt_types::migration::Migration;

use crate::call::Call;
use crate::error::Error;
use crate::instance::migrate;
use crate::outcome::{self, ObjectResult, Outcome};
use crate::{render, wait};

pub const COLLECTION_URL: &str = "/1.0/migrations";

pub async fn get(call: Call, name: String) -> ObjectResult<Migration> {
    let (instance, current_move) = find(&call, &name)?;
    outcome::without_etag(to_wire(&call, &instance, &current_move).await)
}

/// Aborts a move, as cancelling its operation would. Unlike cancelling, this also works if the operation runs on
/// another member or has been lost.
pub async fn delete(call: Call, name: String) -> Outcome {
    let (instance, current_move) = find(&call, &name)?;
    if current_move.stage().is_some_and(|stage| stage != LiveStage::Copying) {
        let why = format!("Instance {name} is already down for cutover: move it back once it runs");
        return Err(Error::Refused(why));
    }
    if instance.pending.evacuation.as_ref().is_some_and(Evacuation::is_in_progress) && !call.caller.has_full_access() {
        return Err(Error::Forbidden("its member is being evacuated: contact the cluster administrators".into()));
    }
    call.propose(Command::Instance(migrate::abort_command(instance.id, current_move.target_epoch))).await?;
    outcome::done()
}

fn find(call: &Call, name: &str) -> Result<(Instance, Move), Error> {
    let instance = call.find_instance(name)?;
    let current_move = instance.placement.current_move().cloned();
    let current_move = current_move.ok_or_else(|| Error::NotFound(format!("Move of instance {name:?}")))?;
    Ok((instance, current_move))
}

pub async fn to_wire(call: &Call, instance: &Instance, current_move: &Move) -> Migration {
    // `Paused` and `Sent`: a VM is paused while, and after, the rest of its memory is sent. `Lost`: the guest was lost
    // with its former owner, and is to be started from its standby copy.
    let status = match (current_move.to, current_move.stage()) {
        (None, _) => "waiting",
        (Some(_), None | Some(LiveStage::Copying)) => "copying",
        (Some(_), Some(LiveStage::Stopping)) => "stopping",
        (Some(_), Some(LiveStage::Stopped | LiveStage::Paused | LiveStage::Sent | LiveStage::Lost)) => "down",
    };
    let (progress, elapsed) = wait::transfer_progress(&call.tasks, instance.id.into()).await.unzip();
    Migration {
        instance: instance.name.to_string(),
        project: instance.project.to_string(),
        from: render::member_name(&call.view, Some(current_move.from)),
        to: render::member_name(&call.view, current_move.to),
        status: status.into(),
        progress: progress.unwrap_or_default(),
        since: elapsed.flatten().map(|elapsed| clock::to_rfc3339(clock::ago(elapsed))).unwrap_or_default(),
    }
}
