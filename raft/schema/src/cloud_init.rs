//! Data for cloud-init in a guest, from the configuration of its instance.
//!
//! ```text
//!   cloud-init.user-data, or else user.user-data ---.
//!   the same for vendor data and the network         +--> Data --> image templates, guest API, disk `cidata`
//!   cloud-init.ssh-keys.* --> users with their keys -'
//! ```
//! The configured text is never modified. To add users, Basalt builds a multi-part archive with the configured text as
//! one part and the users as another, and cloud-init merges the parts.

// Parses the `users` that a `#cloud-config` text already lists.
mod listed;

use std::collections::BTreeMap;

use serde_json::{Value, json};

use self::listed::UserList;
use crate::keys::OptionalKey;
use crate::keys::instance::{
    CLOUD_INIT_NETWORK_CONFIG, CLOUD_INIT_SSH_KEYS, CLOUD_INIT_USER_DATA, CLOUD_INIT_VENDOR_DATA, USER,
};
use crate::keys::parse::parse_ssh_key;

type Config = BTreeMap<String, String>;

/// The `merge_how` value that appends a list to an earlier list with the same key.
const MERGE_APPEND: &str = "dict(recurse_array)+list(append)";
/// The `merge_how` value that replaces an earlier value, for values that cloud-init cannot append to.
const MERGE_REPLACE: &str = "dict(replace)";
/// The fields of a `users` entry that hold the user's public keys, and the accounts to import keys from.
const SSH_FIELDS: [&str; 2] = ["ssh_authorized_keys", "ssh_import_id"];

/// Headers of formats that can be one part of a multi-part archive.
const PART_HEADERS: [&str; 4] = ["#cloud-config", "#!", "#cloud-boothook", "## template: jinja"];
/// Headers of formats that cannot be such a part, because they have parts themselves or modify other parts.
const NON_PART_HEADERS: [&str; 2] = ["#cloud-config-archive", "#cloud-config-jsonp"];

/// The user data, vendor data and network configuration for cloud-init. For `None`, the image's default applies.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Data {
    pub user_data: Option<String>,
    pub vendor_data: Option<String>,
    pub network_config: Option<String>,
}

impl Data {
    /// Reads the expanded configuration of an instance.
    pub fn of(config: &Config) -> Self {
        let non_empty_value = |name: &str| config.get(name).filter(|text| !text.is_empty()).cloned();
        let current_or_legacy_value =
            |key: &OptionalKey<String>| non_empty_value(key.name()).or_else(|| non_empty_value(&legacy_key_name(key)));
        let mut data = Data {
            user_data: current_or_legacy_value(&CLOUD_INIT_USER_DATA),
            vendor_data: current_or_legacy_value(&CLOUD_INIT_VENDOR_DATA),
            network_config: current_or_legacy_value(&CLOUD_INIT_NETWORK_CONFIG),
        };
        data.add_users(users_with_ssh_keys(config));
        data
    }

    /// Adds users to the user data. They go to the vendor data instead if the user data cannot be a part of an archive,
    /// or if only the vendor data lists users, because cloud-init uses only one of the two lists.
    fn add_users(&mut self, users: Vec<Value>) {
        if users.is_empty() {
            return;
        }
        let [user, vendor] = [&self.user_data, &self.vendor_data].map(|text| text.as_deref().unwrap_or_default());
        let only_vendor_lists_users = UserList::of(vendor).is_some() && UserList::of(user).is_none();
        let target_data = match (can_be_part(user), can_be_part(vendor)) {
            (false, false) => return,
            (true, true) if !only_vendor_lists_users => &mut self.user_data,
            (true, false) => &mut self.user_data,
            (_, true) => &mut self.vendor_data,
        };
        *target_data = Some(with_users(target_data.as_deref().unwrap_or_default(), users));
    }
}

/// Returns the configuration for image templates, which may read the data under its current or its former key.
pub fn config_for_templates(mut config: Config) -> Config {
    let Data { user_data: user, vendor_data: vendor, network_config: network } = Data::of(&config);
    let texts_by_key =
        [(CLOUD_INIT_USER_DATA, user), (CLOUD_INIT_VENDOR_DATA, vendor), (CLOUD_INIT_NETWORK_CONFIG, network)];
    for (key, text) in texts_by_key {
        let Some(text) = text else { continue };
        config.insert(key.name().to_owned(), text.clone());
        config.insert(legacy_key_name(&key), text);
    }
    config
}

