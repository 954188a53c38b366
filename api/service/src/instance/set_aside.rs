//! Sets aside saved settings that are no longer valid, so that an instance can still be restored with its data.
//!
//! An interface stays in the configuration as a device of type `none`. That masks the interface of a profile, which may
//! have no filters, and keeps its settings for a later start.

use basalt_model::instance::Spec;
use basalt_model::keys::{disk, instance, nic};
use basalt_model::{ClusterState, Command, ProjectName, Rejected, StateView, device};
use basalt_types::{Devices, Map};

use crate::backup::addresses::Addresses;
use crate::error::Error;
use crate::spec;

/// Marks a device of type `none` as an interface that was set aside. Interfaces accept `user.*` keys, so changing the
/// type is enough to connect it by hand.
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
pub(crate) fn device(view: &StateView, project: &ProjectName, spec: &mut Spec, name: &str, properties: &Map) {
    detach_or_mask(view, project, spec, name);
    if nic::TYPE.of(properties).is_none() {
        return;
    }
    let mut disconnected = with_type(properties.clone(), "none");
    disconnected.insert(SET_ASIDE_KEY.to_owned(), true.to_string());
    // The name and the values may come from a backup file.
    if let Ok(checked) = spec::validate_devices(view, [(name.to_owned(), disconnected)].into(), &Devices::new()) {
        spec.devices.extend(checked);
    }
}

/// Sets aside the own devices of `spec` that have these names.
pub(crate) fn devices<'a>(
    view: &StateView,
    project: &ProjectName,
    spec: &mut Spec,
    names: impl IntoIterator<Item = &'a String>,
) {
    for name in names {
        if let Some(properties) = spec.devices.get(name).cloned() {
            device(view, project, spec, name, &properties);
        }
    }
}

/// Records the `saved` addresses of the interfaces that were set aside, which get them back when they are connected. Users
/// cannot write these keys, and a copy does not inherit them.
pub(crate) fn remember_addresses(spec: &mut Spec, saved: &Addresses) {
    for (name, address) in saved {
        if spec.devices.get(name).is_some_and(|properties| properties.contains_key(SET_ASIDE_KEY)) {
            spec.config.insert(instance::last_ipv4_key(name), address.to_string());
        }
    }
}

pub(super) fn with_type(mut properties: Map, kind: &str) -> Map {
    properties.insert(disk::TYPE.name().to_owned(), kind.to_owned());
    properties
}

/// Sets aside the keys and devices for which the cluster would refuse the `command` for `spec`, and returns them with
/// the reasons. `spec` is unchanged if the refusal has another cause, such as a quota or a name that is in use.
pub(crate) fn refused_settings(
    view: &StateView,
    project: &ProjectName,
    spec: &mut Spec,
    command: impl Fn(&Spec) -> Command,
) -> Vec<String> {
    let refusal = |spec: &Spec| ClusterState::clone(view).apply(&command(spec)).err();
    if matches!(refusal(spec), None | Some(Rejected::Busy(_))) {
        return Vec::new();
    }
    let mut keys = spec.config.clone();
    keys.retain(|key, _| !is_always_kept(key));
    let mut devices = view.expanded_devices(project, spec);
    devices.retain(|_, properties| !holds_data(properties));
    if keys.len() + devices.len() > MAX_TESTED_SETTINGS {
        return Vec::new();
    }
    let mut accepted = spec.clone();
    accepted.config.retain(|key, _| !keys.contains_key(key));
    for name in devices.keys() {
        detach_or_mask(view, project, &mut accepted, name);
    }
    if refusal(&accepted).is_some() {
        return Vec::new();
    }
    let mut left_out = Vec::new();
    for (key, value) in keys {
        let mut candidate = accepted.clone();
        candidate.config.insert(key.clone(), value);
        match refusal(&candidate) {
            None => accepted = candidate,
            Some(why) => left_out.push(format!("{key}: {}", Error::from(why))),
        }
    }
    for (name, expanded) in devices {
        let own = spec.devices.get(&name);
        let mut candidate = accepted.clone();
        candidate.devices.remove(&name);
        candidate.devices.extend(own.map(|properties| (name.clone(), properties.clone())));
        match refusal(&candidate) {
            None => accepted = candidate,
            Some(why) => {
                device(view, project, &mut accepted, &name, own.unwrap_or(&expanded));
                left_out.push(format!("device {name}: {}", Error::from(why)));
            }
        }
    }
    *spec = accepted;
    left_out
}

/// Whether a key is never set aside. Without its limits, an instance would escape the quota that refuses it.
fn is_always_kept(key: &str) -> bool {
    let families = [&instance::ENVIRONMENT, &instance::IMAGE, &instance::USER, &instance::VOLATILE];
    key.starts_with("limits.") || families.iter().any(|family| family.wildcard_part(key).is_some())
}

fn holds_data(properties: &Map) -> bool {
    device::parse(properties).is_ok_and(|parsed| parsed.root().is_some() || parsed.volume().is_some())
}
