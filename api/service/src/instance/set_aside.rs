//! Sets aside (removes or disables) saved settings that have become invalid, so that an instance can still be restored
//! with its data.
//!
//! A network interface that is set aside stays in the configuration as a device of type `none`. This device keeps the
//! interface's settings, so that a later start can reconnect it. It also masks a profile's interface of the same name,
//! which could otherwise connect the guest without its packet filters.

use basalt_model::instance::Spec;
use basalt_model::keys::{disk, instance, nic};
use basalt_model::{ClusterState, Command, ProjectName, Rejected, StateView, device};
use basalt_types::{Devices, Map};

use crate::backup::addresses::Addresses;
use crate::error::Error;
use crate::spec;

/// Marks a device of type `none` as an interface that was set aside. Interfaces accept `user.*` keys, so a user can
/// reconnect the interface by changing only the device's type, without removing this key.
pub(super) const SET_ASIDE_KEY: &str = "user.set_aside";

/// Maximum number of settings that are tested one by one. A backup file may have any number.
const MAX_TESTED_SETTINGS: usize = 256;

/// Removes a device. If a profile has a device of the same name, masks it with a device of type `none`.
pub(crate) fn detach_or_mask(view: &StateView, project: &ProjectName, spec: &mut Spec, name: &str) {
    spec.devices.remove(name);
    if view.expanded_devices(project, spec).contains_key(name) {
        spec.devices.insert(name.to_owned(), with_type(Map::new(), "none"));
    }
}

/// Disconnects an interface, or detaches any other device.
pub(crate) fn disconnect_or_detach(
    view: &StateView,
    project: &ProjectName,
    spec: &mut Spec,
    name: &str,
    properties: &Map,
) {
    detach_or_mask(view, project, spec, name);
    if nic::TYPE.of(properties).is_none() {
        return;
    }
    let mut disconnected_device = with_type(properties.clone(), "none");
    disconnected_device.insert(SET_ASIDE_KEY.to_owned(), true.to_string());
    // Validate the device, because its name and values may come from an untrusted backup file.
    if let Ok(validated_devices) =
        spec::validate_devices(view, [(name.to_owned(), disconnected_device)].into(), &Devices::new())
    {
        spec.devices.extend(validated_devices);
    }
}

/// Sets aside the named devices if `spec` defines them itself. Devices from profiles are not affected.
pub(crate) fn disable_own_devices<'a>(
    view: &StateView,
    project: &ProjectName,
    spec: &mut Spec,
    names: impl IntoIterator<Item = &'a String>,
) {
    for name in names {
        if let Some(properties) = spec.devices.get(name).cloned() {
            disconnect_or_detach(view, project, spec, name, &properties);
        }
    }
}

/// Records `saved_addresses` in volatile keys for the interfaces that were set aside, so that reconnecting restores the
/// addresses. Users cannot write these keys, and a copy does not inherit them.
pub(crate) fn remember_addresses(spec: &mut Spec, saved_addresses: &Addresses) {
    for (name, address) in saved_addresses {
        if spec.devices.get(name).is_some_and(|properties| properties.contains_key(SET_ASIDE_KEY)) {
            spec.config.insert(instance::last_ipv4_key(name), address.to_string());
        }
    }
}

pub(super) fn with_type(mut properties: Map, kind: &str) -> Map {
    properties.insert(disk::TYPE.name().to_owned(), kind.to_owned());
    properties
}

/// Sets aside the keys and devices for which the cluster would refuse the command that `build_command` makes from
/// `spec`, and returns them with the reasons. `spec` is unchanged if the refusal has another cause, such as a quota or
/// a name that is in use.
pub(crate) fn disable_refused_settings(
    view: &StateView,
    project: &ProjectName,
    spec: &mut Spec,
    build_command: impl Fn(&Spec) -> Command,
) -> Vec<String> {
    let find_refusal = |spec: &Spec| ClusterState::clone(view).apply(&build_command(spec)).err();
    if matches!(find_refusal(spec), None | Some(Rejected::Busy(_))) {
        return Vec::new();
    }
    let mut keys = spec.config.clone();
    keys.retain(|key, _| !is_always_kept(key));
    let mut devices = view.expanded_devices(project, spec);
    devices.retain(|_, properties| !holds_data(properties));
    if keys.len() + devices.len() > MAX_TESTED_SETTINGS {
        return Vec::new();
    }
    let mut accepted_spec = spec.clone();
    accepted_spec.config.retain(|key, _| !keys.contains_key(key));
    for name in devices.keys() {
        detach_or_mask(view, project, &mut accepted_spec, name);
    }
    if find_refusal(&accepted_spec).is_some() {
        return Vec::new();
    }
    let mut omitted_settings = Vec::new();
    for (key, value) in keys {
        let mut candidate = accepted_spec.clone();
        candidate.config.insert(key.clone(), value);
        match find_refusal(&candidate) {
            None => accepted_spec = candidate,
            Some(why) => omitted_settings.push(format!("{key}: {}", Error::from(why))),
        }
    }
    for (name, expanded_device) in devices {
        let local_device = spec.devices.get(&name);
        let mut candidate = accepted_spec.clone();
        candidate.devices.remove(&name);
        candidate.devices.extend(local_device.map(|properties| (name.clone(), properties.clone())));
        match find_refusal(&candidate) {
            None => accepted_spec = candidate,
            Some(why) => {
                disconnect_or_detach(
                    view,
                    project,
                    &mut accepted_spec,
                    &name,
                    local_device.unwrap_or(&expanded_device),
                );
                omitted_settings.push(format!("device {name}: {}", Error::from(why)));
            }
        }
    }
    *spec = accepted_spec;
    omitted_settings
}

/// Whether a key is never set aside. The `limits.*` keys are kept because an instance that exceeds a quota would
/// otherwise be accepted without its limits.
fn is_always_kept(key: &str) -> bool {
    // A family is all keys that match a pattern such as `user.*`. `wildcard_part` is `None` for any other key.
    let families = [&instance::ENVIRONMENT, &instance::IMAGE, &instance::USER, &instance::VOLATILE];
    key.starts_with("limits.") || families.iter().any(|family| family.wildcard_part(key).is_some())
}

fn holds_data(properties: &Map) -> bool {
    device::parse(properties).is_ok_and(|parsed| parsed.root().is_some() || parsed.volume().is_some())
}
