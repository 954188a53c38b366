//! Instances that share storage volumes: each is stopped, and then the move of the first one takes all of them.

use basalt_model::evacuation::{Evacuation, Stage};
use basalt_model::instance::{Instance, Intent};
use basalt_model::{Command, NodeId};

use super::action::request_elsewhere;
use super::capacity::TargetChooser;
use super::{Planner, StopProgress, abandon_move};

impl Planner<'_> {
    /// Moves a stopped instance once the rest of its group is stopped, too. `ordered_member` is the member that is being
    /// evacuated or restored.
    pub(super) fn depart_stopped(
        &self,
        instance: &Instance,
        evacuation: &Evacuation,
        ordered_member: NodeId,
    ) -> Option<Command> {
        let group = self.view.group_of(instance);
        let returns = evacuation.stage == Stage::Returning;
        let mut are_down = true;
        for other in group.instances.iter().filter(|other| other.id != instance.id) {
            match self.is_stopped_for_move(other, evacuation.stage, ordered_member) {
                Ok(is_down) => are_down &= is_down,
                Err(why) => return Some(abandon_move(instance, evacuation, &why, self.now)),
            }
        }
        if !are_down || group.first().id != instance.id {
            return None;
        }
        let to = if returns {
            Some(ordered_member)
        } else if group.has_several_instances() {
            let (mut chooser, _) = TargetChooser::new(self.view, self.liveness, &group.instances);
            let chosen = self.destinations.of(ordered_member, instance.id);
            match request_elsewhere(self.view, instance).and_then(|request| chooser.find(instance, &request, chosen)) {
                Ok(to) => Some(to),
                Err(why) => return Some(abandon_move(instance, evacuation, &why, self.now)),
            }
        } else {
            self.destination(instance, ordered_member)
        };
        Some(self.move_command(instance, evacuation, to))
    }

    /// Whether another instance of a group is stopped for the same move. The error says that it never will be.
    fn is_stopped_for_move(&self, other: &Instance, stage: Stage, ordered_member: NodeId) -> Result<bool, String> {
        let own = other.pending.evacuation.as_ref();
        let is_affected = stage != Stage::Returning || own.is_some_and(|own| own.origin == ordered_member);
        let order = self.view.members.get(&ordered_member).and_then(|member| member.order);
        let will_begin = order.is_some_and(|order| {
            own.is_none_or(|own| own.order != order.at && matches!(own.stage, Stage::Idle | Stage::Arrived))
        });
        if other.run.intent == Intent::Deleted || is_affected && will_begin {
            Ok(false)
        } else if is_affected && own.is_some_and(|own| own.stage == stage) {
            Ok(matches!(self.stop_progress(other), StopProgress::Stopped))
        } else {
            Err(format!("it shares a storage volume with instance {}, which could not be moved", other.name))
        }
    }
}
