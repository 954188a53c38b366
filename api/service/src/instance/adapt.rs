//! Adapts a stored configuration, such as a snapshot's, to the profiles and other objects that currently exist.

use std::collections::BTreeMap;

use basalt_model::device::{self, Reference};
use basalt_model::instance::Spec;
use basalt_model::volume::CustomVolume;
use basalt_model::{ProfileName, ProjectName, StateView};

/// Gives `spec` the root disk of `current_spec`. This is needed if the instance has moved to another pool since `spec`
/// was stored, or if `spec` lacks the profile that provided the disk.
pub(crate) fn keep_root_disk(view: &StateView, project: &ProjectName, current_spec: &Spec, spec: &mut Spec) {
    if let Some((old_name, _)) = view.root_device(project, spec) {
        spec.devices.remove(&old_name);
    }
    if let Some((name, device_config)) = view.root_device(project, current_spec) {
        spec.devices.insert(name, device_config);
    }
}

/// Returns the devices of a snapshot that refer to a deleted object, each with a description of that object.
pub(crate) fn devices_with_missing_references(
    view: &StateView,
    project: &ProjectName,
    spec: &Spec,
) -> BTreeMap<String, String> {
    let describe_missing = |device_config| {
        let device = device::parse(device_config).ok()?;
        let missing_reference =
            device.references().into_iter().find(|reference| !reference_exists(view, project, *reference));
        missing_reference.map(|missing_reference| missing_reference.to_string())
    };
    spec.devices
        .iter()
        .filter_map(|(name, device_config)| Some((name.clone(), describe_missing(device_config)?)))
        .collect()
}

/// Returns the profiles of a snapshot that were deleted after it was taken.
pub(crate) fn deleted_profiles(view: &StateView, project: &ProjectName, spec: &Spec) -> Vec<ProfileName> {
    spec.profiles.iter().filter(|profile| view.profile_of(project, profile).is_none()).cloned().collect()
}

/// Describes the omitted profiles and devices: the results of `deleted_profiles` and `devices_with_missing_references`.
pub(crate) fn describe_omissions(profiles: &[ProfileName], devices: &BTreeMap<String, String>) -> Vec<String> {
    let profiles = profiles.iter().map(|profile| format!("profile {profile}"));
    let devices = devices.iter().map(|(name, missing_object)| format!("device {name}, which needs {missing_object}"));
    profiles.chain(devices).collect()
}

fn reference_exists(view: &StateView, project: &ProjectName, reference: Reference<'_>) -> bool {
    match reference {
        Reference::Pool(pool) => view.pools.contains_key(pool),
        Reference::Volume(pool, volume) => view.volumes_named(pool, project, volume).any(CustomVolume::is_ready),
        Reference::Network(network) => view.find_network(project, network).is_some(),
        Reference::Acl(acl) => view.acls.contains_key(&view.resolve_network_name(project, acl)),
        // Only the member that hosts the instance can check these references.
        Reference::Bridge(_)
        | Reference::Interface(_)
        | Reference::Member
        | Reference::Path(_)
        | Reference::Hardware => true,
    }
}
