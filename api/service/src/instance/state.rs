//! Handles the requests that start, stop, restart, freeze and unfreeze instances.

use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Instance, Intent, Memory, Phase, Report, StopMode};
use basalt_model::{ClusterState, Command};
use basalt_port::clock;
use basalt_types::instance::{BulkState, StatePut};
use basalt_types::state::Action;
use serde_json::Map;

use super::{memory, reconnect};
use crate::call::Call;
use crate::error::{Error, fail_if_some};
use crate::operation::OperationSpec;
use crate::outcome::{self, Outcome};
use crate::{instance_resource, wait};

/// A parsed request for a state change.
#[derive(Debug, Clone, Copy)]
struct StateChange {
    /// The desired run state: running, frozen or stopped.
    intent: Intent,
    restart: bool,
    stop_mode: StopMode,
    /// What happens to a VM's memory: it is saved at the stop (`Save`), the saved memory is deleted (`DiscardSaved`),
    /// or neither (`Usual`).
    memory_handling: Memory,
    /// The run state that the owner must report for the request to succeed.
    final_phase: Phase,
    description: &'static str,
    event_action: &'static str,
}

fn parse_state_change(state: &ClusterState, instance: &Instance, body: &StatePut) -> Result<StateChange, Error> {
    let action =
        body.action.ok_or_else(|| Error::invalid("action", "is missing: start, stop, restart, freeze or unfreeze"))?;
    let memory = memory::requested_memory_handling(state, instance, body)?;
    let is_running = instance.is_running_or_frozen();
    let is_frozen = instance.phase() == Some(Phase::Frozen);
    let starts_by_itself = instance.current_report().is_some_and(Report::awaits_automatic_start);
    // An instance that failed to start must accept a stop request, because it can be renamed only after that request.
    let has_failed = instance.phase() == Some(Phase::Failed) && instance.desired_run.intent != Intent::Stopped;
    let refuse = |why: &str| Err(Error::Refused(why.into()));
    let stop = stop_mode(body)?;
    let new_change = |intent, phase, description, event| {
        let restart = false;
        StateChange {
            intent,
            restart,
            stop_mode: stop,
            memory_handling: memory,
            final_phase: phase,
            description,
            event_action: event,
        }
    };
    match action {
        Action::Start if is_running => refuse("The instance is already running"),
        Action::Start => Ok(new_change(Intent::Running, Phase::Running, "Starting instance", "instance-started")),
        // An instance that is still starting, or that will restart automatically, may be stopped too.
        Action::Stop if !is_running && instance.is_settled() && !starts_by_itself && !has_failed => {
            refuse("The instance is already stopped")
        }
        Action::Stop if stop.force => {
            Ok(new_change(Intent::Stopped, Phase::Stopped, "Stopping instance", "instance-stopped"))
        }
        Action::Stop => Ok(new_change(Intent::Stopped, Phase::Stopped, "Stopping instance", "instance-shutdown")),
        Action::Restart if !is_running => refuse("Instance is not running"),
        Action::Restart => Ok(StateChange {
            restart: true,
            ..new_change(Intent::Running, Phase::Running, "Restarting instance", "instance-restarted")
        }),
        Action::Freeze if is_frozen => refuse("The instance is already frozen"),
        Action::Freeze if !is_running => refuse("Instance is not running"),
        Action::Freeze => Ok(new_change(Intent::Frozen, Phase::Frozen, "Freezing instance", "instance-paused")),
        Action::Unfreeze if !is_frozen => refuse("The instance is not frozen"),
        Action::Unfreeze => Ok(new_change(Intent::Running, Phase::Running, "Unfreezing instance", "instance-resumed")),
    }
}

/// A timeout of 0, or none, kills the guest, as in LXD and Incus; a negative one waits forever.
fn stop_mode(body: &StatePut) -> Result<StopMode, Error> {
    let timeout_secs = match body.timeout {
        ..0 => None,
        seconds => Some(u32::try_from(seconds).map_err(|_| Error::invalid("timeout", "is too long"))?),
    };
    Ok(StopMode { force: body.force || timeout_secs == Some(0), timeout_secs })
}

