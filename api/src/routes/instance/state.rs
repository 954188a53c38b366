//! Live state of guests; starts, stops and freezes them.

use axum::extract::Request;
use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Instance, Intent, Memory, Phase, Report, StopMode};
use basalt_model::{ClusterState, Command};
use basalt_port::clock;
use basalt_service::operation::New;
use basalt_service::wait;
use basalt_types::instance::{BulkState, StatePut};
use basalt_types::operation::{Class, Operation};
use basalt_types::state::{Action, State};
use serde_json::Map;

use crate::body::Json;
use crate::call::{Call, Segment};
use crate::error::Error;
use crate::render;
use crate::reply::{self, Reply};
use crate::route::{Access, Route};
use crate::routes::instance::memory;
use crate::routes::instance_resource;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::put(
            "",
            Access::Projects,
            bulk,
            "Starts, stops, restarts, freezes or unfreezes all instances of a project.",
        )
        .takes::<BulkState>()
        .starts_operation(),
        Route::get("/{name}/state", Access::Projects, get, "The live state of an instance.").returns::<State>(),
        Route::put("/{name}/state", Access::Projects, put, "Starts, stops, restarts, freezes or unfreezes.")
            .takes::<StatePut>()
            .starts_operation(),
    ]
}

async fn get(call: Call, Segment(name): Segment<String>, request: Request) -> Reply {
    let instance = call.instance(&name)?;
    let home = instance.placement.home().map(|(node, _)| node);
    let telemetry = &call.api.ports.telemetry;
    let live = if home == Some(call.me()) {
        telemetry.measure(instance.id).await
    } else {
        // The owner has the best data. If it is unreachable, its last report is the fallback.
        if let Some(node) = home.filter(|node| call.view.online(*node) && !call.who.from_member)
            && let Ok(response) = call.forward(node, request).await
        {
            return Ok(response);
        }
        telemetry.live().await.remove(&instance.id)
    };
    let state = render::state(render::status(&call.view, &instance, live.is_some()), live.as_ref());
    let standby_age = telemetry.standby_ages().await.remove(&instance.id);
    reply::sync(State { standby_age, ..state })
}

/// A parsed request for a state change.
#[derive(Debug, Clone, Copy)]
struct StateChange {
    intent: Intent,
    restart: bool,
    stop: StopMode,
    memory: Memory,
    /// Phase of the guest once the request has been executed.
    phase: Phase,
    description: &'static str,
    event: &'static str,
}

fn requested(state: &ClusterState, instance: &Instance, body: &StatePut) -> Result<StateChange, Error> {
    let action =
        body.action.ok_or_else(|| Error::invalid("action", "is missing: start, stop, restart, freeze or unfreeze"))?;
    let memory = memory::wanted(state, instance, body)?;
    let (runs, frozen) = (instance.runs(), instance.phase() == Some(Phase::Frozen));
    let starts = instance.current_report().is_some_and(Report::starts_by_itself);
    let refuse = |why: &str| Err(Error::Refused(why.into()));
    let stop = stop_mode(body)?;
    let requested = |intent, phase, description, event| {
        let restart = false;
        StateChange { intent, restart, stop, memory, phase, description, event }
    };
    match action {
        Action::Start if runs => refuse("The instance is already running"),
        Action::Start => Ok(requested(Intent::Running, Phase::Running, "Starting instance", "instance-started")),
        // An instance that is still starting may be stopped too, and one that starts by itself.
        Action::Stop if !runs && instance.settled() && !starts => refuse("The instance is already stopped"),
        Action::Stop if stop.force => {
            Ok(requested(Intent::Stopped, Phase::Stopped, "Stopping instance", "instance-stopped"))
        }
        Action::Stop => Ok(requested(Intent::Stopped, Phase::Stopped, "Stopping instance", "instance-shutdown")),
        Action::Restart if !runs => refuse("Instance is not running"),
        Action::Restart => Ok(StateChange {
            restart: true,
            ..requested(Intent::Running, Phase::Running, "Restarting instance", "instance-restarted")
        }),
        Action::Freeze if frozen => refuse("The instance is already frozen"),
        Action::Freeze if !runs => refuse("Instance is not running"),
        Action::Freeze => Ok(requested(Intent::Frozen, Phase::Frozen, "Freezing instance", "instance-paused")),
        Action::Unfreeze if !frozen => refuse("The instance is not frozen"),
        Action::Unfreeze => Ok(requested(Intent::Running, Phase::Running, "Unfreezing instance", "instance-resumed")),
    }
}

/// A timeout of 0, or none, kills the guest, as on stock servers; a negative one waits forever.
fn stop_mode(body: &StatePut) -> Result<StopMode, Error> {
    let timeout_secs = match body.timeout {
        ..0 => None,
        seconds => Some(u32::try_from(seconds).map_err(|_| Error::invalid("timeout", "is too long"))?),
    };
    Ok(StopMode { force: body.force || timeout_secs == Some(0), timeout_secs })
}

