//! Plans the next steps for members that are being evacuated or restored.
//!
//! An order is a user's request to evacuate or restore a member. Planning depends only on the current state and on the
//! [`Destinations`] chosen earlier; see [`basalt_model::evacuation`] for the stages. The leader plans after every
//! change and proposes the resulting commands. A step that was planned for an outdated state is refused.
//!
//! Each affected instance has an `Evacuation` record: `origin_member` is the member to which it returns, and
//! `starts_afterwards` says whether to start it at the end. Its stages are `Leaving` (stop it, and move it away if
//! `moves_away` is set), `Returning`, `Arrived` (it is being started) and `Idle` (nothing to do until the next order).

// Decides what an evacuation does to an instance.
mod action;
// Starts to move or stop the instances of an order, a limited number at a time.
mod batch;
// Finds members with capacity for the instances of an evacuated member.
mod capacity;
// Predicts what an order would do.
pub(crate) mod forecast;
// Moves the instances of an instance group together.
mod group;
// Decides which instances an order affects, and whether each of them can be handled now or must wait.
mod next;

use basalt_model::command::{EvacuationStep, InstanceCommand};
use basalt_model::evacuation::{Evacuation, Stage, Task};
use basalt_model::instance::{Instance, Intent, LiveStage, MovePlan, Phase, Placement, Report, StopMode};
use basalt_model::member::Duty;
use basalt_model::port::Liveness;
use basalt_model::reason::Cause;
use basalt_model::{ClusterState, Command, InstanceId, NodeId, Timestamp, keys};

pub(crate) use self::action::{moves_without_stopping, unpinned_placement_target};
use self::action::{paused_guest_move_blocker, placement_request_for_move};
pub use self::capacity::Destinations;
pub use self::forecast::{Forecast, GuestEffect, forecast, forecast_restore};
use crate::place::check_member;

/// Returns the next steps for all members. `destinations` keeps the chosen targets from one call to the next.
pub fn next_evacuation_commands(
    view: &ClusterState,
    liveness: &dyn Liveness,
    destinations: &mut Destinations,
    now: Timestamp,
) -> Vec<Command> {
    destinations.update(view, liveness);
    let planner = Planner { view, liveness, destinations, now };
    let mut commands: Vec<Command> = view.instances.needing_controller().filter_map(|i| planner.next_step(i)).collect();
    for member in view.members.values() {
        if let Some(order) = member.evacuation_order {
            commands.extend(planner.batch_commands(member, order));
        }
    }
    commands
}

/// Returns the next step for an instance whose move was permanently refused.
pub fn give_up_move(view: &ClusterState, id: InstanceId, reason: &str, now: Timestamp) -> Option<Command> {
    let instance = view.instances.get(&id)?;
    let evacuation = instance.pending.evacuation.as_ref()?;
    Some(abandon_move(instance, evacuation, reason, now))
}

struct Planner<'a> {
    view: &'a ClusterState,
    liveness: &'a dyn Liveness,
    destinations: &'a Destinations,
    now: Timestamp,
}

/// Whether a guest has stopped, for the moves that need it stopped.
enum StopProgress {
    Stopped,
    Stopping,
    /// The guest must be asked to stop, for the first time or again.
    NeedsStop(StopMode),
    CannotStop(String),
}

