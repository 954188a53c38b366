//! Predicts what the evacuation of a member, or its restore after an evacuation, would do in the current state.

use basalt_model::evacuation::Mode;
use basalt_model::instance::{Instance, Intent, Kind, Phase};
use basalt_model::member::Duty;
use basalt_model::port::Liveness;
use basalt_model::{ClusterState, InstanceId, NodeId};

use super::action::{Action, moves_without_stopping, return_blocker};
use super::capacity::instance_actions;
use super::{offline_reason, runs_or_will_run};
use crate::{Request, filter};

/// Note for a running VM: whether it can be migrated live is only known when source and target try it.
const MAY_RESTART: &str = "it is shut down and restarted if live migration is not possible";
/// Note for a paused guest that is shut down: its memory is lost, so it cannot stay paused.
const RUNS_AGAIN: &str = "it is paused: it is shut down, and runs when it is started again";

/// Note for a paused guest that is moved with its memory.
const STAYS_PAUSED: &str = "it stays paused, and keeps its memory";

/// Note for an instance group: the final copy of a volume needs all instances that use it to be stopped.
const MOVES_WITH_GROUP: &str = "it moves together with the instances that share its storage volumes";

/// Note for a guest that the evacuation has stopped on its member without moving it.
const STARTS_AGAIN: &str = "it starts again";

/// What happens to a guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GuestEffect {
    /// The guest keeps running, even if it is moved. A VM may still have to be restarted: see [`Forecast::why`].
    KeepsRunning,
    /// The guest is stopped. If it is moved, it starts on the target.
    Stops,
    /// The guest is not running.
    Down,
}

/// What an evacuation or a restore would do to an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forecast {
    pub id: InstanceId,
    /// Its target member; `None` if it stays.
    pub to: Option<NodeId>,
    pub guest_effect: GuestEffect,
    /// Why the instance stays although it should move, or why its guest is interrupted.
    pub why: Option<String>,
}

/// Returns what an evacuation of `node` would do to its instances. The choice of each instance's target member
/// takes into account the instances that were placed before it. Instances that are already being moved are left out.
pub fn forecast(view: &ClusterState, liveness: &dyn Liveness, node: NodeId, mode: Mode) -> Vec<Forecast> {
    // Mark the member as evacuated in a copy of the state. The scheduler spreads instances over failure domains, and
    // the result depends on which members accept instances.
    let mut state = view.clone();
    if let Some(member) = state.members.get_mut(&node) {
        member.duty = Duty::Evacuated;
    }
    let instance_actions = instance_actions(&state, liveness, node, mode);
    instance_actions
        .into_iter()
        .map(|(instance, instance_action)| forecast_action(&state, instance, instance_action))
        .collect()
}

/// Returns what a restore of `node` would do to the instances that an evacuation has moved away or stopped.
pub fn forecast_restore(view: &ClusterState, node: NodeId) -> Vec<Forecast> {
    let undeleted_instances = view.instances.values().filter(|instance| instance.desired_run.intent != Intent::Deleted);
    undeleted_instances.filter_map(|instance| forecast_instance_return(view, instance, node)).collect()
}

fn forecast_instance_return(view: &ClusterState, instance: &Instance, node: NodeId) -> Option<Forecast> {
    let evacuation = instance.pending.evacuation.as_ref().filter(|evacuation| evacuation.origin_member == node)?;
    let (owner, _) = instance.placement.owner()?;
    if owner != node && view.is_online(owner) {
        let instance_action = return_blocker(view, instance, node).map_or(Action::Moves(node), Action::CannotMove);
        return Some(forecast_action(view, instance, instance_action));
    }
    let guest_effect = if runs_or_will_run(instance) { GuestEffect::KeepsRunning } else { GuestEffect::Down };
    let reason = if owner == node {
        (evacuation.starts_afterwards && guest_effect == GuestEffect::Down).then(|| STARTS_AGAIN.to_owned())
    } else {
        Some(offline_reason(view, owner))
    };
    Some(Forecast { id: instance.id, to: None, guest_effect, why: reason })
}

/// Explains why a running VM cannot continue on the member that it moves to.
fn target_obstacle(view: &ClusterState, instance: &Instance, instance_action: &Action<NodeId>) -> Option<String> {
    let Action::Moves(to) = instance_action else { return None };
    if instance.spec.kind != Kind::VirtualMachine || !runs_or_will_run(instance) {
        return None;
    }
    let target = view.members.get(to)?;
    let may_restart = true;
    let placement_request = Request::of(view, instance).for_live_migration(view, instance, may_restart);
    let reason = filter::check_vm_can_resume(target, &placement_request).err()?;
    Some(format!("{}: {reason}", target.name))
}

fn forecast_action(view: &ClusterState, instance: &Instance, instance_action: Action<NodeId>) -> Forecast {
    let find_volume_blocker = || view.volume_live_migration_blocker(instance, &instance.project, &instance.spec);
    // `blocker` is the reason, if any, why the guest cannot keep running while it is moved.
    let blocker = if runs_or_will_run(instance) {
        view.live_migration_blocker(instance).or_else(find_volume_blocker)
    } else {
        None
    };
    let blocker =
        view.instance_group_of(instance).has_several_instances().then(|| MOVES_WITH_GROUP.to_owned()).or(blocker);
    let blocker = blocker.or_else(|| target_obstacle(view, instance, &instance_action));
    let guest_effect = match &instance_action {
        _ if !runs_or_will_run(instance) => GuestEffect::Down,
        Action::Moves(_) if moves_without_stopping(view, instance) && blocker.is_none() => GuestEffect::KeepsRunning,
        Action::Moves(_) | Action::Stays { .. } => GuestEffect::Stops,
        Action::CannotMove(_) => GuestEffect::KeepsRunning,
    };
    let (to, reason) = match instance_action {
        Action::Moves(to) if view.can_move_paused(instance) => (Some(to), Some(STAYS_PAUSED.to_owned())),
        Action::Moves(to) => {
            let may_restart = guest_effect == GuestEffect::KeepsRunning && instance.spec.kind == Kind::VirtualMachine;
            (Some(to), blocker.or_else(|| may_restart.then(|| MAY_RESTART.to_owned())))
        }
        Action::Stays { why: reason, .. } => (None, reason),
        Action::CannotMove(reason) => (None, Some(reason)),
    };
    let loses_paused_state = guest_effect == GuestEffect::Stops && instance.phase() == Some(Phase::Frozen);
    let reason = if loses_paused_state {
        Some(reason.map_or_else(|| RUNS_AGAIN.to_owned(), |reason| format!("{reason}; {RUNS_AGAIN}")))
    } else {
        reason
    };
    Forecast { id: instance.id, to, guest_effect, why: reason }
}
