//! Evacuates instances that share storage volumes. Each instance of the group is stopped, and then the move of the
//! first instance takes the whole group along.
//!
//! An order is the operator's request to evacuate a member, or to restore it, which brings its instances back. Each
//! affected instance has an `Evacuation` record, whose stage is `Leaving` or `Returning` until the instance has moved,
//! `Arrived` while it is being started, and `Idle` when nothing is left to do.

use basalt_model::evacuation::{Evacuation, Stage};
use basalt_model::instance::{Instance, Intent};
use basalt_model::{Command, NodeId};

use super::action::placement_request_for_move;
use super::capacity::TargetChooser;
use super::{Planner, StopProgress, abandon_move};

impl Planner<'_> {
    /// Moves a stopped instance once the rest of its group is stopped, too. `ordered_member` is the member that is
    /// being evacuated or restored. Returns the command that begins or abandons the move, or `None` if there is nothing
    /// to do for this instance yet.
    pub(super) fn move_stopped_instance(
        &self,
        instance: &Instance,
        evacuation: &Evacuation,
        ordered_member: NodeId,
    ) -> Option<Command> {
        let group = self.view.instance_group_of(instance);
        let is_returning = evacuation.stage == Stage::Returning;
        let mut are_others_stopped = true;
        for other_instance in group.instances.iter().filter(|other_instance| other_instance.id != instance.id) {
            match self.is_stopped_for_move(other_instance, evacuation.stage, ordered_member) {
                Ok(is_stopped) => are_others_stopped &= is_stopped,
                Err(reason) => return Some(abandon_move(instance, evacuation, &reason, self.now)),
            }
        }
        if !are_others_stopped || group.first().id != instance.id {
            return None;
        }
        let to = if is_returning {
            Some(ordered_member)
        } else if group.has_several_instances() {
            let (mut chooser, _requests) = TargetChooser::new(self.view, self.liveness, &group.instances);
            let planned_target = self.destinations.target_for(ordered_member, instance.id);
            // The request is for any member other than the instance's current one.
            match placement_request_for_move(self.view, instance)
                .and_then(|request| chooser.allocate_target(instance, &request, planned_target))
            {
                Ok(to) => Some(to),
                Err(reason) => return Some(abandon_move(instance, evacuation, &reason, self.now)),
            }
        } else {
            self.destination(instance, ordered_member)
        };
        Some(self.move_command(instance, evacuation, to))
    }

    /// Whether another instance of a group is stopped for the same move. Returns an error if that instance will never
    /// join the move.
    fn is_stopped_for_move(
        &self,
        other_instance: &Instance,
        stage: Stage,
        ordered_member: NodeId,
    ) -> Result<bool, String> {
        let evacuation = other_instance.pending.evacuation.as_ref();
        // A restore brings back only the instances that were evacuated from the restored member.
        let is_affected = stage != Stage::Returning
            || evacuation.is_some_and(|evacuation| evacuation.origin_member == ordered_member);
        let order = self.view.members.get(&ordered_member).and_then(|member| member.evacuation_order);
        // Whether the member has an order that has yet to begin for the other instance. `ordered_at` identifies the
        // order.
        let will_begin = order.is_some_and(|order| {
            evacuation.is_none_or(|evacuation| {
                evacuation.ordered_at != order.ordered_at && matches!(evacuation.stage, Stage::Idle | Stage::Arrived)
            })
        });
        if other_instance.desired_run.intent == Intent::Deleted || is_affected && will_begin {
            Ok(false)
        } else if is_affected && evacuation.is_some_and(|evacuation| evacuation.stage == stage) {
            Ok(matches!(self.stop_progress(other_instance), StopProgress::Stopped))
        } else {
            Err(format!("it shares a storage volume with instance {}, which could not be moved", other_instance.name))
        }
    }
}