impl Planner<'_> {
    /// Returns the next step for an instance that is being evacuated or restored.
    fn next_step(&self, instance: &Instance) -> Option<Command> {
        let evacuation = instance.pending.evacuation.as_ref()?;
        let Placement::On { node, .. } = instance.placement else { return self.abort_move(instance, evacuation) };
        if instance.desired_run.intent == Intent::Deleted {
            return None;
        }
        let origin_accepts_instances = self.accepts_instances(evacuation.origin_member);
        match evacuation.stage {
            Stage::Idle if !self.view.members.contains_key(&evacuation.origin_member) => {
                Some(self.step_command(instance, None))
            }
            Stage::Idle => None,
            // After an interrupted live migration, the guest is starting again on the source. Wait until it runs, so
            // that the next attempt can be a live migration too.
            Stage::Leaving { .. } | Stage::Returning
                if was_interrupted(instance) && !instance.is_settled() && self.view.is_online(node) =>
            {
                None
            }
            Stage::Leaving { from, moves_away: true }
                if node == from && evacuation.starts_afterwards && has_shut_down_by_itself(instance) =>
            {
                Some(self.cancel_start_command(instance, evacuation))
            }
            // The instance has left its member, or the member was restored before the instance could leave.
            Stage::Leaving { from, .. } if node != from || self.accepts_instances(from) => {
                Some(self.arrival_command(instance, evacuation, None))
            }
            // The evacuation resumes when the member is online again.
            Stage::Leaving { .. } if !self.view.is_online(node) => None,
            // An instance whose live migration has failed is not stopped for another attempt.
            Stage::Leaving { from, moves_away: true }
                if moves_without_stopping(self.view, instance) || instance.pending.move_failure.is_some() =>
            {
                Some(self.move_command(instance, evacuation, self.destination(instance, from)))
            }
            // The guest was paused after its evacuation had begun, and a move would discard its memory.
            Stage::Leaving { moves_away: true, .. }
                if let Some(reason) = paused_guest_move_blocker(self.view, instance) =>
            {
                Some(abandon_move(instance, evacuation, &reason, self.now))
            }
            Stage::Leaving { from, moves_away } => match self.stop_progress(instance) {
                StopProgress::Stopped if moves_away => self.move_stopped_instance(instance, evacuation, from),
                StopProgress::Stopped => Some(self.idle_command(instance, evacuation, None)),
                progress => self.stop_command(instance, evacuation, progress),
            },
            Stage::Returning if node == evacuation.origin_member && origin_accepts_instances => {
                Some(self.arrival_command(instance, evacuation, None))
            }
            // The instance is back on its original member, but that member is being evacuated again.
            Stage::Returning if node == evacuation.origin_member => Some(self.idle_command(instance, evacuation, None)),
            Stage::Returning if !origin_accepts_instances => {
                Some(self.arrival_command(instance, evacuation, Some("its member was evacuated again, or removed")))
            }
            Stage::Returning if !self.view.is_online(node) => {
                Some(self.leave_on_offline_member(instance, evacuation, node))
            }
            Stage::Returning if evacuation.starts_afterwards && has_shut_down_by_itself(instance) => {
                Some(self.cancel_start_command(instance, evacuation))
            }
            Stage::Returning
                if moves_without_stopping(self.view, instance) || instance.pending.move_failure.is_some() =>
            {
                Some(self.move_command(instance, evacuation, Some(evacuation.origin_member)))
            }
            Stage::Returning if let Some(reason) = paused_guest_move_blocker(self.view, instance) => {
                Some(abandon_move(instance, evacuation, &reason, self.now))
            }
            Stage::Returning => match self.stop_progress(instance) {
                StopProgress::Stopped => self.move_stopped_instance(instance, evacuation, evacuation.origin_member),
                progress => self.stop_command(instance, evacuation, progress),
            },
            // The target went offline before the guest started there. The guest starts when the target is back.
            Stage::Arrived
                if !instance.is_settled() && node != evacuation.origin_member && !self.view.is_online(node) =>
            {
                Some(self.leave_on_offline_member(instance, evacuation, node))
            }
            Stage::Arrived if !instance.is_settled() => None,
            Stage::Arrived => Some(self.finish_command(instance, evacuation, origin_accepts_instances)),
        }
    }

    /// Whether a member exists and is not evacuated.
    fn accepts_instances(&self, node: NodeId) -> bool {
        self.view.members.get(&node).is_some_and(|member| member.duty == Duty::Active)
    }

    /// Aborts a move that has become unnecessary, or whose source is offline and would take minutes to time out. A move
    /// that has reached its cutover is left to finish.
    fn abort_move(&self, instance: &Instance, evacuation: &Evacuation) -> Option<Command> {
        let is_before_cutover = |stage: Option<LiveStage>| stage.is_none_or(|stage| stage == LiveStage::Copying);
        let instance_move =
            instance.placement.current_move().filter(|instance_move| is_before_cutover(instance_move.stage()))?;
        let reason = match evacuation.stage {
            Stage::Leaving { from, .. } if self.accepts_instances(from) => {
                "its member accepts instances again".to_owned()
            }
            Stage::Returning if !self.view.is_online(instance_move.from) => {
                offline_reason(self.view, instance_move.from)
            }
            Stage::Leaving { .. } | Stage::Returning | Stage::Arrived | Stage::Idle => return None,
        };
        let id = instance.id;
        let target_epoch = instance_move.target_epoch;
        Some(Command::Instance(InstanceCommand::AbortMove { id, target_epoch, reason: reason.into() }))
    }

    /// Leaves an instance on its offline member. A guest that was stopped for the move starts again when the member is
    /// back.
    fn leave_on_offline_member(&self, instance: &Instance, evacuation: &Evacuation, node: NodeId) -> Command {
        let must_start = evacuation.is_in_progress()
            && evacuation.starts_afterwards
            && instance.desired_run.intent == Intent::Stopped;
        let failure = Some(offline_reason(self.view, node));
        let idle_evacuation = Evacuation { stage: Stage::Idle, failure, ..evacuation.clone() };
        evacuate_command(
            instance,
            Some(idle_evacuation),
            must_start.then(|| (Intent::Running, StopMode::default())),
            self.now,
        )
    }

    /// Records that the guest must not be started after its move.
    fn cancel_start_command(&self, instance: &Instance, evacuation: &Evacuation) -> Command {
        self.step_command(instance, Some(Evacuation { starts_afterwards: false, ..evacuation.clone() }))
    }

    /// Returns the target that was chosen for an instance when the evacuation of `from` began, if it still fits. With
    /// `None`, the leader chooses again.
    fn destination(&self, instance: &Instance, from: NodeId) -> Option<NodeId> {
        let planned_target = self.destinations.target_for(from, instance.id)?;
        let request = placement_request_for_move(self.view, instance).ok()?;
        check_member(self.view, self.liveness, &request, planned_target).is_ok().then_some(planned_target)
    }

    /// Ends the evacuation step of an instance whose guest has started, or has failed to start.
    fn finish_command(&self, instance: &Instance, evacuation: &Evacuation, origin_accepts_instances: bool) -> Command {
        let report = instance.current_report();
        let is_down = match instance.desired_run.intent {
            Intent::Running => instance.phase() != Some(Phase::Running),
            Intent::Frozen => !instance.is_running_or_frozen(),
            Intent::Stopped | Intent::Deleted => false,
        };
        // A guest that had shut down by itself before the move is not expected to run.
        let failure = if evacuation.starts_afterwards && is_down {
            Some(report.and_then(Report::reason_text).unwrap_or_else(|| "it did not start".into()))
        } else {
            evacuation.failure.clone()
        };
        let is_on_origin = instance.placement.owner().is_some_and(|(node, _)| node == evacuation.origin_member);
        // If the record belongs to the current restore order and has no failure, the instance has returned. If it is on
        // another member nevertheless, its user has moved it since, and it stays there.
        let order = self.view.members.get(&evacuation.origin_member).and_then(|member| member.evacuation_order);
        let was_moved_by_user =
            order.is_some_and(|order| order.task == Task::Restore && order.ordered_at == evacuation.ordered_at);
        match (&failure, (is_on_origin || was_moved_by_user) && origin_accepts_instances) {
            (None, true) => self.step_command(instance, None),
            (_, _) => {
                self.step_command(instance, Some(Evacuation { stage: Stage::Idle, failure, ..evacuation.clone() }))
            }
        }
    }

    fn stop_command(&self, instance: &Instance, evacuation: &Evacuation, progress: StopProgress) -> Option<Command> {
        match progress {
            StopProgress::Stopped | StopProgress::Stopping => None,
            StopProgress::NeedsStop(stop_mode) => {
                let id = instance.id;
                let intent = Intent::Stopped;
                let now = self.now;
                Some(Command::Instance(InstanceCommand::SetRun { id, intent, restart: false, stop_mode, at: now }))
            }
            StopProgress::CannotStop(reason) => Some(self.idle_command(instance, evacuation, Some(reason))),
        }
    }

    fn stop_progress(&self, instance: &Instance) -> StopProgress {
        if instance.desired_run.intent != Intent::Stopped {
            let force = false;
            return StopProgress::NeedsStop(self.stop_mode(instance, force));
        }
        match instance.phase() {
            Some(_) | None if !instance.is_settled() => StopProgress::Stopping,
            Some(Phase::Stopped | Phase::Failed) => StopProgress::Stopped,
            Some(Phase::Running | Phase::Frozen) if instance.desired_run.stop_mode.force => {
                let reason = instance.current_report().and_then(Report::reason_text);
                StopProgress::CannotStop(reason.unwrap_or_else(|| "it cannot be stopped".into()))
            }
            Some(Phase::Running | Phase::Frozen) => {
                // The clean shutdown has failed.
                let force = true;
                StopProgress::NeedsStop(self.stop_mode(instance, force))
            }
            None => StopProgress::Stopping,
        }
    }

    fn stop_mode(&self, instance: &Instance, force: bool) -> StopMode {
        let key = keys::instance::BOOT_HOST_SHUTDOWN_TIMEOUT;
        let timeout = key.read(self.view.config_value(&instance.project, &instance.spec, key.name()));
        let timeout = u32::try_from(timeout.max(1)).unwrap_or(u32::MAX);
        StopMode { force, timeout_secs: if force { None } else { Some(timeout) } }
    }

    /// Begins the move, unless it has already failed for a reason that would recur.
    fn move_command(&self, instance: &Instance, evacuation: &Evacuation, to: Option<NodeId>) -> Command {
        let should_retry = was_interrupted(instance) && moves_without_stopping(self.view, instance);
        if let Some(reason) = &instance.pending.move_failure
            && !should_retry
        {
            return abandon_move(instance, evacuation, &reason.to_string(), self.now);
        }
        let plan = MovePlan {
            placement_target: if to == Some(evacuation.origin_member) {
                evacuation.original_placement_target.clone()
            } else {
                unpinned_placement_target(&evacuation.original_placement_target)
            },
            project: instance.project.clone(),
            name: instance.name.clone(),
            spec: instance.spec.clone(),
        };
        let id = instance.id;
        let plan = Box::new(plan);
        let expected_generation = Some(instance.generation);
        Command::Instance(if moves_without_stopping(self.view, instance) {
            InstanceCommand::MoveRunning {
                id,
                to,
                plan,
                expected_generation,
                cutover_budget_ms: None,
                may_restart: true,
            }
        } else {
            InstanceCommand::Move { id, to, plan, expected_generation }
        })
    }

    /// Marks an instance as arrived, and starts its guest if it is meant to run. `failure` is the reason why the
    /// instance has not reached its destination.
    fn arrival_command(&self, instance: &Instance, evacuation: &Evacuation, failure: Option<&str>) -> Command {
        arrival_command(instance, evacuation, failure, self.now)
    }

    fn idle_command(&self, instance: &Instance, evacuation: &Evacuation, failure: Option<String>) -> Command {
        self.step_command(instance, Some(Evacuation { stage: Stage::Idle, failure, ..evacuation.clone() }))
    }

    /// Returns the command that replaces the instance's evacuation record. `None` ends the evacuation.
    fn step_command(&self, instance: &Instance, new_evacuation: Option<Evacuation>) -> Command {
        evacuate_command(instance, new_evacuation, None, self.now)
    }
}

