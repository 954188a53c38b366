//! Guests that end without a request.

use basalt_driver::State;
use basalt_model::instance::Instance;
use basalt_model::reason::Cause;
use basalt_model::{ClusterState, InstanceName, NodeId, ProjectName};
use basalt_step::user_error::recorded;

use super::plan::{Actual, Desired, HostStep, Message, Step, ran, settled};

/// A guest has shut down or crashed, or its instance was deleted because of that.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct End {
    pub project: ProjectName,
    pub name: InstanceName,
    pub kind: EndKind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EndKind {
    Shutdown,
    /// The guest crashed, for the given reason.
    Crash(String),
    /// The instance is ephemeral, and has stopped.
    Deletion,
}

/// Returns the deletion of an ephemeral instance, if `steps` have requested it.
pub(super) fn deletion(instance: &Instance, steps: &[Step]) -> Option<End> {
    let deletes = steps.iter().any(|step| matches!(step, Step::Notify(Message::DeleteEphemeral)));
    deletes.then(|| End { project: instance.project.clone(), name: instance.name.clone(), kind: EndKind::Deletion })
}

/// Returns the shutdown or crash that `steps` react to, if any. A guest that ended with its host does not count.
pub(super) fn of(
    view: &ClusterState,
    me: NodeId,
    instance: &Instance,
    wanted: &Desired,
    actual: &Actual,
    steps: &[Step],
) -> Option<End> {
    let guest = actual.guest.as_ref().filter(|guest| guest.same_boot && settled(wanted) && ran(wanted))?;
    let reacts = |step: &Step| match (guest.state, step) {
        (State::Stopped, Step::Host(HostStep::Start) | Step::Notify(Message::DeleteEphemeral)) => true,
        (State::Stopped, Step::Notify(Message::Report { .. })) => true,
        // The engine keeps running after the guest's system has crashed.
        (_, Step::Notify(Message::Report { reason: Some(why), .. })) => why.cause == Cause::Crashed,
        _ => false,
    };
    steps.iter().any(reacts).then(|| End {
        project: instance.project.clone(),
        name: instance.name.clone(),
        kind: match &guest.failure {
            Some(why) => EndKind::Crash(recorded(view, instance.id, me, &why.text)),
            None => EndKind::Shutdown,
        },
    })
}
