//! Fencing of a lost member: an operator declares that its host is off, and other members take over the instances for
//! which they have standby copies.
//!
//! The leader chooses the new owners (see `basalt_model::failover`). The operation only monitors the failover, which
//! continues if the member that runs the operation dies. A client can review the plan first and send it with its
//! request. The leader then prefers the new owners in that plan, which are stored as `PlannedMembers`.

use std::collections::BTreeMap;

use basalt_model::command::{FailoverCommand, MemberCommand};
use basalt_model::instance::Instance;
use basalt_model::member::{Health, Member, PlannedMembers};
use basalt_model::{ClusterState, Command, InstanceId, NodeId, StateView};
use basalt_port::clock;
use basalt_types::migration::{Guest, Plan};
use serde_json::{Map, json};

use super::confirmed;
use crate::call::Call;
use crate::error::Error;
use crate::operation::OperationSpec;
use crate::outcome::{self, ObjectResult, Outcome};
use crate::render;
use crate::wait::{self, FailoverResult};

/// Value of `action` in a request to fence a member.
pub(crate) const ACTION: &str = "fence";

/// Fences the member, and starts an operation that reports the failover of its instances.
///
/// # Errors
/// The member is online, or `reviewed_plans`, which the client was shown, is out of date.
pub(crate) async fn fence_member(call: Call, member: Member, reviewed_plans: Option<&[Plan]>) -> Outcome {
    if member.health == Health::Online {
        return Err(Error::Refused(format!(
            "member {} is online: evacuate it, or turn it off and wait until it is shown as offline",
            member.name
        )));
    }
    let planned_members = match reviewed_plans {
        Some(reviewed_plans) => {
            let copies = call.ports.telemetry.standby_copies().await;
            confirmed::check_reviewed_plan(&call.view, member.id, reviewed_plans, |view| {
                forecast(&call, view, &member, copies)
            })?
        }
        None => PlannedMembers::new(),
    };
    let lost_instances: Vec<_> =
        call.view.undeleted_instances_on(member.id).map(|i| (i.id, i.pending.highest_epoch)).collect();
    let fence = FailoverCommand::Fence { node: member.id, at: clock::now(), planned_members };
    call.propose(Command::Failover(fence)).await?;
    let url = format!("/1.0/cluster/members/{}", member.name);
    call.publish_event("cluster-member-fenced", url.clone(), None);
    let resources = vec![("cluster-members", url)];
    let spec = OperationSpec { description: "Fencing cluster member", resources, ..OperationSpec::default() };
    call.continue_in_operation(spec, move |call, handle| async move {
        let takeovers = wait::until_taken_over(&call.tasks, member.id, &lost_instances, &handle).await?;
        let plans = render_plans(&call.latest_view(), &member, takeovers);
        Ok(Map::from_iter([("instances".to_owned(), json!(plans))]))
    })
}

/// Returns the failover plan for each instance of the member, assuming that it is off. The member may still be online.
pub(crate) async fn plan(call: Call, member: Member) -> ObjectResult<Vec<Plan>> {
    let copies = call.ports.telemetry.standby_copies().await;
    // Disregard any plan that was confirmed earlier.
    let view = confirmed::with_planned_members(&call.view, member.id, PlannedMembers::new());
    outcome::without_etag(forecast(&call, &view, &member, copies))
}

/// Predicts the failover of the member's instances. `copies` lists, for each instance, the members with a standby copy
/// and its age in seconds.
fn forecast(
    call: &Call,
    view: &StateView,
    member: &Member,
    mut copies: BTreeMap<InstanceId, Vec<(NodeId, u64)>>,
) -> Vec<Plan> {
    let lost_instances: Vec<&Instance> = view.undeleted_instances_on(member.id).collect();
    // An instance in shared pools needs no standby copy. Each member that can take it over counts as having a copy of
    // age 0.
    copies.extend(basalt_scheduler::successor_candidates_on_shared_storage(view, &lost_instances));
    let mut fenced_state = simulate_fence(call, member);
    let mut takeovers = Vec::new();
    for (id, successor) in basalt_scheduler::choose_successors(view, &call.member_loads(), &lost_instances, &copies) {
        let outcome = match &mut fenced_state {
            Ok(state) => successor.and_then(|target| simulate_takeover(state, id, target)),
            Err(why) => Err(why.clone()),
        };
        takeovers.push(match outcome {
            Ok(target) => FailoverResult { id, new_owner: Some(target), reason: None },
            Err(why) => FailoverResult { id, new_owner: None, reason: Some(why) },
        });
    }
    render_plans(view, member, takeovers)
}

/// Returns the state after the member is turned off and fenced, or the reason why it could not be fenced.
fn simulate_fence(call: &Call, member: &Member) -> Result<ClusterState, String> {
    let voters = call.tasks.cluster.raft_status().voters;
    let remaining_voters = voters.iter().filter(|voter| **voter != member.id && call.view.is_online(**voter)).count();
    if voters.contains(&member.id) && remaining_voters * 2 <= voters.len() {
        return Err(format!(
            "without member {}, no majority of the voters is left to decide on a takeover: evacuate it instead, or first \
             add members until three are online",
            member.name
        ));
    }
    let now = clock::now();
    let offline_command =
        Command::Member(MemberCommand::SetHealth { id: member.id, health: Health::Offline { since: now } });
    let fence_command =
        Command::Failover(FailoverCommand::Fence { node: member.id, at: now, planned_members: PlannedMembers::new() });
    let mut state = ClusterState::clone(&call.view);
    state.apply(&offline_command).and_then(|()| state.apply(&fence_command)).map_err(|refusal| refusal.to_string())?;
    Ok(state)
}

/// Applies the command that the leader would propose, so that the plan promises nothing that would be refused.
fn simulate_takeover(state: &mut ClusterState, id: InstanceId, target: NodeId) -> Result<NodeId, String> {
    let owner = state.instances.get(&id).and_then(|instance| instance.placement.owner());
    let (_, epoch) = owner.ok_or("it is not on a member yet")?;
    // `round` identifies the leader's current series of failover decisions. Commands of other rounds are refused.
    let command = FailoverCommand::TakeOver { id, epoch, to: target, round: state.failover.round };
    state.apply(&Command::Failover(command)).map_err(|refusal| refusal.to_string())?;
    Ok(target)
}

fn render_plans(view: &StateView, member: &Member, takeovers: impl IntoIterator<Item = FailoverResult>) -> Vec<Plan> {
    let render_plan = |result: FailoverResult| {
        let instance = view.instances.get(&result.id)?;
        Some(Plan {
            instance: instance.name.to_string(),
            project: instance.project.to_string(),
            from: member.name.to_string(),
            to: result.new_owner.map_or_else(String::new, |target| render::member_name(view, Some(target))),
            // `Stops` stands for a guest that was lost with its member, and `Down` for one that is not running.
            guest: if instance.starts_after_failover() { Guest::Stops } else { Guest::Down },
            obstacles: result.reason.into_iter().collect(),
            ..Plan::default()
        })
    };
    takeovers.into_iter().filter_map(render_plan).collect()
}