fn offline_reason(view: &ClusterState, node: NodeId) -> String {
    let name = view.members.get(&node).map_or("another member", |member| member.name.as_str());
    format!("it is on {name}, which is offline")
}

/// Whether a guest that should run has shut down by itself, and its owner will not start it again without a request.
/// After a failed move this is `false`: the guest may only have failed to start again.
fn has_shut_down_by_itself(instance: &Instance) -> bool {
    let should_run = instance.desired_run.intent == Intent::Running && instance.is_settled();
    if !should_run || instance.pending.move_failure.is_some() {
        return false;
    }
    instance
        .current_report()
        .is_some_and(|report| !report.phase.is_running_or_frozen() && !report.awaits_automatic_start())
}

/// Whether the last move was aborted only because the agent of its target restarted.
fn was_interrupted(instance: &Instance) -> bool {
    instance.pending.move_failure.as_ref().is_some_and(|reason| reason.has_cause(Cause::TargetRestarted))
}

/// Whether a guest runs, or is about to.
fn runs_or_will_run(instance: &Instance) -> bool {
    if instance.is_settled() {
        instance.is_running_or_frozen()
    } else {
        matches!(instance.desired_run.intent, Intent::Running | Intent::Frozen)
    }
}

/// Returns the command that replaces the instance's evacuation record and, if `run` is given, starts or stops its
/// guest.
fn evacuate_command(
    instance: &Instance,
    new_evacuation: Option<Evacuation>,
    run: Option<(Intent, StopMode)>,
    now: Timestamp,
) -> Command {
    let step = EvacuationStep {
        expected_evacuation: instance.pending.evacuation.clone(),
        next_evacuation: new_evacuation,
        run_request: run,
        at: now,
    };
    Command::Instance(InstanceCommand::Evacuate { id: instance.id, step: Box::new(step) })
}