async fn put(call: Call, Segment(name): Segment<String>, Json(body): Json<StatePut>) -> Reply {
    let instance = call.instance(&name)?;
    // There is nothing left whose memory could be saved.
    if body.action == Some(Action::Stop) && !body.stateful && call.view.is_off(&instance) {
        return stay_stopped(&call, &instance).await;
    }
    let requested = match (requested(&call.view, &instance, &body), wait::lost_home(&call.view, &instance)) {
        // What its member last said about it does not count any more.
        (Err(Error::Refused(_)), Some(lost)) => return Err(lost.into()),
        (requested, _) => requested?,
    };
    let request = ask(&call, &instance, requested).await?;
    reply::operation(&following(&call, instance, requested, request))
}

/// Stops an instance whose host is off, so that it does not start with the host. LXD and Incus clients stop an instance
/// before deleting it.
async fn stay_stopped(call: &Call, instance: &Instance) -> Reply {
    let (id, intent, at) = (instance.id, Intent::Stopped, clock::now());
    let stop = StopMode { force: true, timeout_secs: None };
    call.propose(Command::Instance(InstanceCommand::SetRun { id, intent, restart: false, stop, at })).await?;
    call.happened("instance-stopped", format!("/1.0/instances/{}", instance.name), Some(&instance.project));
    let new = call.instance_operation("Stopping instance", instance);
    reply::operation(&call.api.start_operation(new, |_| async { Ok(Map::new()) }))
}

/// Stores the requested change in the replicated state and returns the number of the request.
async fn ask(call: &Call, instance: &Instance, requested: StateChange) -> Result<u64, Error> {
    if let Some(lost) = wait::lost_home(&call.view, instance) {
        return Err(lost.into());
    }
    let (id, StateChange { intent, restart, stop, .. }, at) = (instance.id, requested, clock::now());
    let set = match requested.memory {
        Memory::Usual => InstanceCommand::SetRun { id, intent, restart, stop, at },
        memory @ (Memory::Save | Memory::Forget) => InstanceCommand::SetRunAndMemory { id, intent, memory, at },
    };
    call.propose(Command::Instance(set)).await?;
    // The proposal is already applied here; a later request of another user would only have a higher number.
    Ok(call.api.view().instances.get(&instance.id).map_or(0, |i| i.run.request))
}

fn following(call: &Call, instance: Instance, requested: StateChange, request: u64) -> Operation {
    let new = call.instance_operation(requested.description, &instance);
    let (api, call) = (call.api.clone(), call.clone());
    api.start_operation(new, |_| async move {
        wait::settled(&call.api.tasks, instance.id, request, requested.phase).await?;
        call.happened(requested.event, format!("/1.0/instances/{}", instance.name), Some(&instance.project));
        Ok(Map::new())
    })
}

/// Changes the state of all instances of a project; skips those that are already in the requested state.
async fn bulk(call: Call, Json(body): Json<BulkState>) -> Reply {
    let project = call.project()?;
    let all = call.view.instances.values().filter(|i| i.project == project);
    let mine = all.filter(|i| call.kind().is_none_or(|k| k == i.spec.kind));
    if body.state.action.is_none() {
        return Err(Error::invalid("state.action", "is missing: start, stop, restart, freeze or unfreeze"));
    }
    stop_mode(&body.state)?;
    // The instances were not reviewed individually: all resume from any saved memory.
    let stateful = body.state.stateful || body.state.action == Some(Action::Start);
    let wanted = StatePut { stateful, ..body.state };
    let chosen = mine.filter_map(|i| match requested(&call.view, i, &wanted) {
        Err(Error::Refused(_)) => None,
        requested => Some(requested.map(|requested| (i.clone(), requested))),
    });
    let chosen: Vec<(Instance, StateChange)> = chosen.collect::<Result<_, _>>()?;
    let resources = chosen.iter().flat_map(|(i, _)| instance_resource::instance_resources(&i.name)).collect();
    let new = New {
        class: Class::Task,
        description: "Updating instances",
        project: Some(project),
        resources,
        ..New::default()
    };
    let api = call.api.clone();
    let operation = api.start_operation(new, |_| async move {
        let each = chosen.into_iter().map(|(instance, requested)| change(&call, instance, requested));
        let failed: Vec<String> = futures_util::future::join_all(each).await.into_iter().flatten().collect();
        if failed.is_empty() { Ok(Map::new()) } else { Err(Error::Refused(failed.join("; "))) }
    });
    reply::operation(&operation)
}

/// Changes one instance of a bulk request; returns the error text if that fails.
async fn change(call: &Call, instance: Instance, requested: StateChange) -> Option<String> {
    let done = async {
        let request = ask(call, &instance, requested).await?;
        wait::settled(&call.api.tasks, instance.id, request, requested.phase).await.map_err(Error::from)
    };
    match done.await {
        Ok(()) => {
            call.happened(requested.event, format!("/1.0/instances/{}", instance.name), Some(&instance.project));
            None
        }
        Err(error) => Some(format!("{}: {error}", instance.name)),
    }
}
