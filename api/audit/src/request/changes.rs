//! Finds the names of the keys that a request changes. Clients send whole objects back, so the body must be compared
//! with the stored object.

use std::collections::BTreeSet;

use basalt_model::keys;
use serde_json::{Map, Value};

use super::scrub::{OMITTED, truncate};

/// Maximum number of key names in an audit record, and maximum length of each in bytes.
const MAX_KEYS: usize = 32;
const MAX_KEY_BYTES: usize = 64;

/// The fields besides `config` and `devices` that requests can change. Only these are compared, because clients also
/// send back read-only fields.
const EDITABLE_FIELDS: &str = "addresses auto_update backends certificate description disabled egress entries ephemeral \
                        expires_at failure_domain groups ingress members name permissions ports profiles projects \
                        properties public restricted roles target type";

/// Returns a field of a body. The case of its name is ignored, as it is by the API's request handlers.
pub fn field_ignoring_case<'a>(body: &'a Value, name: &str) -> Option<&'a Value> {
    let find_in_other_case = || body.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
    body.get(name).or_else(|| find_in_other_case().map(|(_, value)| value))
}

/// Returns the names of the keys, devices and fields in `body` that differ from the object `old_object`. Fields that
/// `old_object` lacks are ignored. If `is_replacement` is set, keys and devices that are missing from `body` count as
/// changed. If there are more than `MAX_KEYS` names, the list is cut and ends with the ellipsis `OMITTED`.
pub fn changed_names(body: &Value, old_object: &Value, is_replacement: bool) -> Vec<String> {
    let mut names = BTreeSet::new();
    if let Some(config) = field_ignoring_case(body, "config").and_then(Value::as_object) {
        // Skip the keys that users cannot edit. Clients send them back, and some would look changed, because the API
        // shows them although they are not in the stored object.
        let editable_keys = differing_keys(config, &old_object["config"], is_replacement)
            .filter(|key| keys::instance::is_editable(key));
        names.extend(editable_keys.cloned());
    }
    if let Some(devices) = field_ignoring_case(body, "devices").and_then(Value::as_object) {
        let is_unchanged = |name: &String, device: &Value| {
            let new_and_old = device.as_object().zip(old_object["devices"].get(name));
            // A device in a request always replaces the whole old device.
            let replaces_device = true;
            new_and_old
                .is_some_and(|(device, old_value)| differing_keys(device, old_value, replaces_device).next().is_none())
        };
        let changed_devices = devices.iter().filter(|(name, device)| !is_unchanged(name, device)).map(|(name, _)| name);
        let removed_devices =
            keys_of(&old_object["devices"]).filter(|name| is_replacement && !devices.contains_key(*name));
        names.extend(changed_devices.chain(removed_devices).map(|name| format!("devices.{name}")));
    }
    for name in EDITABLE_FIELDS.split(' ') {
        if let Some(new_value) = field_ignoring_case(body, name).filter(|new_value| !new_value.is_null())
            && old_object.get(name).is_some_and(|old_value| !is_equivalent(new_value, old_value))
        {
            names.insert(name.to_owned());
        }
    }
    let ellipsis = (names.len() > MAX_KEYS).then(|| OMITTED.to_owned());
    names.iter().take(MAX_KEYS).map(|name| truncate(name, MAX_KEY_BYTES)).chain(ellipsis).collect()
}

fn keys_of(object: &Value) -> impl Iterator<Item = &String> {
    object.as_object().into_iter().flat_map(Map::keys)
}

/// Whether two values are the same, apart from empty fields, which some clients omit and others add.
fn is_equivalent(left: &Value, right: &Value) -> bool {
    match (left, right) {
        (Value::Object(_), Value::Object(_)) => {
            keys_of(left).chain(keys_of(right)).all(|name| is_equivalent(&left[name], &right[name]))
        }
        (Value::Array(left), Value::Array(right)) => {
            left.len() == right.len() && left.iter().zip(right).all(|(left, right)| is_equivalent(left, right))
        }
        (Value::Null, Value::String(text)) | (Value::String(text), Value::Null) => text.is_empty(),
        (Value::Null, Value::Array(list)) | (Value::Array(list), Value::Null) => list.is_empty(),
        _ => left == right,
    }
}

fn differing_keys<'a>(
    new_map: &'a Map<String, Value>,
    old_map: &'a Value,
    is_replacement: bool,
) -> impl Iterator<Item = &'a String> {
    let is_changed = |(key, value): &(&String, &Value)| {
        let old_text = old_map.get(*key).and_then(Value::as_str);
        match value {
            Value::String(new_text) => old_text != Some(new_text),
            // Stored values are text, but a client may send a number or a boolean.
            other_value => old_text.and_then(|old_text| old_text.parse::<Value>().ok()).as_ref() != Some(other_value),
        }
    };
    let is_removed = move |key: &&String| is_replacement && !new_map.contains_key(*key);
    new_map.iter().filter(is_changed).map(|(key, _)| key).chain(keys_of(old_map).filter(is_removed))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_differences_are_named() {
        let before = json!({
            "config": {"same": "1", "other": "1", "gone": "1"},
            "devices": {"root": {"path": "/"}, "a": {"x": "1"}, "b": {}},
        });
        let body = json!({"Config": {"same": 1, "other": "2", "new": ""}, "devices": {"root": {"path": "/"}, "a": {}}});
        assert_eq!(changed_names(&body, &before, false), ["devices.a", "new", "other"]);
        assert_eq!(changed_names(&body, &before, true), ["devices.a", "devices.b", "gone", "new", "other"]);
    }

    #[test]
    fn the_number_and_length_of_names_are_limited() {
        let config: Map<String, Value> = (0..100).map(|n| (format!("{n}{}", "k".repeat(500)), json!("v"))).collect();
        let names = changed_names(&json!({"config": config}), &Value::Null, false);
        assert_eq!((names.len(), names[0].len()), (MAX_KEYS + 1, MAX_KEY_BYTES + OMITTED.len()));
    }
}