fn arrival_command(instance: &Instance, evacuation: &Evacuation, failure: Option<&str>, now: Timestamp) -> Command {
    // The guest is down if it was stopped for the move. One that could not be moved may also be down without a stop
    // request, because its host has rebooted in the meantime.
    let is_down =
        instance.desired_run.intent == Intent::Stopped || instance.is_settled() && !instance.is_running_or_frozen();
    let must_start = evacuation.starts_afterwards && is_down;
    let evacuation = Evacuation { stage: Stage::Arrived, failure: failure.map(str::to_owned), ..evacuation.clone() };
    evacuate_command(instance, Some(evacuation), must_start.then(|| (Intent::Running, StopMode::default())), now)
}

/// Handles an instance that cannot be moved: it stays, and keeps running if its member is not being evacuated.
fn abandon_move(instance: &Instance, evacuation: &Evacuation, reason: &str, now: Timestamp) -> Command {
    match evacuation.stage {
        Stage::Returning => arrival_command(instance, evacuation, Some(reason), now),
        Stage::Leaving { .. } | Stage::Arrived | Stage::Idle => {
            let idle_evacuation =
                Evacuation { stage: Stage::Idle, failure: Some(reason.to_owned()), ..evacuation.clone() };
            evacuate_command(instance, Some(idle_evacuation), None, now)
        }
    }
}
