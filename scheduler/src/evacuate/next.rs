//! Decides which instances the evacuation or restore of a member affects, and whether work on each of them can begin. A
//! restore brings the evacuated instances back to the member.

use basalt_model::evacuation::{Order, Task};
use basalt_model::instance::{Instance, Placement};
use basalt_model::member::Member;
use basalt_model::{ClusterState, Timestamp};

/// Next action for one instance under an order, that is, a request to evacuate or restore a member. An order is
/// identified by its time, `order.ordered_at`; an instance's `evacuation.ordered_at` is that of the last order that
/// applied to it.
pub(super) enum Next {
    /// The order does not affect the instance, or has been carried out for it.
    Nothing,
    /// The instance is busy with this order or another operation.
    Wait,
    /// The order can be carried out for the instance now.
    Begin,
}

/// Returns what an evacuation of the member has to do for the instance.
pub(super) fn next_for_evacuation(view: &ClusterState, member: &Member, order: Order, instance: &Instance) -> Next {
    if instance.placement.moving_to(member.id).is_some() {
        return Next::Wait;
    }
    let is_on_member = instance.placement.owner().is_some_and(|(node, _)| node == member.id);
    match &instance.pending.evacuation {
        Some(evacuation)
            if evacuation.is_in_progress() && (is_on_member || evacuation.ordered_at == order.ordered_at) =>
        {
            return Next::Wait;
        }
        Some(evacuation) if evacuation.ordered_at == order.ordered_at => return Next::Nothing,
        Some(_) | None if !is_on_member => return Next::Nothing,
        // A restore is still in progress for this instance. The clients that wait for the restore must first see that
        // the instance has returned.
        Some(evacuation) if is_restoring(view, evacuation.ordered_at) => return Next::Wait,
        Some(_) | None => {}
    }
    match instance.current_report() {
        _ if instance.placement.current_move().is_some() => Next::Wait,
        None => Next::Wait,
        // The root volume is still being created.
        Some(report) if !report.is_root_created && !instance.is_settled() => Next::Wait,
        Some(_) => Next::Begin,
    }
}

/// Returns what a restore of the member has to do for the instance.
pub(super) fn next_for_restore(view: &ClusterState, member: &Member, order: Order, instance: &Instance) -> Next {
    // The instance is on another member that is offline. Its evacuation there may never resume, so do not wait for it.
    let is_stuck =
        matches!(instance.placement, Placement::On { node, .. } if node != member.id && !view.is_online(node));
    match instance.pending.evacuation.as_ref().filter(|evacuation| evacuation.origin_member == member.id) {
        None => Next::Nothing,
        Some(evacuation) if is_stuck && evacuation.ordered_at != order.ordered_at => Next::Begin,
        Some(evacuation) if evacuation.is_in_progress() || instance.placement.current_move().is_some() => Next::Wait,
        Some(evacuation) if evacuation.ordered_at == order.ordered_at => Next::Nothing,
        Some(_) => Next::Begin,
    }
}

/// Whether the order that was given at `ordered_at` is a restore that is in progress on an online member.
fn is_restoring(view: &ClusterState, ordered_at: Timestamp) -> bool {
    let is_matching_restore = |order: Order| order.ordered_at == ordered_at && order.task == Task::Restore;
    view.members
        .values()
        .any(|member| view.is_online(member.id) && member.evacuation_order.is_some_and(is_matching_restore))
}