/// Whether a guest may read this key of its instance.
pub fn is_for_guest(name: &str) -> bool {
    let cloud_init_keys =
        [CLOUD_INIT_NETWORK_CONFIG.name(), CLOUD_INIT_USER_DATA.name(), CLOUD_INIT_VENDOR_DATA.name()];
    USER.wildcard_part(name).is_some() || cloud_init_keys.contains(&name)
}

/// Returns the part of the configuration that the guest itself may read.
pub fn config_for_guest(config: &Config) -> Config {
    let entries = config.iter().filter(|(name, text)| is_for_guest(name) && !text.is_empty());
    let mut guest_config: Config = entries.map(|(name, text)| (name.clone(), text.clone())).collect();
    if CLOUD_INIT_SSH_KEYS.of(config).next().is_some() {
        let Data { user_data: user, vendor_data: vendor, .. } = Data::of(config);
        let texts_by_key = [(CLOUD_INIT_USER_DATA, user), (CLOUD_INIT_VENDOR_DATA, vendor)];
        guest_config.extend(texts_by_key.into_iter().filter_map(|(key, text)| Some((key.name().to_owned(), text?))));
    }
    guest_config
}

/// Returns all keys of the configuration that are data for cloud-init, with their values.
pub fn configured_data(config: &Config) -> BTreeMap<&str, &str> {
    let keys = [CLOUD_INIT_NETWORK_CONFIG, CLOUD_INIT_USER_DATA, CLOUD_INIT_VENDOR_DATA];
    let names: Vec<String> = keys.iter().flat_map(|key| [key.name().to_owned(), legacy_key_name(key)]).collect();
    let is_data = |name: &String| names.contains(name) || CLOUD_INIT_SSH_KEYS.wildcard_part(name).is_some();
    let entries = config.iter().filter(|(name, text)| is_data(name) && !text.is_empty());
    entries.map(|(name, text)| (name.as_str(), text.as_str())).collect()
}

/// Returns the metadata of an instance, followed by the value of `user.meta-data`.
pub fn metadata(config: &Config, id: &str, name: &str) -> String {
    let user_metadata = config.get(&USER.key_for("meta-data")).map(String::as_str).unwrap_or_default();
    format!("instance-id: {id}\nlocal-hostname: {name}\n{user_metadata}")
}

/// Returns the name that a key had in earlier releases of LXD, such as `user.user-data` for `cloud-init.user-data`.
fn legacy_key_name(key: &OptionalKey<String>) -> String {
    USER.key_for(key.name().rsplit('.').next().unwrap_or_default())
}

/// Returns the users that get SSH keys, as entries for cloud-init's `users`.
fn users_with_ssh_keys(config: &Config) -> Vec<Value> {
    let mut users: BTreeMap<&str, [Vec<&str>; 2]> = BTreeMap::new();
    for (_, text) in CLOUD_INIT_SSH_KEYS.of(config) {
        let Ok((user, key)) = parse_ssh_key(text) else { continue };
        let [keys, accounts] = users.entry(user).or_default();
        // A public key contains a space. A value without one names an account, such as `gh:NAME`.
        if key.contains(' ') { keys.push(key) } else { accounts.push(key) }
    }
    let to_entry = |(name, [keys, accounts]): (&str, [Vec<&str>; 2])| {
        let mut user = json!({ "name": name });
        for (field, list) in SSH_FIELDS.into_iter().zip([keys, accounts]) {
            if !list.is_empty() {
                user[field] = json!(list);
            }
        }
        user
    };
    users.into_iter().map(to_entry).collect()
}

/// Whether the data can be one part of a multi-part archive.
fn can_be_part(text: &str) -> bool {
    let text = text.trim_start().to_ascii_lowercase();
    let starts_with_any = |headers: &[&str]| headers.iter().any(|header| text.starts_with(header));
    text.is_empty() || starts_with_any(&PART_HEADERS) && !starts_with_any(&NON_PART_HEADERS)
}

/// Returns the data with additional users. They are written as JSON, which is valid YAML.
fn with_users(text: &str, mut users: Vec<Value>) -> String {
    let mut merge_how = MERGE_APPEND;
    match UserList::of(text) {
        Some(UserList { entries, is_list }) => {
            users.iter_mut().for_each(|user| merge_user_keys(user, &entries));
            // cloud-init can only append to a YAML list, so any other form of `users` is replaced with a complete list.
            if !is_list {
                users = [entries, users].concat();
                merge_how = MERGE_REPLACE;
            }
        }
        // Keep the default user, which the image would create if there were no list.
        None => users.insert(0, "default".into()),
    }
    if text.trim().is_empty() {
        return format!("#cloud-config\n{}\n", json!({ "users": users }));
    }
    let users_part = format!("#cloud-config\n{}\n", json!({ "merge_how": merge_how, "users": users }));
    format!("#cloud-config-archive\n{}\n", json!([{ "content": text }, { "content": users_part }]))
}

