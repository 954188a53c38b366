//! Warns when a change to an instance adds data that its standby copies do not include.

use basalt_model::ClusterState;
use basalt_model::instance::{Instance, Spec};

/// Returns the new standby copy warnings that a spec causes for an instance, or for the instances of its project that
/// share its storage volumes (its instance group).
pub(super) fn new_warnings(state: &ClusterState, spec: &Spec, current_instance: &Instance) -> Vec<String> {
    let mut new_state = state.clone();
    let new_instance = Instance { spec: spec.clone(), ..current_instance.clone() };
    new_state.instances.insert(new_instance.id, new_instance.clone());
    let mut messages = Vec::new();
    for instance in new_state
        .instance_group_of(&new_instance)
        .instances
        .into_iter()
        .filter(|i| i.project == current_instance.project)
    {
        let old_warnings = state
            .instances
            .get(&instance.id)
            .map(|old_instance| state.standby_warnings(old_instance))
            .unwrap_or_default();
        let added_warnings =
            new_state.standby_warnings(instance).into_iter().filter(|warning| !old_warnings.contains(warning));
        messages.extend(added_warnings.map(|warning| format!("{}: {warning}", instance.name)));
    }
    messages
}
