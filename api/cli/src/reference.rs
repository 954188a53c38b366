//! Looks up configuration keys in the key tables that every member serves at `/1.0/metadata/configuration`.

use basalt_client::{Client, Path, Result};
use basalt_types::metadata::{Configuration, Key};

/// Kinds of objects, as `GET /1.0/metadata/configuration` names them.
pub(crate) type ObjectKinds = &'static [&'static str];
pub(crate) const INSTANCE_KEYS: ObjectKinds = &["instance"];

/// Fetches the key tables. They list, for each kind of object, groups of keys with their descriptions.
pub(crate) async fn read_key_tables(client: &Client) -> Result<Configuration> {
    client.get(Path::of_collection("metadata/configuration")).await
}

/// Returns the name and the description of each key of the objects in `object_kinds`.
pub(crate) fn keys<'a, O: AsRef<str>>(
    key_tables: &'a Configuration,
    object_kinds: &'a [O],
) -> impl Iterator<Item = (&'a String, &'a Key)> {
    let groups = object_kinds
        .iter()
        .filter_map(|object| key_tables.configs.get(object.as_ref()))
        .flat_map(|groups_by_name| groups_by_name.values());
    groups.flat_map(|group| &group.keys).flatten()
}

/// Returns the entry of a key, or else that of a wildcard that matches it, such as `user.*`.
pub(crate) fn find<'a>(key_tables: &'a Configuration, object_kinds: ObjectKinds, key: &str) -> Option<&'a Key> {
    let exact_match = keys(key_tables, object_kinds).find(|(name, _)| *name == key);
    let find_wildcard = || {
        keys(key_tables, object_kinds)
            .find(|(name, _)| name.strip_suffix('*').is_some_and(|prefix| key.starts_with(prefix)))
    };
    exact_match.or_else(find_wildcard).map(|(_, entry)| entry)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_key_is_found_by_its_name_or_a_wildcard() {
        let keys = json!([{"user.*": {"shortdesc": "free"}}, {"limits.cpu": {"shortdesc": "CPUs"}}]);
        let key_tables: Configuration =
            serde_json::from_value(json!({"configs": {"instance": {"common": {"keys": keys}}}})).unwrap();
        let found = |key| find(&key_tables, INSTANCE_KEYS, key).map(|entry| entry.shortdesc.as_str());
        assert_eq!([found("limits.cpu"), found("user.a"), found("colour")], [Some("CPUs"), Some("free"), None]);
    }
}
