//! Balances the load of the cluster: moves running instances away from the most loaded members, one after another.
//!
//! A `Step` is one move as the scheduler computes it, and a `Plan` describes one such move to a client.

use std::collections::BTreeMap;

use basalt_model::ClusterState;
use basalt_model::instance::Instance;
use basalt_port::{LiveState, clock};
use basalt_scheduler::{Reason, Request, Step, Usage, check_member};
use basalt_types::cluster::RebalancePost;
use basalt_types::migration::Plan;
use serde_json::{Map, json};

use crate::call::Call;
use crate::error::Error;
use crate::instance::migrate;
use crate::operation::{OperationHandle, OperationSpec};
use crate::outcome::{self, ObjectResult, Outcome};
use crate::render::{self, LiveStates};

/// Minimum period over which CPU usage is averaged, in microseconds. A guest uses far more CPU while it starts, and
/// every move restarts a container, so a container that has just moved would otherwise be moved back at once.
const MIN_CPU_WINDOW_MICROS: u64 = 5 * 60 * 1_000_000;

/// Returns the moves that a rebalancing would make now.
pub async fn get(call: Call) -> ObjectResult<Vec<Plan>> {
    call.forward_to_leader()?;
    let live_states = call.ports.telemetry.live_states().await;
    let render_plan = |step: Step| {
        let instance = call.view.instances.get(&step.id)?;
        let plan = render::with_running_guest(
            render::base_move_plan(&call.view, instance, &live_states),
            instance,
            &live_states,
        );
        Some((instance, Plan { to: render::member_name(&call.view, Some(step.to)), ..plan }))
    };
    let plans = compute_steps(&call, &live_states)?.into_iter().filter_map(render_plan).collect();
    outcome::without_etag(migrate::plan::add_size_estimates(&call, plans).await)
}

/// Moves the instances in an operation. A failed move does not stop the others.
pub async fn post(call: Call, body: RebalancePost) -> Outcome {
    call.forward_to_leader()?;
    let steps: Vec<Step> = match &body.plan {
        Some(reviewed_plans) => {
            reviewed_plans.iter().map(|plan| step_from_reviewed_plan(&call.view, plan)).collect::<Result<_, _>>()?
        }
        None => compute_steps(&call, &call.ports.telemetry.live_states().await)?,
    };
    let spec = OperationSpec { description: "Rebalancing cluster", may_cancel: true, ..OperationSpec::default() };
    call.continue_in_operation(spec, |call, handle| async move {
        let mut moved_count = 0;
        let mut failures = Vec::new();
        for (index, step) in steps.iter().enumerate() {
            // The previous move may have disabled cancellation for its irreversible part.
            handle.allow_cancel();
            match execute_step(&call, *step, &format!("{} of {}", index + 1, steps.len()), &handle).await {
                Ok(true) => moved_count += 1,
                Ok(false) => {}
                Err(why) => failures.push(why.to_string()),
            }
        }
        if failures.is_empty() {
            Ok(Map::from_iter([("moved".to_owned(), json!(moved_count))]))
        } else {
            Err(Error::Refused(format!("moved {moved_count} of {} instances: {}", steps.len(), failures.join("; "))))
        }
    })
}

/// Converts an entry of the plan that a client was shown into a step.
fn step_from_reviewed_plan(view: &ClusterState, plan: &Plan) -> Result<Step, Error> {
    let outdated_error =
        || Error::Conflict(format!("the plan is out of date for {}: review the new one", plan.instance));
    let source = view.members.values().find(|member| member.name.as_str() == plan.from).ok_or_else(outdated_error)?;
    let target = view.members.values().find(|member| member.name.as_str() == plan.to).ok_or_else(outdated_error)?;
    let is_named =
        |candidate: &&Instance| candidate.name.as_str() == plan.instance && candidate.project.as_str() == plan.project;
    let instance = view
        .undeleted_instances_on(source.id)
        .find(is_named)
        .filter(|candidate| candidate.can_move_live())
        .ok_or_else(outdated_error)?;
    if source.id == target.id {
        return Err(Error::invalid("plan", format!("{} is on {} already", plan.instance, plan.to)));
    }
    Ok(Step { id: instance.id, from: source.id, to: target.id })
}

