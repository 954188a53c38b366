//! Starts to move or stop the instances of an order (a request to evacuate or restore a member), in batches of
//! `cluster.evacuation_parallelism`.
//!
//! In an instance's `Evacuation` record, `ordered_at` is the time of the order, and `starts_afterwards` says whether
//! the guest is started at the end. An instance's `desired_run` is the latest request to start, stop or delete it.
//!
//! A busy instance is one on which this order or another operation is in progress. A waiting instance is ready to
//! begin, and waits only for a free slot in the batch.

use std::collections::BTreeSet;

use basalt_model::command::MemberCommand;
use basalt_model::evacuation::{Evacuation, Mode, Order, Stage, Task};
use basalt_model::instance::{Instance, Intent, Placement};
use basalt_model::keys::cluster::EVACUATION_PARALLELISM;
use basalt_model::member::Member;
use basalt_model::{Command, NodeId, Timestamp};

use super::action::{Action, decide_action, moves_without_stopping, return_blocker};
use super::capacity::TargetChooser;
use super::next::{Next, next_for_evacuation, next_for_restore};
use super::{Planner, evacuate_command, runs_or_will_run};

impl Planner<'_> {
    /// Returns the steps for the instances in the current batch.
    pub(super) fn batch_commands(&self, member: &Member, order: Order) -> Vec<Command> {
        let mut busy_instances = Vec::new();
        let mut waiting_instances = Vec::new();
        for instance in self.view.instances.values().filter(|i| i.desired_run.intent != Intent::Deleted) {
            let next_action = match order.task {
                Task::Evacuate(_) => next_for_evacuation(self.view, member, order, instance),
                Task::Restore => next_for_restore(self.view, member, order, instance),
            };
            match next_action {
                Next::Nothing => {}
                Next::Wait => busy_instances.push(instance),
                Next::Begin => waiting_instances.push(instance),
            }
        }
        if busy_instances.is_empty() && waiting_instances.is_empty() {
            return vec![Command::Member(MemberCommand::OrderDone { id: member.id, ordered_at: order.ordered_at })];
        }
        let free_slots = EVACUATION_PARALLELISM.of(&self.view.config).saturating_sub(busy_instances.len());
        // The instances of an instance group move together, so a batch includes whole groups even beyond the limit.
        let batch_instances = waiting_instances
            .iter()
            .take(free_slots)
            .chain(&busy_instances)
            .flat_map(|i| self.view.instance_group_of(i).instances);
        let batch_ids: BTreeSet<_> = batch_instances.map(|instance| instance.id).collect();
        waiting_instances.retain(|instance| batch_ids.contains(&instance.id));
        if waiting_instances.is_empty() || !self.view.is_online(member.id) {
            // While the member is offline, every move from or to it would fail.
            return Vec::new();
        }
        match order.task {
            Task::Evacuate(mode) => {
                self.leave_commands(member, order.ordered_at, mode, &busy_instances, &waiting_instances)
            }
            Task::Restore => {
                waiting_instances.into_iter().filter_map(|i| self.begin_return(member, order, i)).collect()
            }
        }
    }

    /// Returns the first evacuation step for each of `waiting_instances`.
    fn leave_commands(
        &self,
        member: &Member,
        ordered_at: Timestamp,
        mode: Mode,
        busy_instances: &[&Instance],
        waiting_instances: &[&Instance],
    ) -> Vec<Command> {
        // Instances of earlier batches that have not left yet also need capacity.
        let is_leaving = |instance: &&Instance| {
            let is_on_member = matches!(instance.placement, Placement::On { node, .. } if node == member.id);
            is_on_member && instance.pending.evacuation.as_ref().is_some_and(Evacuation::moves_away)
        };
        let leaving_instances: Vec<&Instance> = busy_instances.iter().copied().filter(is_leaving).collect();
        let instances = [&leaving_instances[..], waiting_instances].concat();
        let (mut chooser, placement_requests) = TargetChooser::new(self.view, self.liveness, &instances);
        let instance_actions = instances.iter().zip(placement_requests).map(|(instance, request)| {
            let planned_target = self.destinations.target_for(member.id, instance.id);
            decide_action(self.view, instance, mode, || chooser.allocate_target(instance, &request?, planned_target))
        });
        let instance_actions: Vec<Action<NodeId>> = instance_actions.collect();
        let current_batch = instances.into_iter().zip(instance_actions).skip(leaving_instances.len());
        current_batch
            .map(|(instance, instance_action)| self.leave_command(member.id, ordered_at, instance, &instance_action))
            .collect()
    }

    fn leave_command(
        &self,
        from: NodeId,
        ordered_at: Timestamp,
        instance: &Instance,
        instance_action: &Action<NodeId>,
    ) -> Command {
        let is_running = runs_or_will_run(instance);
        let previous_evacuation = instance.pending.evacuation.clone().unwrap_or_else(|| Evacuation {
            origin_member: from,
            original_placement_target: instance.placement_target.clone(),
            starts_afterwards: false,
            stage: Stage::Idle,
            ordered_at,
            failure: None,
        });
        // A guest that an earlier evacuation of this member has stopped must also be started at the end.
        let starts = is_running || previous_evacuation.starts_afterwards && previous_evacuation.origin_member == from;
        let evacuation = Evacuation { starts_afterwards: starts, ordered_at, failure: None, ..previous_evacuation };
        let stop_request = |force| is_running.then(|| (Intent::Stopped, self.stop_mode(instance, force)));
        let (evacuation, run_request) = match instance_action {
            Action::CannotMove(reason) => (Evacuation { failure: Some(reason.clone()), ..evacuation }, None),
            Action::Moves(_) => {
                let force = false;
                let run_request = if moves_without_stopping(self.view, instance) { None } else { stop_request(force) };
                (Evacuation { stage: Stage::Leaving { from, moves_away: true }, ..evacuation }, run_request)
            }
            Action::Stays { force, .. } if is_running => {
                (Evacuation { stage: Stage::Leaving { from, moves_away: false }, ..evacuation }, stop_request(*force))
            }
            Action::Stays { .. } => (evacuation, None),
        };
        evacuate_command(instance, Some(evacuation), run_request, self.now)
    }

    /// Returns the first step that brings an evacuated instance back to `member`.
    fn begin_return(&self, member: &Member, order: Order, instance: &Instance) -> Option<Command> {
        let previous_evacuation = instance.pending.evacuation.as_ref()?;
        let (owner, _) = instance.placement.owner()?;
        let evacuation = Evacuation { ordered_at: order.ordered_at, failure: None, ..previous_evacuation.clone() };
        if owner == member.id {
            let failure = None;
            return Some(self.arrival_command(instance, &evacuation, failure));
        }
        if !self.view.is_online(owner) {
            return Some(self.leave_on_offline_member(instance, &evacuation, owner));
        }
        if let Some(reason) = return_blocker(self.view, instance, member.id) {
            return Some(self.idle_command(instance, &evacuation, Some(reason)));
        }
        let is_running = runs_or_will_run(instance);
        let must_stop = is_running && !moves_without_stopping(self.view, instance);
        let force = false;
        let run_request = must_stop.then(|| (Intent::Stopped, self.stop_mode(instance, force)));
        Some(evacuate_command(
            instance,
            Some(Evacuation { stage: Stage::Returning, starts_afterwards: is_running, ..evacuation }),
            run_request,
            self.now,
        ))
    }
}
