//! Check of keys that apply to only one type of instance. Profiles hold the keys of both types, and each instance
//! ignores the keys of the other type.

use super::{Config, Entry, InvalidKey, find, instance};
use crate::kind::Kind;

/// Checks that an instance of type `kind` (container or VM) can have all keys in `config`, and returns the keys of the
/// other type as errors. Volatile keys that users cannot change are ignored: clients include them in their requests as
/// they read them, even if they read them from another instance.
pub fn check_kind(config: &Config, kind: Kind) -> Result<(), Vec<InvalidKey>> {
    let to_error = |(key, entry): (&String, &Entry)| match entry.only_instance_kind {
        Some(required_kind) if required_kind != kind => {
            Some(InvalidKey { key: key.clone(), why: format!("is for {} only", required_kind.plural()) })
        }
        Some(_) | None => None,
    };
    let invalid_keys: Vec<InvalidKey> = user_set_entries(config).filter_map(to_error).collect();
    if invalid_keys.is_empty() { Ok(()) } else { Err(invalid_keys) }
}

/// Returns the keys of an instance that have a value and that users can change, with their table entries.
fn user_set_entries(config: &Config) -> impl Iterator<Item = (&String, &'static Entry)> {
    let editable_keys = config.iter().filter(|(key, value)| !value.is_empty() && instance::is_editable(key));
    editable_keys.filter_map(|(key, _)| Some((key, find(instance::TABLE, key)?)))
}