fn compute_steps(call: &Call, live_states: &LiveStates) -> Result<Vec<Step>, Error> {
    let raft_status = call.tasks.cluster.raft_status();
    if raft_status.leader != Some(raft_status.local_id) {
        // Without the load of the members, there would seem to be nothing to move.
        let why = "the cluster has no leader, and only the leader knows the load of the members: try again";
        return Err(Error::NoQuorum(why.into()));
    }
    let usage: BTreeMap<_, _> = live_states.iter().map(|(id, state)| (*id, guest_usage(state))).collect();
    Ok(basalt_scheduler::rebalance(&call.view, &call.member_loads(), &usage))
}

/// Returns the resource usage of a guest: its memory without the inactive page cache, which the host counts as free,
/// and its average CPU usage since it started.
fn guest_usage(live_state: &LiveState) -> Usage {
    let cache_bytes = live_state.memory_bytes_by_use.get("inactive_file").copied().unwrap_or_default();
    let window_micros = clock::now().0.saturating_sub(live_state.started_at.0).max(MIN_CPU_WINDOW_MICROS);
    let cpu_micros = live_state.cpu_ns as f64 / 1000.0;
    Usage {
        memory: live_state.memory_used_bytes.saturating_sub(cache_bytes),
        busy_cpus: cpu_micros / window_micros as f64,
    }
}

/// Moves an instance if it still runs on the same member, no evacuation has started there, and the target can still
/// accept it. Returns whether it was moved. `position_text`, such as "2 of 5", is for the progress message.
async fn execute_step(call: &Call, step: Step, position_text: &str, handle: &OperationHandle) -> Result<bool, Error> {
    let view = call.latest_view();
    let is_still_on_source =
        |i: &&Instance| i.can_move_live() && i.placement.owner().is_some_and(|(owner, _)| owner == step.from);
    let instance = view.instances.get(&step.id).filter(is_still_on_source).filter(|i| i.pending.evacuation.is_none());
    let (Some(instance), Some(target)) = (instance, view.members.get(&step.to)) else { return Ok(false) };
    handle.set_progress("balance_progress", format!("Moving {} to {} ({position_text})", instance.name, target.name));
    let no_capacity_error = |why: Reason| {
        let subject = format!("{}: {} can no longer accept it", instance.name, target.name);
        Error::Refused(why.to_problem(&subject).to_string())
    };
    check_member(&view, &call.member_loads(), &Request::of(&view, instance), target.id).map_err(no_capacity_error)?;
    let move_error = |why: Error| why.for_whole_request(format!("{}: {why}", instance.name));
    migrate::move_running(call, instance, target.id, handle).await.map_err(move_error)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use basalt_model::instance::{Intent, Phase, Placement, Report};
    use basalt_model::{Epoch, NodeId, Timestamp, testing};

    use super::*;

    #[test]
    fn a_plan_is_carried_out_as_shown_or_refused() {
        let mut state = ClusterState::default();
        for id in [NodeId(1), NodeId(2), NodeId(3)] {
            state.members.insert(id, testing::member(id, &format!("node{id}")));
        }
        let mut web = testing::instance("web");
        web.desired_run.intent = Intent::Running;
        web.placement = Placement::On { node: NodeId(1), epoch: Epoch(1) };
        web.report = Some(Report {
            epoch: Epoch(1),
            generation: web.generation,
            phase: Phase::Running,
            is_root_created: true,
            request_number: web.desired_run.request_number,
            reason: None,
            at: Timestamp(1),
        });
        state.instances.insert(web.id, web.clone());
        let shown = |from: &str| Plan {
            instance: "web".into(),
            project: "default".into(),
            from: from.into(),
            to: "node3".into(),
            ..Plan::default()
        };
        let step = step_from_reviewed_plan(&state, &shown("node1")).unwrap();
        assert_eq!((step.id, step.from, step.to), (web.id, NodeId(1), NodeId(3)));
        assert!(matches!(step_from_reviewed_plan(&state, &shown("node2")), Err(Error::Conflict(_))));
    }

    #[test]
    fn cpu_usage_during_a_start_is_averaged_over_a_long_period() {
        let ran_for = |seconds: u64| {
            let started_at = Timestamp(clock::now().0 - seconds * 1_000_000);
            guest_usage(&LiveState { cpu_ns: 30_000_000_000, started_at, ..LiveState::default() }).busy_cpus
        };
        assert!((0.09..0.11).contains(&ran_for(30)), "{}", ran_for(30));
        assert!((0.009..0.011).contains(&ran_for(3000)), "{}", ran_for(3000));
    }
}
