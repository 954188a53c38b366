//! Preserves the security settings that an instance inherited from its profiles. The profiles may be missing or
//! different when the instance is restored or copied.

use basalt_model::instance::Spec;
use basalt_model::keys::{self, Key, instance, nic};
use basalt_model::{ProjectName, StateView};
use basalt_types::{Devices, Map};

use super::set_aside;

/// Boolean keys of network interfaces that enable a traffic filter.
const FILTER_KEYS: [&str; 4] = [
    nic::SECURITY_IPV4_FILTERING.name(),
    nic::SECURITY_IPV6_FILTERING.name(),
    nic::SECURITY_MAC_FILTERING.name(),
    nic::SECURITY_PORT_ISOLATION.name(),
];

/// Adds to the interfaces that `spec` inherits from profiles the traffic filters that they had in `saved_devices`, the
/// expanded devices at the time of the snapshot, backup or copy. An additional interface that would bypass the filters
/// is masked: overridden by a device of type `none`.
pub(crate) fn keep_traffic_filters(view: &StateView, project: &ProjectName, spec: &mut Spec, saved_devices: &Devices) {
    let was_filtered = saved_devices.values().any(is_filtered);
    for (name, properties) in view.expanded_devices(project, spec) {
        if !is_interface(&properties) || spec.devices.contains_key(&name) {
            continue;
        }
        match saved_devices.get(&name) {
            Some(saved_interface) if is_interface(saved_interface) => {
                let filtered_interface = with_filters_of(saved_interface, properties.clone());
                if filtered_interface != properties {
                    spec.devices.insert(name, filtered_interface);
                }
            }
            Some(_) => set_aside::detach_or_mask(view, project, spec, &name),
            None if was_filtered && !is_filtered(&properties) => set_aside::detach_or_mask(view, project, spec, &name),
            None => {}
        }
    }
}

fn is_interface(properties: &Map) -> bool {
    nic::TYPE.of(properties).is_some()
}

fn is_true(properties: &Map, key: &str) -> bool {
    let spellings = ["true", "yes", "on", "1"];
    properties.get(key).is_some_and(|value| spellings.iter().any(|word| value.eq_ignore_ascii_case(word)))
}

fn is_filtered(properties: &Map) -> bool {
    let has_acls = nic::SECURITY_ACLS.text(properties).is_some();
    is_interface(properties) && (has_acls || FILTER_KEYS.iter().any(|key| is_true(properties, key)))
}

/// Returns the `properties` of an interface with traffic filters that are at least as strict as those of
/// `saved_interface`.
fn with_filters_of(saved_interface: &Map, mut properties: Map) -> Map {
    // Replace all ACL settings with the saved ones. A different ACL may allow more traffic, so only the saved ACLs and
    // their default actions are known to be as strict as before.
    let is_acl_key = |key: &str| key.starts_with(nic::SECURITY_ACLS.name());
    if saved_interface.keys().any(|key| is_acl_key(key)) {
        properties.retain(|key, _| !is_acl_key(key));
        let acl_settings = saved_interface.iter().filter(|(key, _)| is_acl_key(key));
        properties.extend(acl_settings.map(|(key, value)| (key.clone(), value.clone())));
    }
    for key in FILTER_KEYS {
        if is_true(saved_interface, key) && !is_true(&properties, key) {
            properties.insert(key.to_owned(), true.to_string());
        }
    }
    // Logical networks filter MAC addresses unless this key is explicitly false. If the saved interface did not set the
    // key, remove such a value, so that the default applies again.
    let mac_filtering_key = nic::SECURITY_MAC_FILTERING.name();
    if !saved_interface.contains_key(mac_filtering_key) && !is_true(&properties, mac_filtering_key) {
        properties.remove(mac_filtering_key);
    }
    properties
}

/// Sets in `spec` the security keys for which its profiles are less strict than `saved_config`, the expanded
/// configuration at the time of the snapshot, backup or copy.
pub(crate) fn keep_security_keys(view: &StateView, project: &ProjectName, spec: &mut Spec, saved_config: &Map) {
    // Old backup files do not record the expanded configuration.
    if saved_config.is_empty() {
        return;
    }
    // Each key is listed with the value that is the more secure one.
    let strict_values: [(&Key<bool>, bool); 8] = [
        (&instance::SECURITY_IDMAP_ISOLATED, true),
        (&instance::SECURITY_NESTING, false),
        (&instance::SECURITY_PRIVILEGED, false),
        (&instance::SECURITY_PROTECTION_DELETE, true),
        (&instance::SECURITY_PROTECTION_SHIFT, true),
        (&instance::SECURITY_SECUREBOOT, true),
        (&instance::SECURITY_SYSCALLS_DENY_COMPAT, true),
        (&instance::SECURITY_SYSCALLS_DENY_DEFAULT, true),
    ];
    let current_config = view.expanded_config(project, spec);
    let mut weakened_settings = Map::new();
    for (key, strict_value) in strict_values {
        if key.of(saved_config) == strict_value && key.of(&current_config) != strict_value {
            weakened_settings.insert(key.name().to_owned(), strict_value.to_string());
        }
    }
    for key in [instance::SECURITY_SYSCALLS_ALLOW.name(), instance::SECURITY_SYSCALLS_DENY.name()] {
        if let Some(value) = saved_config.get(key).filter(|value| current_config.get(key) != Some(*value)) {
            weakened_settings.insert(key.to_owned(), value.clone());
        }
    }
    for (key, value) in weakened_settings {
        let single_setting = Map::from([(key.clone(), value.clone())]);
        // A profile can have keys for both containers and VMs, but an instance accepts only the keys for its own type.
        if keys::check_kind(&single_setting, spec.kind).is_ok()
            && crate::spec::validate_config(view, single_setting).is_ok()
        {
            spec.config.entry(key).or_insert(value);
        }
    }
}
