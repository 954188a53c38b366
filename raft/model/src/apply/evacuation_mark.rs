//! Maintains the configuration key that names the member from which an instance was evacuated.

use super::Outcome;
use super::lookup::find;
use crate::evacuation::MARK;
use crate::{ClusterState, InstanceId};

/// Sets the `MARK` of the instance to match its evacuation, overwriting anything that a user wrote there.
pub(super) fn update_mark(state: &mut ClusterState, id: InstanceId) -> Outcome {
    let Some(present) = state.instances.get(&id) else { return find(state, id).map(drop) };
    let origin = present.pending.evacuation.as_ref().and_then(|evacuation| state.members.get(&evacuation.origin));
    let origin = origin.map(|member| member.name.to_string());
    if present.spec.config.get(MARK) == origin.as_ref() {
        return Ok(());
    }
    let mut instance = find(state, id)?;
    match origin {
        Some(name) => instance.spec.config.insert(MARK.into(), name),
        None => instance.spec.config.remove(MARK),
    };
    Ok(())
}
