//! Moves of instances that are in progress, whoever has begun them: a user, or the evacuation of a member.

use basalt_model::Command;
use basalt_model::evacuation::Evacuation;
use basalt_model::instance::{Instance, LiveStage, Move};
use basalt_port::clock;
use basalt_service::wait;
use basalt_types::migration::Migration;
use futures_util::future::join_all;

use crate::call::{Call, Segment};
use crate::error::Error;
use crate::render;
use crate::reply::{self, Reply};
use crate::route::{Access, Parameter, Route};
use crate::routes::instance::migrate;

const ROOT: &str = "/1.0/migrations";

pub(crate) fn routes() -> Vec<Route> {
    let own = vec![
        Route::get("", Access::Projects, list, "Instance moves in progress.")
            .with(&[Parameter::AllProjects])
            .lists::<Migration>(),
        Route::get("/{name}", Access::Projects, get, "The move of an instance.").returns::<Migration>(),
        Route::delete(
            "/{name}",
            Access::Projects,
            delete,
            "Cancels the move of an instance, which stays on its member.",
        )
        .returns_nothing(),
    ];
    own.into_iter().map(|route| route.under(ROOT).in_project()).collect()
}

async fn list(call: Call) -> Reply {
    let projects = call.projects()?;
    let mine = call.view.instances.unsettled().filter(|instance| projects.contains(&instance.project));
    let moves: Vec<(&Instance, &Move)> = mine.filter_map(|i| Some((i, i.placement.moving()?))).collect();
    if call.recursion() == 0 {
        let url = |(instance, _): &(&Instance, &Move)| format!("{ROOT}/{}{}", instance.name, instance.project.suffix());
        return reply::sync(moves.iter().map(url).collect::<Vec<_>>());
    }
    reply::sync(join_all(moves.into_iter().map(|(instance, moving)| show(&call, instance, moving))).await)
}

async fn get(call: Call, Segment(name): Segment<String>) -> Reply {
    let (instance, moving) = find(&call, &name)?;
    reply::sync(show(&call, &instance, &moving).await)
}

/// Ends a move like the cancellation of its operation, which may be on another member, or not exist any more.
async fn delete(call: Call, Segment(name): Segment<String>) -> Reply {
    let (instance, moving) = find(&call, &name)?;
    if moving.stage().is_some_and(|stage| stage != LiveStage::Copying) {
        let why = format!("Instance {name} is already down for cutover: move it back once it runs");
        return Err(Error::Refused(why));
    }
    if instance.pending.evacuation.as_ref().is_some_and(Evacuation::under_way) && !call.who.full() {
        return Err(Error::Forbidden("its member is being evacuated: contact the cluster administrators".into()));
    }
    call.propose(Command::Instance(migrate::abort(instance.id, moving.target_epoch))).await?;
    reply::empty()
}

fn find(call: &Call, name: &str) -> Result<(Instance, Move), Error> {
    let instance = call.instance(name)?;
    let moving = instance.placement.moving().cloned();
    let moving = moving.ok_or_else(|| Error::NotFound(format!("Move of instance {name:?}")))?;
    Ok((instance, moving))
}

async fn show(call: &Call, instance: &Instance, moving: &Move) -> Migration {
    let status = match (moving.to, moving.stage()) {
        (None, _) => "waiting",
        (Some(_), None | Some(LiveStage::Copying)) => "copying",
        (Some(_), Some(LiveStage::Stopping)) => "stopping",
        (Some(_), Some(LiveStage::Stopped | LiveStage::Paused | LiveStage::Sent | LiveStage::Lost)) => "down",
    };
    let (progress, took) = wait::transferred(&call.api.tasks, instance.id.into()).await.unzip();
    Migration {
        instance: instance.name.to_string(),
        project: instance.project.to_string(),
        from: render::member(&call.view, Some(moving.from)),
        to: render::member(&call.view, moving.to),
        status: status.into(),
        progress: progress.unwrap_or_default(),
        since: took.flatten().map(|took| clock::text(clock::ago(took))).unwrap_or_default(),
    }
}
