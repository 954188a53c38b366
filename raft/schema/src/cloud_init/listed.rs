//! Reads the list of users from cloud-init data.

use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_saphyr::{DuplicateKeyPolicy, Options};

const JINJA_HEADER: &str = "## template: jinja";

/// The value of `users` in a `#cloud-config`.
pub(super) struct UserList {
    /// The users. Each entry is a user name, or a mapping with the field `name`.
    pub(super) entries: Vec<Value>,
    /// Whether `users` is written as a YAML list. Only then can a later part of multi-part cloud-init data append users
    /// to it.
    pub(super) is_list: bool,
}

#[derive(Deserialize)]
struct Document {
    #[serde(default, deserialize_with = "present")]
    users: Option<Value>,
}

/// Deserializes any value, even null, as `Some`. An empty `users` differs from a missing one: it removes the image's
/// default user.
fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(deserializer).map(Some)
}

impl UserList {
    /// Parses cloud-init data. Returns `None` if the data does not set `users`, so that the image's default applies.
    /// This includes all data that is not a `#cloud-config`, such as a shell script.
    pub(super) fn of(text: &str) -> Option<Self> {
        let text = without_jinja(text.trim_start());
        if !starts_with_header(text.trim_start(), "#cloud-config") {
            return None;
        }
        let mut options = Options::default();
        options.duplicate_keys = DuplicateKeyPolicy::LastWins;
        let users = match serde_saphyr::from_str_with_options::<Document>(&text, options) {
            Ok(document) => document.users?,
            // A Jinja template may become valid YAML only when the guest renders it. If the text has a `users:` line,
            // assume that it sets a list whose entries are unknown.
            Err(_) => text.lines().any(|line| line.starts_with("users:")).then(|| Value::Array(Vec::new()))?,
        };
        let is_list = users.is_array();
        let entries = match users {
            Value::Array(entries) => entries,
            Value::String(_) => vec![users],
            Value::Object(by_name) => {
                by_name.into_iter().filter_map(|(name, value)| legacy_user_entry(name, value)).collect()
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => Vec::new(),
        };
        Some(Self { entries, is_list })
    }
}

/// Converts a user of the older form `NAME: true` or `NAME: {FIELDS}`.
fn legacy_user_entry(name: String, value: Value) -> Option<Value> {
    if let Value::Object(mut fields) = value {
        fields.insert("name".to_owned(), name.into());
        return Some(fields.into());
    }
    (value == true || value == 1 || value == "true").then(|| name.into())
}

fn starts_with_header(text: &str, header: &str) -> bool {
    text.get(..header.len()).is_some_and(|start| start.eq_ignore_ascii_case(header))
}

/// Returns a Jinja template without its header and its statements, and with plain text in place of its expressions.
/// Any other text is returned unchanged.
fn without_jinja(text: &str) -> String {
    if !starts_with_header(text, JINJA_HEADER) {
        return text.to_owned();
    }
    let lines =
        text.lines().skip(1).filter(|line| !["{%", "{#"].iter().any(|mark| line.trim_start().starts_with(mark)));
    lines.collect::<Vec<_>>().join("\n").replace("{{", "_").replace("}}", "_")
}
