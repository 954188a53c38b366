//! Maintains the configuration key that names the member from which an instance was evacuated.

use super::Outcome;
use super::lookup::find_instance_mut;
use crate::evacuation::ORIGIN_KEY;
use crate::{ClusterState, InstanceId};

/// Sets the instance's `volatile.evacuate.origin` (`ORIGIN_KEY`) to the member from which it was evacuated, or removes
/// the key if there is none. This overwrites anything that a user wrote there.
pub(super) fn update_evacuation_origin_key(state: &mut ClusterState, id: InstanceId) -> Outcome {
    // If the instance is missing, `find_instance_mut` provides the error.
    let Some(old_instance) = state.instances.get(&id) else { return find_instance_mut(state, id).map(drop) };
    let origin =
        old_instance.pending.evacuation.as_ref().and_then(|evacuation| state.members.get(&evacuation.origin_member));
    let origin = origin.map(|member| member.name.to_string());
    if old_instance.spec.config.get(ORIGIN_KEY) == origin.as_ref() {
        return Ok(());
    }
    let mut instance = find_instance_mut(state, id)?;
    match origin {
        Some(name) => instance.spec.config.insert(ORIGIN_KEY.into(), name),
        None => instance.spec.config.remove(ORIGIN_KEY),
    };
    Ok(())
}
