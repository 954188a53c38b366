//! Evacuation of a member for maintenance, and the restore of the member, which undoes the evacuation.
//!
//! The order to evacuate or restore is stored in the replicated state, and the leader executes it (see
//! `basalt_model::evacuation`). The operation only monitors the order, which is still executed if the leader or the
//! member that runs the operation dies.
//!
//! A client can first fetch a plan of what would happen to each instance, and send the reviewed plan back with its
//! request. The module `confirmed` checks that such a plan is still valid.

mod events;
mod results;

use basalt_model::command::MemberCommand;
use basalt_model::evacuation::{Mode, Order, Task};
use basalt_model::instance::Instance;
use basalt_model::member::{Health, Member, PlannedMembers};
use basalt_model::{Command, StateView};
use basalt_port::clock;
use basalt_scheduler::{Forecast, GuestEffect};
use basalt_types::cluster::MemberStatePost;
use basalt_types::migration as wire;
use serde_json::{Map, json};

use super::confirmed;
use crate::call::Call;
use crate::error::Error;
use crate::instance::migrate;
use crate::operation::OperationSpec;
use crate::outcome::{self, ObjectResult, Outcome};
use crate::render::{self, LiveStates};
use crate::wait;

/// Executes the requested action as an operation.
///
/// # Errors
/// The action or the mode is unknown or impossible, the member is offline, or the plan is out of date.
pub(crate) async fn evacuate_or_restore(call: Call, member: Member, body: &MemberStatePost) -> Outcome {
    let mode = parse_mode(&body.mode)?;
    let (task, description, event) = match body.action.as_str() {
        "evacuate" => (Task::Evacuate(mode), "Evacuating cluster member", "cluster-member-evacuated"),
        "restore" => (Task::Restore, "Restoring cluster member", "cluster-member-restored"),
        "" => return Err(Error::invalid("action", "is missing: evacuate, restore or fence")),
        other => return Err(Error::invalid("action", format!("{other:?} is not one of evacuate, restore, fence"))),
    };
    check_online(&member)?;
    // The target member of each instance, according to the plan that the client has reviewed.
    let planned_members = match &body.plan {
        Some(reviewed_plans) => confirmed::check_reviewed_plan(&call.view, member.id, reviewed_plans, |view| {
            let plans = render_plans(view, forecast(&call, view, &member, task), &LiveStates::default());
            plans.into_iter().map(|(_, plan)| plan).collect()
        })?,
        None => PlannedMembers::new(),
    };
    let forecast = forecast(
        &call,
        &confirmed::with_planned_members(&call.view, member.id, planned_members.clone()),
        &member,
        task,
    );
    let order = Order { task, ordered_at: clock::now() };
    call.propose(Command::Member(MemberCommand::OrderEvacuationOrRestore { id: member.id, order, planned_members }))
        .await?;
    let resources = vec![("cluster-members", format!("/1.0/cluster/members/{}", member.name))];
    let spec = OperationSpec { description, resources, ..OperationSpec::default() };
    call.continue_in_operation(spec, move |call, handle| async move {
        let completion = wait::order_executed(&call.tasks, member.id, order, &handle);
        let result = events::publish_events_until(&call, member.id, completion).await;
        handle.set_metadata("instances", json!(results::compare_instances(forecast, &call.view, &call.latest_view())));
        result?;
        call.publish_event(event, format!("/1.0/cluster/members/{}", member.name), None);
        Ok(Map::new())
    })
}

/// Returns what an evacuation or a restore would do to each instance of the member.
///
/// # Errors
/// The member is offline, or the action or the mode is invalid.
pub(crate) async fn plan(call: Call, member: Member, body: &MemberStatePost) -> ObjectResult<Vec<wire::Plan>> {
    let mode = parse_mode(&body.mode)?;
    let task = match body.action.as_str() {
        "" | "evacuate" => Task::Evacuate(mode),
        "restore" => Task::Restore,
        _ => return Err(Error::invalid("action", "only evacuate, restore and fence have a plan")),
    };
    check_online(&member)?;
    let view = confirmed::with_planned_members(&call.view, member.id, PlannedMembers::new());
    let forecast = forecast(&call, &view, &member, task);
    let live_states = call.ports.telemetry.live_states().await;
    outcome::without_etag(migrate::plan::add_size_estimates(&call, render_plans(&view, forecast, &live_states)).await)
}

fn render_plans<'a>(
    view: &'a StateView,
    forecast: Vec<Forecast>,
    live_states: &LiveStates,
) -> Vec<(&'a Instance, wire::Plan)> {
    let render_plan = |prediction: Forecast| {
        let instance = view.instances.get(&prediction.id)?;
        let base_plan = render::base_move_plan(view, instance, live_states);
        let base_plan = match prediction.guest_effect {
            GuestEffect::KeepsRunning if prediction.to.is_some() => {
                render::with_running_guest(base_plan, instance, live_states)
            }
            GuestEffect::KeepsRunning => wire::Plan { guest: wire::Guest::Runs, ..base_plan },
            GuestEffect::Stops => wire::Plan { guest: wire::Guest::Stops, ..base_plan },
            // `Down` means that the guest is not running in the first place.
            GuestEffect::Down => wire::Plan { guest: wire::Guest::Down, ..base_plan },
        };
        let target_name = prediction.to.map_or_else(String::new, |target| render::member_name(view, Some(target)));
        Some((instance, wire::Plan { to: target_name, obstacles: prediction.why.into_iter().collect(), ..base_plan }))
    };
    forecast.into_iter().filter_map(render_plan).collect()
}

fn forecast(call: &Call, view: &StateView, member: &Member, task: Task) -> Vec<Forecast> {
    match task {
        Task::Evacuate(mode) => basalt_scheduler::forecast(view, &call.member_loads(), member.id, mode),
        Task::Restore => basalt_scheduler::forecast_restore(view, member.id),
    }
}

fn check_online(member: &Member) -> Result<(), Error> {
    match member.health {
        Health::Online => Ok(()),
        Health::Offline { .. } => Err(Error::Refused(format!(
            "member {} is offline: its instances cannot be started or stopped",
            member.name
        ))),
    }
}

/// Parses the mode of an evacuation. `Mode::PerInstance` follows each instance's own `cluster.evacuate` setting.
fn parse_mode(text: &str) -> Result<Mode, Error> {
    Ok(match text {
        "" | "auto" => Mode::PerInstance,
        "migrate" => Mode::Migrate,
        "stop" => Mode::Stop,
        "force-stop" => Mode::Force,
        "live-migrate" | "stateful-stop" => {
            return Err(Error::invalid(
                "mode",
                format!("{text} is not supported: with migrate, virtual machines keep running"),
            ));
        }
        other => {
            let why = format!("{other:?} is not one of auto, migrate, stop, force-stop");
            return Err(Error::invalid("mode", why));
        }
    })
}
