//! Copies an instance, or one of its snapshots, within this cluster.

use basalt_model::instance::{CopyOf, Devices, Instance, Origin, Spec};
use basalt_model::keys::instance;
use basalt_model::{InstanceName, ProfileName, ProjectName, SnapshotId, StateView};
use basalt_types::Map;
use basalt_types::instance::Post;

use super::{adapt, address, protection, set_aside, volatile};
use crate::call::Call;
use crate::error::Error;
use crate::{snapshot, spec};

/// Returns the instance to copy, the snapshot if one is named, and the spec to copy.
pub(crate) fn find_source(
    call: &Call,
    project: &ProjectName,
    body: &Post,
) -> Result<(Instance, Option<SnapshotId>, Spec), Error> {
    let requested_source = &body.source;
    let project = match requested_source.project.as_str() {
        "" => project.clone(),
        text => call.project_named(text)?,
    };
    let (name, snapshot_name) = match requested_source.source.split_once('/') {
        Some((name, snapshot_name)) => (name, Some(snapshot_name)),
        None => (requested_source.source.as_str(), None),
    };
    if name.is_empty() {
        return Err(Error::invalid("source.source", "names no instance"));
    }
    let not_found = || Error::NotFound(format!("Instance {name:?}"));
    let valid_name = InstanceName::new(name).map_err(|_| not_found())?;
    let instance = call.view.instance(&project, &valid_name).cloned().ok_or_else(not_found)?;
    match snapshot_name {
        None => {
            let spec = instance.spec.clone();
            Ok((instance, None, spec))
        }
        Some(snapshot_name) => {
            let source_snapshot = snapshot::find_of_instance(&call.view, &instance, snapshot_name)?;
            Ok((instance, Some(source_snapshot.id), source_snapshot.spec))
        }
    }
}

/// Returns the copy's spec: the source's, overridden by the request. Values that were generated for the source are
/// generated again. If an existing copy is refreshed, `refreshed_devices` are its devices.
pub(crate) fn build_spec(
    call: &Call,
    project: &ProjectName,
    body: &Post,
    refreshed_devices: &Devices,
) -> Result<Spec, Error> {
    let (instance, source_snapshot, source_spec) = find_source(call, project, body)?;
    if !body.kind.is_empty() && spec::parse_kind(&body.kind)? != source_spec.kind {
        return Err(Error::invalid("type", format!("the source is a {}", source_spec.kind.as_str())));
    }
    let mut config = source_spec.config.clone();
    config.extend(body.config.clone());
    let mut config = spec::validate_config(&call.view, spec::ConfigInput::replacing(&source_spec.config, config))?;
    config.retain(|key, _| keeps_key(key, &body.config, &source_spec.config));
    config.extend(source_spec.saved_memory_keys());
    volatile::generate_identity(&mut config);
    let mut devices = source_spec.devices.clone();
    devices.extend(body.devices.clone());
    let mut profile_names = match &body.profiles {
        Some(names) => names.clone(),
        None => source_spec.profiles.iter().map(ToString::to_string).collect(),
    };
    // A snapshot may refer to profiles and other objects that have since been deleted. Clients repeat the snapshot's
    // configuration in their request, so such a reference is dropped even if the request has it.
    let broken_devices = adapt::devices_with_missing_references(&call.view, &instance.project, &source_spec);
    let mut unusable_devices = devices.clone();
    unusable_devices.retain(|name, device_config| {
        broken_devices.contains_key(name) && source_spec.devices.get(name) == Some(device_config)
    });
    let deleted_profiles = adapt::deleted_profiles(&call.view, &instance.project, &source_spec);
    let profile_exists = |name: &ProfileName| call.view.profile_of(project, name).is_some();
    profile_names.retain(|profile_name| {
        !deleted_profiles.iter().any(|name| name.as_str() == profile_name && !profile_exists(name))
    });
    let without_snapshots = source_snapshot.is_some() || body.source.instance_only || body.source.container_only;
    let snapshots = if without_snapshots { Vec::new() } else { assign_snapshot_ids(call, &instance) };
    let mut devices = spec::validate_devices(&call.view, devices, &source_spec.devices)?;
    // Remove the source's fixed addresses that the copy cannot use. A refreshed copy keeps its own fixed addresses.
    address::drop_source_addresses_keeping_own(
        &mut devices,
        &address::unavailable_addresses(&call.view, project, &source_spec.devices),
        refreshed_devices,
    );
    let mut spec = Spec {
        kind: source_spec.kind,
        architecture: source_spec.architecture.clone(),
        origin: Origin::Copy(Box::new(CopyOf { source: instance.id, source_snapshot, snapshot_id_pairs: snapshots })),
        description: if body.description.is_empty() {
            source_spec.description.clone()
        } else {
            body.description.clone()
        },
        ephemeral: body.ephemeral,
        config,
        devices,
        profiles: spec::resolve_profiles(&call.view, project, &profile_names)?,
    };
    // Remove or disable the devices that refer to deleted objects.
    set_aside::disable_own_devices(&call.view, project, &mut spec, unusable_devices.keys());
    // Preserve the traffic filters and `security.*` keys that the source has from its profiles. The copy could lose
    // them, because profiles of the same name may differ in another project. If a profile of the source snapshot has
    // been deleted, its settings are unknown, and those of the current instance are used instead.
    let has_same_profiles = body
        .profiles
        .as_ref()
        .is_none_or(|names| names.iter().map(String::as_str).eq(source_spec.profiles.iter().map(ProfileName::as_str)));
    if has_same_profiles {
        let security_source = if deleted_profiles.is_empty() { &source_spec } else { &instance.spec };
        protection::keep_traffic_filters(
            &call.view,
            project,
            &mut spec,
            &call.view.expanded_devices(&instance.project, security_source),
        );
        protection::keep_security_keys(
            &call.view,
            project,
            &mut spec,
            &call.view.expanded_config(&instance.project, security_source),
        );
    }
    if call.view.root_disk(project, &spec).is_none() {
        adapt::keep_root_disk(&call.view, &instance.project, &instance.spec, &mut spec);
    }
    // Validate the spec as a whole, and assign MAC addresses.
    spec::complete(&call.view, project, spec, Some(&source_spec))
}

