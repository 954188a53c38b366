//! Starts to move or stop the instances of an evacuation or restore, in batches of `cluster.evacuation_parallelism`.

use std::collections::BTreeSet;

use basalt_model::command::MemberCommand;
use basalt_model::evacuation::{Evacuation, Mode, Order, Stage, Task};
use basalt_model::instance::{Instance, Intent, Placement};
use basalt_model::keys::cluster::EVACUATION_PARALLELISM;
use basalt_model::member::Member;
use basalt_model::{Command, NodeId, Timestamp};

use super::action::{Action, decide_action, return_blocker, stays_running};
use super::capacity::TargetChooser;
use super::next::{Next, next_for_evacuation, next_for_restore};
use super::{Planner, evacuate_command, runs_or_will_run};

impl Planner<'_> {
    /// Returns the steps for the instances in the current batch.
    pub(super) fn batch_commands(&self, member: &Member, order: Order) -> Vec<Command> {
        let mut under_way = Vec::new();
        let mut waiting = Vec::new();
        for instance in self.view.instances.values().filter(|i| i.run.intent != Intent::Deleted) {
            let next = match order.task {
                Task::Evacuate(_) => next_for_evacuation(self.view, member, order, instance),
                Task::Restore => next_for_restore(self.view, member, order, instance),
            };
            match next {
                Next::Nothing => {}
                Next::Wait => under_way.push(instance),
                Next::Begin => waiting.push(instance),
            }
        }
        if under_way.is_empty() && waiting.is_empty() {
            return vec![Command::Member(MemberCommand::OrderDone { id: member.id, at: order.at })];
        }
        let free = EVACUATION_PARALLELISM.of(&self.view.config).saturating_sub(under_way.len());
        // The instances of a group wait for each other, so the limit must not separate them.
        let due = waiting.iter().take(free).chain(&under_way).flat_map(|i| self.view.group_of(i).instances);
        let due: BTreeSet<_> = due.map(|instance| instance.id).collect();
        waiting.retain(|instance| due.contains(&instance.id));
        if waiting.is_empty() || !self.view.is_online(member.id) {
            // While the member is offline, every move from or to it would fail.
            return Vec::new();
        }
        match order.task {
            Task::Evacuate(mode) => self.leave_commands(member, order.at, mode, &under_way, &waiting),
            Task::Restore => waiting.into_iter().filter_map(|i| self.begin_return(member, order, i)).collect(),
        }
    }

    fn leave_commands(
        &self,
        member: &Member,
        order: Timestamp,
        mode: Mode,
        under_way: &[&Instance],
        waiting: &[&Instance],
    ) -> Vec<Command> {
        // Instances of earlier batches that have not left yet also need capacity.
        let is_leaving = |instance: &&Instance| {
            let is_here = matches!(instance.placement, Placement::On { node, .. } if node == member.id);
            is_here && instance.pending.evacuation.as_ref().is_some_and(Evacuation::moves_away)
        };
        let earlier: Vec<&Instance> = under_way.iter().copied().filter(is_leaving).collect();
        let all = [&earlier[..], waiting].concat();
        let (mut chooser, requests) = TargetChooser::new(self.view, self.liveness, &all);
        let instance_actions = all.iter().zip(requests).map(|(instance, request)| {
            let chosen = self.destinations.of(member.id, instance.id);
            decide_action(self.view, instance, mode, || chooser.find(instance, &request?, chosen))
        });
        let instance_actions: Vec<Action<NodeId>> = instance_actions.collect();
        let current_batch = all.into_iter().zip(instance_actions).skip(earlier.len());
        current_batch
            .map(|(instance, instance_action)| self.leave_command(member.id, order, instance, &instance_action))
            .collect()
    }

    fn leave_command(
        &self,
        from: NodeId,
        order: Timestamp,
        instance: &Instance,
        instance_action: &Action<NodeId>,
    ) -> Command {
        let runs = runs_or_will_run(instance);
        let base = instance.pending.evacuation.clone().unwrap_or_else(|| Evacuation {
            origin: from,
            target: instance.target.clone(),
            starts: false,
            stage: Stage::Idle,
            order,
            failed: None,
        });
        // An instance that an earlier order stopped here must still run in the end.
        let starts = runs || base.starts && base.origin == from;
        let evacuation = Evacuation { starts, order, failed: None, ..base };
        let stop = |force| runs.then(|| (Intent::Stopped, self.stop_mode(instance, force)));
        let (evacuation, run) = match instance_action {
            Action::CannotMove(why) => (Evacuation { failed: Some(why.clone()), ..evacuation }, None),
            Action::Moves(_) => {
                let run = if stays_running(self.view, instance) { None } else { stop(false) };
                (Evacuation { stage: Stage::Leaving { from, moves: true }, ..evacuation }, run)
            }
            Action::Stays { force, .. } if runs => {
                (Evacuation { stage: Stage::Leaving { from, moves: false }, ..evacuation }, stop(*force))
            }
            Action::Stays { .. } => (evacuation, None),
        };
        evacuate_command(instance, Some(evacuation), run, self.now)
    }

    fn begin_return(&self, member: &Member, order: Order, instance: &Instance) -> Option<Command> {
        let present = instance.pending.evacuation.as_ref()?;
        let (owner, _) = instance.placement.owner()?;
        let evacuation = Evacuation { order: order.at, failed: None, ..present.clone() };
        if owner == member.id {
            return Some(self.arrival_command(instance, &evacuation, None));
        }
        if !self.view.is_online(owner) {
            return Some(self.leave_behind(instance, &evacuation, owner));
        }
        if let Some(why) = return_blocker(self.view, instance, member.id) {
            return Some(self.set_idle(instance, &evacuation, Some(why)));
        }
        let runs = runs_or_will_run(instance);
        let stops = runs && !stays_running(self.view, instance);
        let run = stops.then(|| (Intent::Stopped, self.stop_mode(instance, false)));
        Some(evacuate_command(
            instance,
            Some(Evacuation { stage: Stage::Returning, starts: runs, ..evacuation }),
            run,
            self.now,
        ))
    }
}
