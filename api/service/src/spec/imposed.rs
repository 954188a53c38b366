//! Device keys that a restricted project overrides.

use basalt_model::instance::Spec;
use basalt_model::keys::nic::{SECURITY_IPV4_FILTERING, SECURITY_IPV6_FILTERING, SECURITY_MAC_FILTERING};
use basalt_model::keys::project::RESTRICTED_DEVICES_NIC_FILTERING;
use basalt_model::{ClusterState, ProjectName};
use basalt_types::{Devices, Map};

/// Returns a warning for each filter that a spec turns off without effect, unless the `present` devices do so too.
pub(super) fn warnings(state: &ClusterState, project: &ProjectName, spec: &Spec, present: &Devices) -> Vec<String> {
    let mut all = Vec::new();
    for (name, properties) in &spec.devices {
        let known = present.get(name).map(turned_off).unwrap_or_default();
        for key in turned_off(properties).into_iter().filter(|key| !known.contains(key)) {
            if state.expanded_devices(project, spec).get(name).is_some_and(|held| !turned_off(held).contains(&key)) {
                let rule = RESTRICTED_DEVICES_NIC_FILTERING.name();
                all.push(format!("{key} of {name} stays on: the project's {rule} requires it"));
            }
        }
    }
    all
}

fn turned_off(properties: &Map) -> Vec<&'static str> {
    let filters = [
        (SECURITY_MAC_FILTERING.name(), SECURITY_MAC_FILTERING.of(properties) == Some(true)),
        (SECURITY_IPV4_FILTERING.name(), SECURITY_IPV4_FILTERING.of(properties)),
        (SECURITY_IPV6_FILTERING.name(), SECURITY_IPV6_FILTERING.of(properties)),
    ];
    filters.into_iter().filter(|(key, is_on)| properties.contains_key(*key) && !is_on).map(|(key, _)| key).collect()
}
