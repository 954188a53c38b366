//! Waits until other members have taken over the instances of a fenced member.

use std::time::{Duration, Instant};

use basalt_model::instance::{Instance, Intent};
use basalt_model::warning::{Kind, Status, WarningKey};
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
    /// The member that has taken over the instance, if any.
    pub new_owner: Option<NodeId>,
    /// The reason why the instance has no new owner, or does not run there.
    pub reason: Option<String>,
}

/// Waits until the outcome is known for the instances that were placed on `fenced_member`. `lost_instances` lists them,
/// each with its highest epoch before the member was fenced. Instances deleted meanwhile are omitted.
///
/// # Errors
/// There is no quorum.
pub async fn until_taken_over(
    tasks: &TaskContext,
    fenced_member: NodeId,
    lost_instances: &[(InstanceId, Epoch)],
    handle: &OperationHandle,
) -> Result<Vec<FailoverResult>, Error> {
    let started_at = Instant::now();
    until(tasks, |view| {
        let existing_instances =
            lost_instances.iter().filter_map(|(id, epoch)| Some((view.instances.get(id)?, *epoch)));
        let results = existing_instances.map(|(instance, epoch)| {
            failover_result(view, fenced_member, instance, epoch, started_at.elapsed() >= DECISION_TIMEOUT)
        });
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

/// Returns the failover result of the instance or, while that is pending, a progress text as the error.
/// `epoch_before_fence` is the instance's highest epoch before the fence. `is_decision_overdue` means that the leader
/// has had enough time to choose a new owner.
fn failover_result(
    view: &StateView,
    fenced_member: NodeId,
    instance: &Instance,
    epoch_before_fence: Epoch,
    is_decision_overdue: bool,
) -> Result<FailoverResult, String> {
    let name = &instance.name;
    if let Some((new_member, _)) = instance.placement.owner().filter(|(owner, _)| *owner != fenced_member) {
        if !instance.is_settled() && view.is_online(new_member) {
            return Err(format!("Starting {name}"));
        }
        let is_down = instance.desired_run.intent == Intent::Running && !instance.is_running_or_frozen();
        let reported_reason = || instance.current_report()?.reason_text();
        let why = is_down.then(|| reported_reason().unwrap_or_else(|| "it did not start there".into()));
        return Ok(FailoverResult { id: instance.id, new_owner: Some(new_member), reason: why });
    }
    if let Some(new_member) =
        instance.placement.current_move().and_then(|current_move| view.members.get(&current_move.to?))
    {
        return Err(format!("Bringing {name} to {}", new_member.name));
    }
    let not_taken_over = |why: String| Ok(FailoverResult { id: instance.id, new_owner: None, reason: Some(why) });
    if view.takeover_candidates(instance).is_empty() {
        return not_taken_over("no other member has a copy of it".into());
    }
    // Unless the epoch has risen since the fence, a recorded failure belongs to an earlier move.
    let was_tried = instance.pending.highest_epoch > epoch_before_fence;
    let failure = if was_tried { instance.pending.move_failure.as_ref() } else { None };
    match failure {
        Some(why) => not_taken_over(why.to_string()),
        None if !view.is_fenced(fenced_member) => not_taken_over("its member is back online".into()),
        None if !is_decision_overdue => Err("Choosing other members".into()),
        None => not_taken_over(
            reported_refusal(view, instance).unwrap_or_else(|| "no other member has taken over yet".into()),
        ),
    }
}

/// Returns why no member can take over the instance, according to the leader.
fn reported_refusal(view: &StateView, instance: &Instance) -> Option<String> {
    let project = Some(instance.project.clone());
    let entity = format!("/1.0/instances/{}", instance.name);
    // The leader records its refusal as a warning.
    let cause = WarningKey { kind: Kind::Failover, project, entity, node: None };
    let warning = view.warnings.values().find(|warning| warning.cause == cause && warning.status != Status::Resolved);
    warning.map(|warning| warning.message.clone())
}
