//! Moves of instances that are in progress, whoever has begun them: a user, or the evacuation of a member.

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
    let (instance, moving) = find(&call, &name)?;
    outcome::without_etag(to_wire(&call, &instance, &moving).await)
}

/// Ends a move like the cancellation of its operation, which may be on another member, or not exist any more.
pub async fn delete(call: Call, name: String) -> Outcome {
    let (instance, moving) = find(&call, &name)?;
    if moving.stage().is_some_and(|stage| stage != LiveStage::Copying) {
        let why = format!("Instance {name} is already down for cutover: move it back once it runs");
        return Err(Error::Refused(why));
    }
    if instance.pending.evacuation.as_ref().is_some_and(Evacuation::is_in_progress) && !call.caller.has_full_access() {
        return Err(Error::Forbidden("its member is being evacuated: contact the cluster administrators".into()));
    }
    call.propose(Command::Instance(migrate::abort_command(instance.id, moving.target_epoch))).await?;
    outcome::done()
}

fn find(call: &Call, name: &str) -> Result<(Instance, Move), Error> {
    let instance = call.find_instance(name)?;
    let moving = instance.placement.moving().cloned();
    let moving = moving.ok_or_else(|| Error::NotFound(format!("Move of instance {name:?}")))?;
    Ok((instance, moving))
}

pub async fn to_wire(call: &Call, instance: &Instance, moving: &Move) -> Migration {
    let status = match (moving.to, moving.stage()) {
        (None, _) => "waiting",
        (Some(_), None | Some(LiveStage::Copying)) => "copying",
        (Some(_), Some(LiveStage::Stopping)) => "stopping",
        (Some(_), Some(LiveStage::Stopped | LiveStage::Paused | LiveStage::Sent | LiveStage::Lost)) => "down",
    };
    let (progress, elapsed) = wait::transfer_progress(&call.tasks, instance.id.into()).await.unzip();
    Migration {
        instance: instance.name.to_string(),
        project: instance.project.to_string(),
        from: render::member_name(&call.view, Some(moving.from)),
        to: render::member_name(&call.view, moving.to),
        status: status.into(),
        progress: progress.unwrap_or_default(),
        since: elapsed.flatten().map(|elapsed| clock::text(clock::ago(elapsed))).unwrap_or_default(),
    }
}
