//! What standby copies leave out.

use basalt_model::ClusterState;
use basalt_model::instance::{Instance, Spec};

/// Returns the new standby copy warnings that a spec causes for an instance, or for the instances that share its
/// storage volumes.
pub(super) fn new_warnings(state: &ClusterState, spec: &Spec, current: &Instance) -> Vec<String> {
    let mut after = state.clone();
    let changed = Instance { spec: spec.clone(), ..current.clone() };
    after.instances.insert(changed.id, changed.clone());
    let mut gaps = Vec::new();
    for instance in after.group_of(&changed).instances.into_iter().filter(|i| i.project == current.project) {
        let old_warnings = state.instances.get(&instance.id).map(|old| state.standby_warnings(old)).unwrap_or_default();
        let new = after.standby_warnings(instance).into_iter().filter(|warning| !old_warnings.contains(warning));
        gaps.extend(new.map(|warning| format!("{}: {warning}", instance.name)));
    }
    gaps
}