pub async fn put(call: Call, name: String, body: StatePut) -> Outcome {
    let instance = call.find_instance(&name)?;
    // Only a stop without saved memory is possible on a fenced member, because a host that is off has no memory to
    // save.
    if body.action == Some(Action::Stop) && !body.stateful && call.view.is_owner_fenced(&instance) {
        return stop_on_fenced_member(&call, &instance).await;
    }
    let change =
        match (parse_state_change(&call.view, &instance, &body), wait::owner_offline_error(&call.view, instance.id)) {
            // The owner is offline, so a refusal based on its last report would be misleading.
            (Err(Error::Refused(_)), Some(offline_error)) => return Err(offline_error),
            (change, _) => change?,
        };
    let is_boot = matches!(body.action, Some(Action::Start | Action::Restart));
    // Restoring an instance disables the interfaces whose network or ACL is missing. Each start reconnects the
    // interfaces whose network and ACLs exist again.
    let warnings = if is_boot { reconnect::reconnect_interfaces(&call, &instance).await } else { Vec::new() };
    let request_number = propose_change(&call, &instance, change).await?;
    let operation =
        call.continue_in_operation(call.instance_operation(change.description, &instance), |call, _| async move {
            wait::settled(&call.tasks, instance.id, request_number, change.final_phase).await?;
            call.publish_instance_event(change.event_action, &instance);
            Ok(Map::new())
        });
    outcome::with_warnings(operation, warnings)
}

/// Marks an instance as stopped while its host is off, so that the instance does not start when the host boots. This
/// request must succeed, because LXD and Incus clients stop an instance before deleting it.
async fn stop_on_fenced_member(call: &Call, instance: &Instance) -> Outcome {
    call.set_run_intent_forcibly(instance.id, Intent::Stopped).await?;
    call.publish_instance_event("instance-stopped", instance);
    let operation_spec = call.instance_operation("Stopping instance", instance);
    call.completed_operation(operation_spec)
}

/// Stores the requested change in the replicated state and returns the number of the request.
async fn propose_change(call: &Call, instance: &Instance, change: StateChange) -> Result<u64, Error> {
    fail_if_some(wait::owner_offline_error(&call.view, instance.id))?;
    let id = instance.id;
    let StateChange { intent, restart, stop_mode: stop, .. } = change;
    let requested_at = clock::now();
    let command = match change.memory_handling {
        Memory::Usual => InstanceCommand::SetRun { id, intent, restart, stop_mode: stop, at: requested_at },
        memory @ (Memory::Save | Memory::DiscardSaved) => {
            InstanceCommand::SetRunAndMemory { id, intent, memory_action: memory, at: requested_at }
        }
    };
    call.propose(Command::Instance(command)).await?;
    // This member has applied the command by now, so its view contains the request. If another user has made a request
    // since, the higher number of that later request is returned.
    Ok(call.latest_view().instances.get(&instance.id).map_or(0, |i| i.desired_run.request_number))
}

/// Changes the state of all instances of a project; skips those that are already in the requested state.
pub async fn put_bulk(call: Call, body: BulkState) -> Outcome {
    let project = call.project()?;
    let project_instances = call.view.instances.values().filter(|i| i.project == project);
    let matching_instances =
        project_instances.filter(|i| call.parameters.instance_kind.is_none_or(|k| k == i.spec.kind));
    if body.state.action.is_none() {
        return Err(Error::invalid("state.action", "is missing: start, stop, restart, freeze or unfreeze"));
    }
    stop_mode(&body.state)?;
    // The caller cannot choose per instance, so every instance that has saved memory resumes from it.
    let stateful = body.state.stateful || body.state.action == Some(Action::Start);
    let state_request = StatePut { stateful, ..body.state };
    let planned_changes = matching_instances.filter_map(|i| match parse_state_change(&call.view, i, &state_request) {
        Err(Error::Refused(_)) => None,
        change => Some(change.map(|change| (i.clone(), change))),
    });
    let planned_changes: Vec<(Instance, StateChange)> = planned_changes.collect::<Result<_, _>>()?;
    let resources = planned_changes.iter().flat_map(|(i, _)| instance_resource::instance_resources(&i.name)).collect();
    let operation_spec = OperationSpec {
        description: "Updating instances",
        project: Some(project),
        resources,
        ..OperationSpec::default()
    };
    call.continue_in_operation(operation_spec, |call, _| async move {
        let changes = planned_changes.into_iter().map(|(instance, change)| change_one_of_bulk(&call, instance, change));
        let failures: Vec<String> = futures_util::future::join_all(changes).await.into_iter().flatten().collect();
        if failures.is_empty() { Ok(Map::new()) } else { Err(Error::Refused(failures.join("; "))) }
    })
}

/// Changes one instance of a bulk request; returns the error text if that fails.
async fn change_one_of_bulk(call: &Call, instance: Instance, change: StateChange) -> Option<String> {
    let completion = async {
        let request = propose_change(call, &instance, change).await?;
        wait::settled(&call.tasks, instance.id, request, change.final_phase).await
    };
    match completion.await {
        Ok(()) => {
            call.publish_instance_event(change.event_action, &instance);
            None
        }
        Err(error) => Some(format!("{}: {error}", instance.name)),
    }
}
