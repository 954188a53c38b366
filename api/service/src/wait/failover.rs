//! Waits until others have taken over the instances of a fenced member.

use std::time::{Duration, Instant};

use basalt_model::instance::{Instance, Intent};
use basalt_model::warning::{Cause, Kind, Status};
use basalt_model::{Epoch, InstanceId, NodeId, StateView};

use super::until;
use crate::context::TaskContext;
use crate::error::Error;
use crate::operation::OperationHandle;

/// How long the leader may take to choose the new owners.
const DECISION_TIMEOUT: Duration = Duration::from_secs(5);

/// The actual or predicted failover result of an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailoverResult {
    pub id: InstanceId,
    /// Its new owner.
    pub new_owner: Option<NodeId>,
    /// The reason why the instance has no new owner, or does not run there.
    pub reason: Option<String>,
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
    handle: &OperationHandle,
) -> Result<Vec<FailoverResult>, Error> {
    let begun = Instant::now();
    until(tasks, |view| {
        let existing = lost.iter().filter_map(|(id, epoch)| Some((view.instances.get(id)?, *epoch)));
        let results = existing
            .map(|(instance, epoch)| failover_result(view, node, instance, epoch, begun.elapsed() >= DECISION_TIMEOUT));
        match results.collect::<Result<Vec<FailoverResult>, String>>() {
            Ok(results) => Some(Ok(results)),
            Err(progress) => {
                handle.set_progress("failover_progress", progress);
                None
            }
        }
    })
    .await
}

/// Returns the failover result of the instance, or, as the error, a progress text while it is pending.
fn failover_result(
    view: &StateView,
    node: NodeId,
    instance: &Instance,
    highest_epoch: Epoch,
    is_decided: bool,
) -> Result<FailoverResult, String> {
    let name = &instance.name;
    if let Some((to, _)) = instance.placement.owner().filter(|(owner, _)| *owner != node) {
        if !instance.is_settled() && view.is_online(to) {
            return Err(format!("Starting {name}"));
        }
        let is_down = instance.run.intent == Intent::Running && !instance.runs();
        let reason = || instance.current_report()?.reason_text();
        let why = is_down.then(|| reason().unwrap_or_else(|| "it did not start there".into()));
        return Ok(FailoverResult { id: instance.id, new_owner: Some(to), reason: why });
    }
    if let Some(to) = instance.placement.moving().and_then(|moving| view.members.get(&moving.to?)) {
        return Err(format!("Bringing {name} to {}", to.name));
    }
    let stays = |why: String| Ok(FailoverResult { id: instance.id, new_owner: None, reason: Some(why) });
    if view.takeover_candidates(instance).is_empty() {
        return stays("no other member has a copy of it".into());
    }
    // Unless the epoch has risen since the fence, a recorded failure belongs to an earlier move.
    let was_tried = instance.pending.highest_epoch > highest_epoch;
    let failure = if was_tried { instance.pending.move_failed.as_ref() } else { None };
    match failure {
        Some(why) => stays(why.to_string()),
        None if !view.is_fenced(node) => stays("its member is back online".into()),
        None if !is_decided => Err("Choosing other members".into()),
        None => stays(reported_refusal(view, instance).unwrap_or_else(|| "no other member has taken over yet".into())),
    }
}

/// Returns why no member can take over the instance, according to the leader.
fn reported_refusal(view: &StateView, instance: &Instance) -> Option<String> {
    let project = Some(instance.project.clone());
    let entity = format!("/1.0/instances/{}", instance.name);
    let cause = Cause { kind: Kind::Failover, project, entity, node: None };
    let reported =
        view.warnings.values().find(|reported| reported.cause == cause && reported.status != Status::Resolved);
    reported.map(|reported| reported.message.clone())
}
