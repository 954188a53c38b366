//! Preserves the security settings that an instance had from its profiles, which may be missing or different when it is
//! restored or copied.

use basalt_model::instance::Spec;
use basalt_model::keys::{self, Key, instance, nic};
use basalt_model::{ProjectName, StateView};
use basalt_types::{Devices, Map};

use super::set_aside;

/// Keys of interfaces that filter when they are true.
const FILTER_KEYS: [&str; 4] = [
    nic::SECURITY_IPV4_FILTERING.name(),
    nic::SECURITY_IPV6_FILTERING.name(),
    nic::SECURITY_MAC_FILTERING.name(),
    nic::SECURITY_PORT_ISOLATION.name(),
];

/// Gives the interfaces that `spec` inherits the filters that they have in `saved`, the expanded devices at the time of
/// saving. An additional interface is masked if it would bypass the filters.
pub(crate) fn keep_filters(view: &StateView, project: &ProjectName, spec: &mut Spec, saved: &Devices) {
    let was_filtered = saved.values().any(is_filtered);
    for (name, properties) in view.expanded_devices(project, spec) {
        if !is_interface(&properties) || spec.devices.contains_key(&name) {
            continue;
        }
        match saved.get(&name) {
            Some(old) if is_interface(old) => {
                let filtered = with_filters_of(old, properties.clone());
                if filtered != properties {
                    spec.devices.insert(name, filtered);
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

fn with_filters_of(saved: &Map, mut properties: Map) -> Map {
    // Another ACL may allow more, so only the same ACLs and default actions are known to be as strict.
    let is_acl_key = |key: &str| key.starts_with(nic::SECURITY_ACLS.name());
    if saved.keys().any(|key| is_acl_key(key)) {
        properties.retain(|key, _| !is_acl_key(key));
        let acl_settings = saved.iter().filter(|(key, _)| is_acl_key(key));
        properties.extend(acl_settings.map(|(key, value)| (key.clone(), value.clone())));
    }
    for key in FILTER_KEYS {
        if is_true(saved, key) && !is_true(&properties, key) {
            properties.insert(key.to_owned(), true.to_string());
        }
    }
    // Networks of type ovn filter unless this key turns it off.
    let mac = nic::SECURITY_MAC_FILTERING.name();
    if !saved.contains_key(mac) && !is_true(&properties, mac) {
        properties.remove(mac);
    }
    properties
}

/// Sets the security keys for which the profiles of `spec` are less strict than `saved`, the expanded configuration at
/// the time of saving.
pub(crate) fn keep_security(view: &StateView, project: &ProjectName, spec: &mut Spec, saved: &Map) {
    // Old backup files do not record the expanded configuration.
    if saved.is_empty() {
        return;
    }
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
    let current = view.expanded_config(project, spec);
    let mut weakened = Map::new();
    for (key, strict) in strict_values {
        if key.of(saved) == strict && key.of(&current) != strict {
            weakened.insert(key.name().to_owned(), strict.to_string());
        }
    }
    for key in [instance::SECURITY_SYSCALLS_ALLOW.name(), instance::SECURITY_SYSCALLS_DENY.name()] {
        if let Some(value) = saved.get(key).filter(|value| current.get(key) != Some(*value)) {
            weakened.insert(key.to_owned(), value.clone());
        }
    }
    for (key, value) in weakened {
        let one = Map::from([(key.clone(), value.clone())]);
        // Profiles have keys for both types of instance.
        if keys::check_kind(&one, spec.kind).is_ok() && crate::spec::validate_config(view, one).is_ok() {
            spec.config.entry(key).or_insert(value);
        }
    }
}
