//! Fencing of a lost member: an operator declares that its host is off, and other members take over the instances for
//! which they have standby copies.
//!
//! The leader chooses the targets (see `basalt_model::failover`). The operation here only watches: if its member dies,
//! the others still take over.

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
use crate::operation::New;
use crate::outcome::{self, Outcome, Shown};
use crate::render;
use crate::wait::{self, Fate};

/// Value of `action` in a request to fence a member.
pub(crate) const ACTION: &str = "fence";

/// Fences the member, and starts an operation that reports the failover of its instances.
///
/// # Errors
/// The member is online, or the plan that was `shown` is out of date.
pub(crate) async fn act(call: Call, member: Member, shown: Option<&[Plan]>) -> Outcome {
    if member.health == Health::Online {
        return Err(Error::Refused(format!(
            "member {} is online: evacuate it, or turn it off and wait until it is shown as offline",
            member.name
        )));
    }
    let planned = match shown {
        Some(shown) => {
            let copies = call.ports.telemetry.standby_copies().await;
            confirmed::planned_members(&call.view, member.id, shown, |view| forecast(&call, view, &member, copies))?
        }
        None => PlannedMembers::new(),
    };
    let lost: Vec<_> = call.view.undeleted_instances_on(member.id).map(|i| (i.id, i.pending.highest_epoch)).collect();
    let fence = FailoverCommand::Fence { node: member.id, at: clock::now(), planned };
    call.propose(Command::Failover(fence)).await?;
    let url = format!("/1.0/cluster/members/{}", member.name);
    call.publish_event("cluster-member-fenced", url.clone(), None);
    let resources = vec![("cluster-members", url)];
    let new = New { description: "Fencing cluster member", resources, ..New::default() };
    call.start(new, move |call, handle| async move {
        let fates = wait::taken_over(&call.tasks, member.id, &lost, &handle).await?;
        let plans = plans(&call.latest(), &member, fates);
        Ok(Map::from_iter([("instances".to_owned(), json!(plans))]))
    })
}

/// Returns the failover plan for each instance of the member, assuming that it is off. The member may still be online.
pub(crate) async fn plan(call: Call, member: Member) -> Shown<Vec<Plan>> {
    let copies = call.ports.telemetry.standby_copies().await;
    let view = confirmed::with_planned(&call.view, member.id, PlannedMembers::new());
    outcome::shown(forecast(&call, &view, &member, copies))
}

fn forecast(
    call: &Call,
    view: &StateView,
    member: &Member,
    mut copies: BTreeMap<InstanceId, Vec<(NodeId, u64)>>,
) -> Vec<Plan> {
    let lost: Vec<&Instance> = view.undeleted_instances_on(member.id).collect();
    copies.extend(basalt_scheduler::shared_copies(view, &lost));
    let mut fenced = fenced_state(call, member);
    let mut fates = Vec::new();
    for (id, successor) in basalt_scheduler::successors(view, &call.loads(), &lost, &copies) {
        let outcome = match &mut fenced {
            Ok(state) => successor.and_then(|to| take_over(state, id, to)),
            Err(why) => Err(why.clone()),
        };
        fates.push(match outcome {
            Ok(to) => Fate { id, to: Some(to), why: None },
            Err(why) => Fate { id, to: None, why: Some(why) },
        });
    }
    plans(view, member, fates)
}

/// Returns the state after the member is turned off and fenced, or the reason why it could not be fenced.
fn fenced_state(call: &Call, member: &Member) -> Result<ClusterState, String> {
    let voters = call.tasks.cluster.standing().voters;
    let remaining = voters.iter().filter(|voter| **voter != member.id && call.view.online(**voter)).count();
    if voters.contains(&member.id) && remaining * 2 <= voters.len() {
        return Err(format!(
            "without member {}, no majority of the voters is left to decide on a takeover: evacuate it instead, or first \
             add members until three are online",
            member.name
        ));
    }
    let at = clock::now();
    let offline = Command::Member(MemberCommand::SetHealth { id: member.id, health: Health::Offline { since: at } });
    let fence = Command::Failover(FailoverCommand::Fence { node: member.id, at, planned: PlannedMembers::new() });
    let mut state = ClusterState::clone(&call.view);
    state.apply(&offline).and_then(|()| state.apply(&fence)).map_err(|refusal| refusal.to_string())?;
    Ok(state)
}

/// Applies the command that the leader would propose, so that the plan promises nothing that would be refused.
fn take_over(state: &mut ClusterState, id: InstanceId, to: NodeId) -> Result<NodeId, String> {
    let owner = state.instances.get(&id).and_then(|instance| instance.placement.owner());
    let (_, epoch) = owner.ok_or("it is not on a member yet")?;
    let command = FailoverCommand::TakeOver { id, epoch, to, round: state.failover.round };
    state.apply(&Command::Failover(command)).map_err(|refusal| refusal.to_string())?;
    Ok(to)
}

fn plans(view: &StateView, member: &Member, fates: impl IntoIterator<Item = Fate>) -> Vec<Plan> {
    let plan = |fate: Fate| {
        let instance = view.instances.get(&fate.id)?;
        Some(Plan {
            instance: instance.name.to_string(),
            project: instance.project.to_string(),
            from: member.name.to_string(),
            to: fate.to.map_or_else(String::new, |to| render::member(view, Some(to))),
            guest: if instance.starts_after_loss() { Guest::Stops } else { Guest::Down },
            obstacles: fate.why.into_iter().collect(),
            ..Plan::default()
        })
    };
    fates.into_iter().filter_map(plan).collect()
}
