//! Which instances an order concerns, and whether they are next.

use basalt_model::evacuation::{Order, Task};
use basalt_model::instance::{Instance, Placement};
use basalt_model::member::Member;
use basalt_model::{ClusterState, Timestamp};

/// Next action for one instance under an order.
pub(super) enum Next {
    Nothing,
    /// In progress.
    Wait,
    Begin,
}

/// Returns what an evacuation of the member has to do for the instance.
pub(super) fn empty(view: &ClusterState, member: &Member, order: Order, instance: &Instance) -> Next {
    if instance.placement.moving_to(member.id).is_some() {
        return Next::Wait;
    }
    let here = instance.placement.owner().is_some_and(|(node, _)| node == member.id);
    match &instance.pending.evacuation {
        Some(evacuation) if evacuation.under_way() && (here || evacuation.order == order.at) => return Next::Wait,
        Some(evacuation) if evacuation.order == order.at => return Next::Nothing,
        Some(_) | None if !here => return Next::Nothing,
        // Callers waiting for its return must still be notified that it is here.
        Some(evacuation) if is_restoring(view, evacuation.order) => return Next::Wait,
        Some(_) | None => {}
    }
    match instance.current_report() {
        _ if instance.placement.moving().is_some() => Next::Wait,
        None => Next::Wait,
        Some(report) if !report.made && !instance.settled() => Next::Wait,
        Some(_) => Next::Begin,
    }
}

/// Returns what a restore of the member has to do for the instance.
pub(super) fn fill(view: &ClusterState, member: &Member, order: Order, instance: &Instance) -> Next {
    // Another evacuation resumes there once its member is back, which may take indefinitely long.
    let is_stuck = matches!(instance.placement, Placement::On { node, .. } if node != member.id && !view.online(node));
    match instance.pending.evacuation.as_ref().filter(|evacuation| evacuation.origin == member.id) {
        None => Next::Nothing,
        Some(evacuation) if is_stuck && evacuation.order != order.at => Next::Begin,
        Some(evacuation) if evacuation.under_way() || instance.placement.moving().is_some() => Next::Wait,
        Some(evacuation) if evacuation.order == order.at => Next::Nothing,
        Some(_) => Next::Begin,
    }
}

/// Whether the order that was given at `at` restores a member now.
fn is_restoring(view: &ClusterState, at: Timestamp) -> bool {
    let is_it = |order: Order| order.at == at && order.task == Task::Restore;
    view.members.values().any(|member| view.online(member.id) && member.order.is_some_and(is_it))
}
