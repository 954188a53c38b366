//! Predicts what an evacuation or a restore would do in the current state.

use basalt_model::evacuation::Mode;
use basalt_model::instance::{Instance, Intent, Kind, Phase};
use basalt_model::member::Duty;
use basalt_model::port::Liveness;
use basalt_model::{ClusterState, InstanceId, NodeId};

use super::action::{Action, cannot_return, runs_on};
use super::capacity::ways;
use super::{absence, runs};
use crate::{Request, filter};

/// Only both members know whether the memory of a virtual machine can be moved, and they find out when it is.
const MAY_RESTART: &str = "it is shut down and restarted if live migration is not possible";
/// What it has in memory is lost, so there is nothing left that could stay paused.
const RUNS_AGAIN: &str = "it is paused: it is shut down, and runs when it is started again";

const STAYS_PAUSED: &str = "it stays paused, and keeps its memory";

/// The volume can be copied for the last time only once all its users are down.
const TOGETHER: &str = "it moves together with the instances that share its storage volumes";

/// It was only stopped, and has stayed on its member.
const STARTS_AGAIN: &str = "it starts again";

/// What happens to a guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Guest {
    /// It runs on, even if it is moved. A virtual machine may have to be restarted for that: see [`Forecast::why`].
    RunsOn,
    /// It is stopped. If it is moved, it starts on the target.
    Stops,
    /// It does not run.
    Down,
}

/// What an evacuation or a restore would do to an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forecast {
    pub id: InstanceId,
    /// Its target member; `None` if it stays.
    pub to: Option<NodeId>,
    pub guest: Guest,
    /// Why it stays although it should move, and why its guest does not continue uninterrupted.
    pub why: Option<String>,
}

/// Returns what an evacuation of `node` would do to its instances. Each destination takes the earlier ones into account.
/// Instances that are being moved already are left out.
pub fn forecast(view: &ClusterState, liveness: &dyn Liveness, node: NodeId, mode: Mode) -> Vec<Forecast> {
    // As the evacuation will find it: how far instances are apart depends on the members that accept some.
    let mut state = view.clone();
    if let Some(member) = state.members.get_mut(&node) {
        member.duty = Duty::Evacuated;
    }
    let ways = ways(&state, liveness, node, mode);
    ways.into_iter().map(|(instance, way)| foretell(&state, instance, way)).collect()
}

/// Returns what a restore of `node` would do to the instances that an evacuation has moved away or stopped.
pub fn forecast_return(view: &ClusterState, node: NodeId) -> Vec<Forecast> {
    let present = view.instances.values().filter(|instance| instance.run.intent != Intent::Deleted);
    present.filter_map(|instance| comeback(view, instance, node)).collect()
}

fn comeback(view: &ClusterState, instance: &Instance, node: NodeId) -> Option<Forecast> {
    let evacuation = instance.pending.evacuation.as_ref().filter(|evacuation| evacuation.origin == node)?;
    let (owner, _) = instance.placement.owner()?;
    if owner != node && view.online(owner) {
        let way = cannot_return(view, instance, node).map_or(Action::Moves(node), Action::Not);
        return Some(foretell(view, instance, way));
    }
    let guest = if runs(instance) { Guest::RunsOn } else { Guest::Down };
    let why = if owner == node {
        (evacuation.starts && guest == Guest::Down).then(|| STARTS_AGAIN.to_owned())
    } else {
        Some(absence(view, owner))
    };
    Some(Forecast { id: instance.id, to: None, guest, why })
}

/// Explains why a running VM cannot continue on the member that it moves to.
fn target_obstacle(view: &ClusterState, instance: &Instance, way: &Action<NodeId>) -> Option<String> {
    let Action::Moves(to) = way else { return None };
    let target = view.members.get(to).filter(|_| instance.spec.kind == Kind::VirtualMachine && runs(instance))?;
    let why = filter::resumes(target, &Request::of(view, instance).live(view, instance, true)).err()?;
    Some(format!("{}: {why}", target.name))
}

fn foretell(view: &ClusterState, instance: &Instance, way: Action<NodeId>) -> Forecast {
    let volume = || view.volume_that_stops(instance, &instance.project, &instance.spec);
    let blocker = view.live_migration_blocker(instance).or_else(volume).filter(|_| runs(instance));
    let blocker = view.group_of(instance).is_shared().then(|| TOGETHER.to_owned()).or(blocker);
    let blocker = blocker.or_else(|| target_obstacle(view, instance, &way));
    let guest = match &way {
        _ if !runs(instance) => Guest::Down,
        Action::Moves(_) if runs_on(view, instance) && blocker.is_none() => Guest::RunsOn,
        Action::Moves(_) | Action::Stays { .. } => Guest::Stops,
        Action::Not(_) => Guest::RunsOn,
    };
    let (to, why) = match way {
        Action::Moves(to) if view.can_move_paused(instance) => (Some(to), Some(STAYS_PAUSED.to_owned())),
        Action::Moves(to) => {
            let may_restart = guest == Guest::RunsOn && instance.spec.kind == Kind::VirtualMachine;
            (Some(to), blocker.or_else(|| may_restart.then(|| MAY_RESTART.to_owned())))
        }
        Action::Stays { why, .. } => (None, why),
        Action::Not(why) => (None, Some(why)),
    };
    let runs_again = guest == Guest::Stops && instance.phase() == Some(Phase::Frozen);
    let why = if runs_again {
        Some(why.map_or_else(|| RUNS_AGAIN.to_owned(), |why| format!("{why}; {RUNS_AGAIN}")))
    } else {
        why
    };
    Forecast { id: instance.id, to, guest, why }
}
