//! Keys that are for one type of instance only. Profiles hold the keys of both types, and each instance ignores those
//! of the other one.

use super::entry::Kinds;
use super::{Config, Entry, InvalidKey, find, instance};
use crate::kind::Kind;

/// Checks that an instance of this type can have all keys in `config`. Keys that users cannot change do not count:
/// programs send them along with the rest, also those of another instance.
///
/// # Errors
/// The keys that are only for the other type.
pub fn check_kind(config: &Config, kind: Kind) -> Result<(), Vec<InvalidKey>> {
    let wrong = |(key, entry): (&String, &Entry)| match entry.kinds {
        Kinds::Only(only) if only != kind => {
            Some(InvalidKey { key: key.clone(), why: format!("is for {} only", only.plural()) })
        }
        Kinds::All | Kinds::Only(_) | Kinds::Mainly(_) => None,
    };
    let wrong: Vec<InvalidKey> = set(config).filter_map(wrong).collect();
    if wrong.is_empty() { Ok(()) } else { Err(wrong) }
}

/// Returns the keys in `config` that an instance of this type accepts, but ignores.
pub fn ignored(config: &Config, kind: Kind) -> Vec<&str> {
    let is_ignored = |entry: &Entry| matches!(entry.kinds, Kinds::Mainly(other) if other != kind);
    set(config).filter(|(_, entry)| is_ignored(entry)).map(|(key, _)| key.as_str()).collect()
}

/// Returns the keys of an instance that have a value and that users can change, with their rows.
fn set(config: &Config) -> impl Iterator<Item = (&String, &'static Entry)> {
    let given = config.iter().filter(|(key, value)| !value.is_empty() && instance::is_editable(key));
    given.filter_map(|(key, _)| Some((key, find(instance::TABLE, key)?)))
}
