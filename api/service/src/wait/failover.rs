//! Waits until others have taken over the instances of a fenced member.

use std::time::{Duration, Instant};

use basalt_model::instance::{Instance, Intent};
use basalt_model::warning::{Cause, Kind, Status};
use basalt_model::{Epoch, InstanceId, NodeId, StateView};

use super::until;
use crate::context::TaskContext;
use crate::error::Error;
use crate::operation::Handle;

/// How long the leader may take to choose the new owners.
const DECISION_TIMEOUT: Duration = Duration::from_secs(5);

/// The actual or predicted failover result of an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fate {
    pub id: InstanceId,
    /// Its new owner.
    pub to: Option<NodeId>,
    /// The reason why the instance has no new owner, or does not run there.
    pub why: Option<String>,
}

/// Waits until the outcome is known for the instances that were placed on `node`. `lost` lists them, each with its
/// highest epoch before the member was fenced. Instances deleted meanwhile are omitted.
///
/// # Errors
/// There is no quorum.
pub async fn taken_over(
    tasks: &TaskContext,
    node: NodeId,
    lost: &[(InstanceId, Epoch)],
    handle: &Handle,
) -> Result<Vec<Fate>, Error> {
    let begun = Instant::now();
    until(tasks, |view| {
        let known = lost.iter().filter_map(|(id, epoch)| Some((view.instances.get(id)?, *epoch)));
        let fates =
            known.map(|(instance, epoch)| fate(view, node, instance, epoch, begun.elapsed() >= DECISION_TIMEOUT));
        match fates.collect::<Result<Vec<Fate>, String>>() {
            Ok(fates) => Some(Ok(fates)),
            Err(waits) => {
                handle.progress("failover_progress", waits);
                None
            }
        }
    })
    .await
}

/// Returns the failover result of the instance, or, as the error, a progress text while it is pending.
fn fate(
    view: &StateView,
    node: NodeId,
    instance: &Instance,
    highest_epoch: Epoch,
    is_decided: bool,
) -> Result<Fate, String> {
    let name = &instance.name;
    if let Some((to, _)) = instance.placement.owner().filter(|(owner, _)| *owner != node) {
        if !instance.settled() && view.online(to) {
            return Err(format!("Starting {name}"));
        }
        let is_down = instance.run.intent == Intent::Running && !instance.runs();
        let reason = || instance.current_report()?.reason_text();
        let why = is_down.then(|| reason().unwrap_or_else(|| "it did not start there".into()));
        return Ok(Fate { id: instance.id, to: Some(to), why });
    }
    if let Some(to) = instance.placement.moving().and_then(|moving| view.members.get(&moving.to?)) {
        return Err(format!("Bringing {name} to {}", to.name));
    }
    let stays = |why: String| Ok(Fate { id: instance.id, to: None, why: Some(why) });
    if view.successors_of(instance).is_empty() {
        return stays("no other member has a copy of it".into());
    }
    // Unless the epoch has risen since the fence, a recorded failure belongs to an earlier move.
    let was_tried = instance.pending.highest_epoch > highest_epoch;
    let failure = if was_tried { instance.pending.move_failed.as_ref() } else { None };
    match failure {
        Some(why) => stays(why.to_string()),
        None if !view.is_fenced(node) => stays("its member is back online".into()),
        None if !is_decided => Err("Choosing other members".into()),
        None => stays(refusal(view, instance).unwrap_or_else(|| "no other member has taken over yet".into())),
    }
}

/// Returns why no member can take over the instance, according to the leader.
fn refusal(view: &StateView, instance: &Instance) -> Option<String> {
    let project = Some(instance.project.clone());
    let entity = format!("/1.0/instances/{}", instance.name);
    let cause = Cause { kind: Kind::Failover, project, entity, node: None };
    let reported =
        view.warnings.values().find(|reported| reported.cause == cause && reported.status != Status::Resolved);
    reported.map(|reported| reported.message.clone())
}
