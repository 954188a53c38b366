//! Begins the move of an instance group, for an evacuation or a failover.
//!
//! All instances and volumes of the group get the same target member and target epoch. Committing (completing) or
//! aborting the move of one instance does the same to all, so the target commits only once it has every volume.

use super::lookup::find_instance_mut;
use super::{Outcome, invalid};
use crate::instance::{Instance, Live, Move, MovePlan, Placement};
use crate::volume::InstanceGroup;
use crate::{ClusterState, NodeId};

/// Begins the move. The caller has checked that each instance can leave its member. `live` is set for a live migration
/// or a failover. `plan_move` returns the configuration that an instance will have on the target, which must have the
/// same devices as before.
pub(super) fn begin(
    state: &mut ClusterState,
    group: &InstanceGroup<'_>,
    target: NodeId,
    live: Option<Live>,
    plan_move: impl Fn(&Instance) -> MovePlan,
) -> Outcome {
    if let Some(why) = group.volumes.iter().find_map(|volume| state.volume_name_conflict(target, volume)) {
        return Err(invalid("devices", why));
    }
    let epochs = group.volumes.iter().map(|volume| state.latest_epoch_of(volume));
    let latest_epoch = group.instances.iter().map(|instance| instance.latest_epoch()).chain(epochs).max();
    let target_epoch = latest_epoch.unwrap_or_default().next();
    for old_instance in &group.instances {
        let Some((source, epoch)) = old_instance.placement.owner() else { continue };
        // `volume_moves` names the instance whose move transfers a volume. If several instances use the volume, that is
        // the last one, because each overwrites the entry.
        for volume in state.volumes_of(old_instance).iter().map(|volume| volume.id).collect::<Vec<_>>() {
            state.volume_moves.insert(volume, (old_instance.id, target_epoch));
        }
        let mut instance = find_instance_mut(state, old_instance.id)?;
        instance.pending.highest_epoch = target_epoch;
        instance.pending.move_failure = None;
        instance.pending.instances_moving_along =
            group.instances.iter().map(|i| i.id).filter(|id| *id != old_instance.id).collect();
        let new_move =
            Move { from: source, epoch, to: Some(target), target_epoch, plan: plan_move(old_instance), live };
        instance.placement = Placement::Moving(Box::new(new_move));
    }
    Ok(())
}

pub(super) fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
    let route_of =
        |i: &Instance| i.placement.current_move().map(|moving| (moving.from, moving.to, moving.target_epoch));
    for instance in state.instances.values() {
        let has_same_route = |other: &Instance| route_of(other).is_some() && route_of(other) == route_of(instance);
        if !instance.pending.instances_moving_along.iter().all(|id| state.instances.get(id).is_some_and(has_same_route))
        {
            violations.push(format!("instance {} moves without the rest of its group", instance.name));
        }
    }
}
