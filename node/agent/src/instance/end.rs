//! Detects guests that end without a request: by a shutdown from inside, or by a crash.
//!
//! In each pass, the agent plans the steps that bring an instance to its desired state. A step is either an action on
//! the host (`Step::Host`) or a message to the cluster (`Step::Notify`). This module infers the exits from those steps.

use basalt_driver::State;
use basalt_model::instance::Instance;
use basalt_model::reason::Cause;
use basalt_model::{ClusterState, InstanceName, NodeId, ProjectName};
use basalt_step::user_error::redact_for_record;

use super::plan::{Actual, Desired, HostStep, Message, Step, is_request_settled, was_reported_running};

/// An event: a guest has shut down or crashed, or an ephemeral instance was deleted because its guest stopped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuestExit {
    pub project: ProjectName,
    pub name: InstanceName,
    pub kind: GuestExitKind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GuestExitKind {
    Shutdown,
    /// The guest crashed, for the given reason.
    Crash(String),
    /// The instance is ephemeral, and has stopped.
    Deletion,
}

/// Returns a `Deletion` event if one of the planned `steps` asks the cluster to delete the ephemeral instance.
pub(super) fn detect_ephemeral_deletion(instance: &Instance, steps: &[Step]) -> Option<GuestExit> {
    let is_deleted = steps.iter().any(|step| matches!(step, Step::Notify(Message::DeleteEphemeral)));
    is_deleted.then(|| GuestExit {
        project: instance.project.clone(),
        name: instance.name.clone(),
        kind: GuestExitKind::Deletion,
    })
}

/// Returns a `Shutdown` or `Crash` event if the planned `steps` are a reaction to an unrequested exit of the guest. A
/// guest that was started before the host's last boot yields no event. `desired` is what the cluster state asks for,
/// and `actual` is what was found on the host.
pub(super) fn detect_shutdown_or_crash(
    view: &ClusterState,
    local_member: NodeId,
    instance: &Instance,
    desired: &Desired,
    actual: &Actual,
    steps: &[Step],
) -> Option<GuestExit> {
    let guest = actual
        .guest
        .as_ref()
        .filter(|guest| guest.started_in_this_boot && is_request_settled(desired) && was_reported_running(desired))?;
    let reacts_to_exit = |step: &Step| match (guest.state, step) {
        (State::Stopped, Step::Host(HostStep::Start) | Step::Notify(Message::DeleteEphemeral)) => true,
        (State::Stopped, Step::Notify(Message::Report { .. })) => true,
        // Match any state, because the engine can keep running after the guest's operating system has crashed.
        (_, Step::Notify(Message::Report { reason: Some(problem), .. })) => problem.cause == Cause::Crashed,
        _ => false,
    };
    steps.iter().any(reacts_to_exit).then(|| GuestExit {
        project: instance.project.clone(),
        name: instance.name.clone(),
        kind: match &guest.failure {
            Some(problem) => GuestExitKind::Crash(redact_for_record(view, instance.id, local_member, &problem.text)),
            None => GuestExitKind::Shutdown,
        },
    })
}
