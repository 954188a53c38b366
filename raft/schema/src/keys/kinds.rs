//! Keys that are for one type of instance only. Profiles hold the keys of both types, and each instance ignores those
//! of the other one.

use super::{Config, Entry, InvalidKey, find, instance};
use crate::kind::Kind;

/// Checks that an instance of this type can have all keys in `config`, and returns those of the other type as errors.
/// Keys that users cannot change are ignored, because clients send them back, even when copied from another instance.
pub fn check_kind(config: &Config, kind: Kind) -> Result<(), Vec<InvalidKey>> {
    let wrong = |(key, entry): (&String, &Entry)| match entry.kind {
        Some(only) if only != kind => {
            Some(InvalidKey { key: key.clone(), why: format!("is for {} only", only.plural()) })
        }
        Some(_) | None => None,
    };
    let wrong: Vec<InvalidKey> = user_set_entries(config).filter_map(wrong).collect();
    if wrong.is_empty() { Ok(()) } else { Err(wrong) }
}

/// Returns the keys of an instance that have a value and that users can change, with their rows.
fn user_set_entries(config: &Config) -> impl Iterator<Item = (&String, &'static Entry)> {
    let given = config.iter().filter(|(key, value)| !value.is_empty() && instance::is_editable(key));
    given.filter_map(|(key, _)| Some((key, find(instance::TABLE, key)?)))
}
