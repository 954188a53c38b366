//! Fencing of a lost member: an operator declares that its host is off, and other members take over the instances for
//! which they have standby copies.
//!
//! The leader chooses the targets (see `basalt_model::failover`). The operation here only watches: if its member dies,
//! the others still take over.

use basalt_model::command::FailoverCommand;
use basalt_model::instance::Instance;
use basalt_model::member::{Health, Member};
use basalt_model::{Command, StateView};
use basalt_port::clock;
use basalt_types::migration::{Guest, Plan};
use serde_json::{Map, json};

use crate::call::Call;
use crate::error::Error;
use crate::operation::New;
use crate::outcome::{self, Outcome, Shown};
use crate::render;
use crate::wait::{self, Fate};

/// The action in requests.
pub(crate) const ACTION: &str = "fence";

/// Fences the member, and says in an operation what becomes of its instances.
///
/// # Errors
/// The member is online.
pub(crate) async fn act(call: Call, member: Member) -> Outcome {
    if member.health == Health::Online {
        return Err(Error::Refused(format!(
            "member {} is online: evacuate it, or turn it off and wait until it is shown as offline",
            member.name
        )));
    }
    let lost: Vec<_> = call.view.living_on(member.id).map(|i| (i.id, i.pending.highest_epoch)).collect();
    let fence = FailoverCommand::Fence { node: member.id, at: clock::now() };
    call.propose(Command::Failover(fence)).await?;
    let url = format!("/1.0/cluster/members/{}", member.name);
    call.happened("cluster-member-fenced", url.clone(), None);
    let resources = vec![("cluster-members", url)];
    let new = New { description: "Fencing cluster member", resources, ..New::default() };
    call.start(new, move |call, handle| async move {
        let fates = wait::taken_over(&call.tasks, member.id, &lost, &handle).await?;
        let plans = plans(&call.latest(), &member, fates);
        Ok(Map::from_iter([("instances".to_owned(), json!(plans))]))
    })
}

/// Returns what would become of each instance of the member if it were off. It may be online.
pub(crate) async fn plan(call: Call, member: Member) -> Shown<Vec<Plan>> {
    let mut copies = call.ports.telemetry.standby_copies().await;
    let lost: Vec<&Instance> = call.view.living_on(member.id).collect();
    copies.extend(basalt_scheduler::shared_copies(&call.view, &lost));
    let successors = basalt_scheduler::successors(&call.view, &call.loads(), &lost, &copies);
    let fate = |(id, successor): (_, Result<_, String>)| match successor {
        Ok(to) => Fate { id, to: Some(to), why: None },
        Err(why) => Fate { id, to: None, why: Some(why) },
    };
    outcome::shown(plans(&call.view, &member, successors.into_iter().map(fate)))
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