/// Makes cloud-init add the keys of a user to those that the same user has in `entries`. cloud-init merges entries
/// before it converts `-` in field names to `_`, so the spelling of the fields must match.
fn merge_user_keys(user: &mut Value, entries: &[Value]) {
    let user_entries: Vec<&Value> = entries.iter().filter(|entry| entry["name"] == user["name"]).collect();
    let existing_fields = SSH_FIELDS.map(|field| {
        let mut fields = user_entries.iter().filter_map(|entry| entry.as_object()).flatten();
        fields.find(|(name, _)| name.replace('-', "_") == field)
    });
    let can_append = existing_fields.iter().flatten().all(|(_, old_value)| old_value.is_array());
    let Some(user) = user.as_object_mut() else { return };
    for (field, existing_field) in SSH_FIELDS.into_iter().zip(existing_fields) {
        let Some((spelling, old_value)) = existing_field else { continue };
        let Some(Value::Array(new_keys)) = user.remove(field) else { continue };
        let existing_keys = match old_value {
            Value::Array(old_value) if !can_append => old_value.clone(),
            Value::String(_) => vec![old_value.clone()],
            Value::Object(old_value) => old_value.values().cloned().collect(),
            Value::Array(_) | Value::Null | Value::Bool(_) | Value::Number(_) => Vec::new(),
        };
        user.insert(spelling.clone(), [existing_keys, new_keys].concat().into());
    }
    user.insert("merge_how".to_owned(), if can_append { MERGE_APPEND } else { MERGE_REPLACE }.into());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> Config {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    const KEY: (&str, &str) = ("cloud-init.ssh-keys.me", "root:ssh-ed25519 AAAA me");

    fn parts(text: &str) -> Vec<String> {
        let parts: Vec<Value> = serde_json::from_str(text.strip_prefix("#cloud-config-archive\n").unwrap()).unwrap();
        parts.iter().map(|part| part["content"].as_str().unwrap().to_owned()).collect()
    }

    fn config_of(text: &str) -> Value {
        serde_json::from_str(text.strip_prefix("#cloud-config\n").unwrap()).unwrap()
    }

    #[test]
    fn current_key_names_override_legacy_names() {
        let config = map(&[
            ("user.user-data", "old"),
            ("cloud-init.user-data", "new"),
            ("user.network-config", "net"),
            ("cloud-init.vendor-data", ""),
        ]);
        let data = Data { user_data: Some("new".into()), vendor_data: None, network_config: Some("net".into()) };
        assert_eq!(Data::of(&config), data);
        let seen = config_for_templates(config);
        for (name, text) in [
            ("user.user-data", "new"),
            ("cloud-init.user-data", "new"),
            ("user.network-config", "net"),
            ("cloud-init.network-config", "net"),
        ] {
            assert_eq!(seen[name], text, "{name}");
        }
        assert!(!seen.contains_key("user.vendor-data"));
    }

    #[test]
    fn ssh_keys_become_cloud_init_users() {
        let account = ("cloud-init.ssh-keys.b", "root:gh:me");
        let user = Data::of(&map(&[KEY, account])).user_data.unwrap();
        let root = json!({"name": "root", "ssh_authorized_keys": ["ssh-ed25519 AAAA me"], "ssh_import_id": ["gh:me"]});
        assert_eq!(config_of(&user), json!({"users": ["default", root]}));
    }

    #[test]
    fn configured_user_data_is_not_modified() {
        for text in ["#cloud-config\nwrite_files: [{path: /a, permissions: 0644}]\n", "#!/bin/sh\necho \"a\\b\"\n"] {
            let parts = parts(&Data::of(&map(&[KEY, ("user.user-data", text)])).user_data.unwrap());
            assert_eq!((parts.len(), parts[0].as_str()), (2, text));
            assert_eq!(config_of(&parts[1])["users"][0], "default");
        }
        // MIME multi-part data cannot be a part of an archive, so the keys go to the vendor data.
        let whole = "Content-Type: multipart/mixed\nMIME-Version: 1.0\n";
        let data = Data::of(&map(&[KEY, ("cloud-init.user-data", whole)]));
        assert_eq!(data.user_data.as_deref(), Some(whole));
        assert_eq!(config_of(&data.vendor_data.unwrap())["users"][1]["name"], "root");
    }

    #[test]
    fn ssh_keys_are_added_to_the_user_list_that_cloud_init_uses() {
        let list = "#cloud-config\nusers:\n- name: root\n  ssh_authorized_keys: [\"ssh-rsa B\"]\n";
        for (key, in_user) in [("cloud-init.user-data", true), ("cloud-init.vendor-data", false)] {
            let Data { user_data: user, vendor_data: vendor, .. } = Data::of(&map(&[KEY, (key, list)]));
            assert_eq!((user.is_some(), vendor.is_some()), (in_user, !in_user), "{key}");
            let parts = parts(&user.or(vendor).unwrap());
            let users = &config_of(&parts[1])["users"];
            assert_eq!((users[0]["name"].as_str(), users[0]["merge_how"].as_str()), (Some("root"), Some(MERGE_APPEND)));
        }
    }

    #[test]
    fn user_data_is_parsed() {
        let key = "ssh-ed25519 AAAA me";
        let root = |field: &str, keys: &[&str], how: &str| json!({"name": "root", field: keys, "merge_how": how});
        let added = root("ssh_authorized_keys", &[key], MERGE_APPEND);
        let with_default = json!(["default", {"name": "root", "ssh_authorized_keys": [key]}]);
        for (text, how, users) in [
            ("#cloud-config\n\"users\":\n- \"name\": \"root\"\n", MERGE_APPEND, json!([added])),
            ("#Cloud-Config\r\n{users : [ops]}", MERGE_APPEND, json!([added])),
            ("#cloud-config\nusers: [a]\nb: !!binary /w==\nusers: []\n", MERGE_APPEND, json!([added])),
            ("#!/bin/sh\ncat <<E\nusers:\nE\n", MERGE_APPEND, with_default.clone()),
            ("#cloud-config\na: \"b\n  users: c\"\n", MERGE_APPEND, with_default.clone()),
            ("#cloud-config\n", MERGE_APPEND, with_default.clone()),
            ("## template: jinja\n#!/bin/sh\nusers:\n", MERGE_APPEND, with_default),
            (
                "## template: jinja\n#cloud-config\n{% if a %}\n'users': [{{ b }}]\n{% endif %}",
                MERGE_APPEND,
                json!([added]),
            ),
            (
                "#cloud-config\nusers: [{name: root, ssh-authorized-keys: [old]}]",
                MERGE_APPEND,
                json!([root("ssh-authorized-keys", &[key], MERGE_APPEND)]),
            ),
            (
                "#cloud-config\nusers: [{name: root, ssh_authorized_keys: old}]",
                MERGE_APPEND,
                json!([root("ssh_authorized_keys", &["old", key], MERGE_REPLACE)]),
            ),
            ("#cloud-config\nusers:\n", MERGE_REPLACE, json!([added])),
            ("#cloud-config\nusers: a,b\n", MERGE_REPLACE, json!(["a,b", added])),
            (
                "#cloud-config\nusers: {a: true, b: no, c: {uid: 7}}",
                MERGE_REPLACE,
                json!(["a", {"name": "c", "uid": 7}, added]),
            ),
        ] {
            let parts = parts(&Data::of(&map(&[KEY, ("cloud-init.user-data", text)])).user_data.unwrap());
            assert_eq!(parts[0], text);
            assert_eq!(config_of(&parts[1]), json!({"merge_how": how, "users": users}), "{text}");
        }
    }

    #[test]
    fn a_guest_reads_only_user_and_cloud_init_keys() {
        let config = map(&[
            ("user.a", "1"),
            ("user.empty", ""),
            ("cloud-init.network-config", "net"),
            ("limits.cpu", "1"),
            ("volatile.uuid", "x"),
            KEY,
        ]);
        let read = config_for_guest(&config);
        let names: Vec<&str> = read.keys().map(String::as_str).collect();
        assert_eq!(names, ["cloud-init.network-config", "cloud-init.user-data", "user.a"]);
        assert!(read["cloud-init.user-data"].contains("AAAA"));
    }

    #[test]
    fn data_is_distinguished_from_other_keys() {
        let config = map(&[KEY, ("user.user-data", "a"), ("user.a", "b"), ("cloud-init.vendor-data", "")]);
        assert_eq!(configured_data(&config).into_iter().collect::<Vec<_>>(), [KEY, ("user.user-data", "a")]);
    }

    #[test]
    fn configured_metadata_is_appended() {
        let config = map(&[("user.meta-data", "region: here\n")]);
        assert_eq!(metadata(&config, "7", "c1"), "instance-id: 7\nlocal-hostname: c1\nregion: here\n");
    }
}
