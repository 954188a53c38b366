//! The names of the keys that a request changes. Clients send whole objects back, so the body alone does not tell.

use std::collections::BTreeSet;

use basalt_model::keys;
use serde_json::{Map, Value};

use super::scrub::{OMITTED, truncate};

/// Maximum number of key names in a record, and maximum length of each in bytes.
const MAX_KEYS: usize = 32;
const MAX_KEY_BYTES: usize = 64;

/// The fields besides `config` and `devices` that requests can change. Clients also send back read-only ones.
const EDITABLE_FIELDS: &str = "addresses auto_update backends certificate description disabled egress entries ephemeral \
                        expires_at failure_domain groups ingress members name permissions ports profiles projects \
                        properties public restricted roles target type";

/// Returns a field of a body. As in the handlers, its name may have any case.
pub fn field_ignoring_case<'a>(body: &'a Value, name: &str) -> Option<&'a Value> {
    let other_case = || body.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
    body.get(name).or_else(|| other_case().map(|(_, value)| value))
}

/// Returns the names of the keys, devices and fields in `body` that differ from the object `old_object`. Fields that
/// `old_object` lacks are ignored. If `is_replacement` is set, keys and devices that are missing from `body` count as
/// changed.
pub fn changed_names(body: &Value, old_object: &Value, is_replacement: bool) -> Vec<String> {
    let mut names = BTreeSet::new();
    if let Some(config) = field_ignoring_case(body, "config").and_then(Value::as_object) {
        // Clients send back keys that they cannot change, and some of these are shown without being stored.
        let editable = differing_keys(config, &old_object["config"], is_replacement)
            .filter(|key| keys::instance::is_editable(key));
        names.extend(editable.cloned());
    }
    if let Some(devices) = field_ignoring_case(body, "devices").and_then(Value::as_object) {
        let is_same = |name: &String, device: &Value| {
            let both = device.as_object().zip(old_object["devices"].get(name));
            both.is_some_and(|(device, current)| differing_keys(device, current, true).next().is_none())
        };
        let different = devices.iter().filter(|(name, device)| !is_same(name, device)).map(|(name, _)| name);
        let removed = keys_of(&old_object["devices"]).filter(|name| is_replacement && !devices.contains_key(*name));
        names.extend(different.chain(removed).map(|name| format!("devices.{name}")));
    }
    for name in EDITABLE_FIELDS.split(' ') {
        if let Some(requested) = field_ignoring_case(body, name).filter(|requested| !requested.is_null())
            && old_object.get(name).is_some_and(|current| !is_equivalent(requested, current))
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
fn is_equivalent(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Object(_), Value::Object(_)) => {
            keys_of(one).chain(keys_of(other)).all(|name| is_equivalent(&one[name], &other[name]))
        }
        (Value::Array(one), Value::Array(other)) => {
            one.len() == other.len() && one.iter().zip(other).all(|(one, other)| is_equivalent(one, other))
        }
        (Value::Null, Value::String(text)) | (Value::String(text), Value::Null) => text.is_empty(),
        (Value::Null, Value::Array(list)) | (Value::Array(list), Value::Null) => list.is_empty(),
        _ => one == other,
    }
}

fn differing_keys<'a>(
    requested: &'a Map<String, Value>,
    current: &'a Value,
    is_replacement: bool,
) -> impl Iterator<Item = &'a String> {
    let differs = |(key, value): &(&String, &Value)| {
        let old = current.get(*key).and_then(Value::as_str);
        match value {
            Value::String(new) => old != Some(new),
            other => old.and_then(|old| old.parse::<Value>().ok()).as_ref() != Some(other),
        }
    };
    let is_removed = move |key: &&String| is_replacement && !requested.contains_key(*key);
    requested.iter().filter(differs).map(|(key, _)| key).chain(keys_of(current).filter(is_removed))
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
    fn a_record_has_room_for_few_names() {
        let config: Map<String, Value> = (0..100).map(|n| (format!("{n}{}", "k".repeat(500)), json!("v"))).collect();
        let names = changed_names(&json!({"config": config}), &Value::Null, false);
        assert_eq!((names.len(), names[0].len()), (MAX_KEYS + 1, MAX_KEY_BYTES + OMITTED.len()));
    }
}