/// Returns warnings about what a copy omits: profiles and devices that were deleted after the source snapshot was
/// taken, and fixed addresses that are in use.
pub(crate) fn omission_warnings(call: &Call, body: &Post) -> Result<Vec<String>, Error> {
    if body.source.kind != "copy" {
        return Ok(Vec::new());
    }
    let (Instance { project, .. }, _, source_spec) = find_source(call, &call.project()?, body)?;
    let profiles = adapt::deleted_profiles(&call.view, &project, &source_spec);
    let omissions = adapt::describe_omissions(
        &profiles,
        &adapt::devices_with_missing_references(&call.view, &project, &source_spec),
    );
    let deletion_warning =
        (!omissions.is_empty()).then(|| format!("the copy omits what was deleted: {}", omissions.join("; ")));
    let mut unavailable_addresses = address::unavailable_addresses(&call.view, &call.project()?, &source_spec.devices);
    // An address that the request replaces needs no warning.
    for (name, addresses) in &mut unavailable_addresses {
        addresses.retain(|key, address| {
            body.devices.get(name).is_none_or(|requested_device| requested_device.get(key) == Some(&*address))
        });
    }
    Ok(deletion_warning
        .into_iter()
        .chain(crate::backup::omission_warnings(address::describe_unavailable(&unavailable_addresses)))
        .collect())
}

/// Returns a warning if `copy` is in a different project from its source, and therefore lacks a network interface
/// that the source has.
pub(crate) fn lost_interface_warning(view: &StateView, copy: &Instance) -> Option<String> {
    let Origin::Copy(copy_origin) = &copy.spec.origin else { return None };
    let source = view.instances.get(&copy_origin.source)?;
    let source_spec = match copy_origin.source_snapshot {
        Some(snapshot_id) => &view.snapshots.get(&(source.id, snapshot_id))?.spec,
        None => &source.spec,
    };
    spec::lost_interface::warning(view, &source.project, source_spec, &copy.project, &copy.spec)
}

/// Returns the id of each snapshot to copy, paired with its new id in the copy. Ids grow with time, so the copy's
/// snapshots keep the order of the source's.
pub(crate) fn assign_snapshot_ids(call: &Call, source: &Instance) -> Vec<(SnapshotId, SnapshotId)> {
    let ready_snapshots = call.view.snapshots_of_instance(source.id).filter(|s| s.is_ready());
    ready_snapshots.map(|s| (s.id, SnapshotId(uuid::Uuid::now_v7()))).collect()
}

/// Whether the copy keeps a config key. Of the volatile keys, it keeps only the base image, and the editable keys
/// (such as MAC addresses) that the request sets. Clients repeat the source's configuration in their request, so a
/// value that equals the source's does not count as requested.
fn keeps_key(key: &str, requested_config: &Map, source_config: &Map) -> bool {
    match instance::VOLATILE.wildcard_part(key) {
        None => true,
        Some(_) if key == instance::VOLATILE_BASE_IMAGE.name() => true,
        Some(_) => {
            instance::is_editable(key)
                && requested_config.contains_key(key)
                && requested_config.get(key) != source_config.get(key)
        }
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::testing::map;

    use super::*;

    #[test]
    fn hardware_addresses_of_the_source_are_dropped() {
        let key = "volatile.eth0.hwaddr";
        let one = "00:16:3e:00:00:01";
        let two = "00:16:3e:00:00:02";
        assert!(!keeps_key(key, &map(&[(key, one)]), &map(&[(key, one)])));
        assert!(keeps_key(key, &map(&[(key, two)]), &map(&[(key, one)])));
        assert!(!keeps_key(key, &Map::new(), &map(&[(key, one)])));
    }
}
