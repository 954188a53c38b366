//! Configuration keys. Each kind of object has a table with the accepted values, the meaning and the default of each
//! key.
//!
//! ```text
//!   keys::cluster::OFFLINE_THRESHOLD.of(&config)   the typed value in effect: the configured one, or the default
//!   keys::validate(keys::cluster::TABLE, ..)       validates a configuration, in the API and in the state machine
//!   keys::cluster::TABLE                           source of node/docs/config-keys.md and `/1.0/metadata/configuration`
//! ```
//!
//! **Invariants.** Key names that contain a dot appear as string literals only in these tables (`tests/layering` checks
//! this).
//! Values are checked against the feature level of the cluster, never against the level of this build: members of an
//! earlier release must accept and refuse the same values.

pub mod acl;
pub mod address_set;
pub mod backup_target;
pub mod balancer;
pub mod bridge;
pub mod check;
pub mod cluster;
pub mod disk;
// The description of one key in a table.
mod entry;
mod family_names;
pub mod forward;
pub mod gpu;
// Keys of cluster groups.
pub mod group;
pub mod instance;
// Checks the keys that apply to only one type of instance.
mod kinds;
pub mod logical;
pub mod member;
// Suggests a known key for a misspelled one.
mod nearest;
pub mod nic;
pub mod parse;
pub mod pci;
pub mod pool;
pub mod project;
pub mod proxy;
pub mod tpm;
mod units;
pub mod unix;
pub mod uplink;
pub mod usb;
pub mod volume;
pub mod zone;
pub mod zone_record;

use std::collections::BTreeMap;
use std::fmt;

use check::ValueFormat;
pub use entry::Entry;
pub use kinds::check_kind;
pub use nearest::suggestion_suffix;
pub use units::check_units;

type Config = BTreeMap<String, String>;

/// Returns the text of a key, if it is set. An empty text means "unset".
fn text<'a>(config: &'a Config, name: &str) -> Option<&'a str> {
    config.get(name).map(String::as_str).filter(|text| !text.is_empty())
}

/// Returns the value of a key, if it is set, or an error if it is invalid.
fn read_checked<T>(entry: &Entry, value_format: &ValueFormat<T>, config: &Config) -> Result<Option<T>, InvalidKey> {
    let Some(text) = text(config, entry.name) else { return Ok(None) };
    let invalid_key = |why| InvalidKey { key: entry.name.to_owned(), why };
    entry.check.accepts(text).map_err(invalid_key)?;
    value_format.read(text).map(Some).ok_or_else(|| invalid_key(format!("{text:?} is not {}", entry.check.describe())))
}

/// A key that always has a value, because its default is a valid value.
#[derive(Debug)]
pub struct Key<T> {
    pub entry: Entry,
    value_format: ValueFormat<T>,
}

/// A key that may have no value.
#[derive(Debug)]
pub struct OptionalKey<T> {
    pub entry: Entry,
    value_format: ValueFormat<T>,
}

/// A family of keys with a common prefix and an optional common suffix, such as `volatile.*.hwaddr`.
#[derive(Debug)]
pub struct Family {
    pub entry: Entry,
}

impl<T> Key<T> {
    const fn new(entry: Entry, value_format: ValueFormat<T>) -> Self {
        Key { entry, value_format }
    }

    pub const fn name(&self) -> &'static str {
        self.entry.name
    }

    /// Returns the value in effect. Invalid values, which earlier releases may have stored, count as unset.
    pub fn of(&self, config: &Config) -> T {
        self.read(self.text(config))
    }

    /// Parses `text`. Returns the default if it is missing or invalid.
    pub fn read(&self, text: Option<&str>) -> T {
        let configured_value = text.and_then(|text| self.value_format.read(text));
        configured_value.or_else(|| self.value_format.read(self.entry.default)).expect("a test reads each default")
    }

    /// Returns the value in effect, or an error if the key is set to an invalid value.
    pub fn checked_value(&self, config: &Config) -> Result<T, InvalidKey> {
        let configured_value = read_checked(&self.entry, &self.value_format, config)?;
        Ok(configured_value.unwrap_or_else(|| self.read(None)))
    }

    /// Returns the text of the key as written, if it is set.
    pub fn text<'a>(&self, config: &'a Config) -> Option<&'a str> {
        text(config, self.entry.name)
    }

    /// Asserts that the key's default is a valid value.
    #[cfg(test)]
    fn read_default(&self) {
        assert!(self.value_format.read(self.entry.default).is_some(), "{self}: its default is no value");
    }
}

impl<T> OptionalKey<T> {
    const fn new(entry: Entry, value_format: ValueFormat<T>) -> Self {
        OptionalKey { entry, value_format }
    }

    pub const fn name(&self) -> &'static str {
        self.entry.name
    }

    /// Returns the value, if it is set. Invalid values, which earlier releases may have stored, count as unset.
    pub fn of(&self, config: &Config) -> Option<T> {
        self.read(self.text(config))
    }

    /// Parses `text`. Returns `None` if it is missing or invalid.
    pub fn read(&self, text: Option<&str>) -> Option<T> {
        self.value_format.read(text?)
    }

    /// Returns the value if the key is set, or an error if that value is invalid.
    pub fn checked_value(&self, config: &Config) -> Result<Option<T>, InvalidKey> {
        read_checked(&self.entry, &self.value_format, config)
    }

    /// Returns the text of the key as written, if it is set.
    pub fn text<'a>(&self, config: &'a Config) -> Option<&'a str> {
        text(config, self.entry.name)
    }
}

#[cfg(test)]
impl<T> OptionalKey<T> {
    fn read_default(&self) {}
}

#[cfg(test)]
impl Family {
    fn read_default(&self) {}
}

impl<T> fmt::Display for Key<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl<T> fmt::Display for OptionalKey<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Family {
    const fn new<T>(entry: Entry, _: ValueFormat<T>) -> Self {
        Family { entry }
    }

    /// Returns the part of `name` that matches the `*`, or `None` if `name` is not in the family.
    pub fn wildcard_part<'a>(&self, name: &'a str) -> Option<&'a str> {
        self.entry.wildcard_part(name)
    }

    /// Returns the key of the family with `wildcard_part` in place of the `*`.
    pub fn key_for(&self, wildcard_part: impl fmt::Display) -> String {
        self.entry.name.replacen('*', &wildcard_part.to_string(), 1)
    }

    /// Returns the keys of the family that are set: the part of each that matches the `*`, and its value.
    pub fn of<'a>(&self, config: &'a Config) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        let entry = self.entry;
        config.iter().filter_map(move |(name, value)| Some((entry.wildcard_part(name)?, value.as_str())))
    }
}

/// A kind of object, with its keys.
#[derive(Debug, Clone, Copy)]
pub struct Object {
    /// Machine-readable name, as in LXD and Incus.
    pub name: &'static str,
    /// Human-readable title.
    pub title: &'static str,
    /// Sentence that says how the keys are set.
    pub how_to_set: &'static str,
    pub keys: &'static [Entry],
}

/// Declares the keys of one kind of object. First come the fields of its `Object`, then a line for each key:
/// `NAME: Key<type> = "key", accepted values, "default", "help", live, local, since(level), checked_since(level),
/// only(type of instance);`
///
/// The flags after the help are optional. `live`: a change affects a running guest at once. `local`: the value may
/// differ between members. `since` and `checked_since`: the feature levels from which the key is known, and from which
/// its values are checked. `only`: the key applies to only this type of instance.
macro_rules! table {
    ($object:literal, $title:literal, $how:literal;
     $($name:ident: $kind:ident $(<$of:ty>)? = $key:literal, $value_format:expr, $default:literal, $help:literal
        $(, $flag:ident $(($argument:expr))?)*;)*) => {
        $(pub const $name: $kind$(<$of>)? = {
            let value_format = $value_format;
            let entry = super::Entry::new($key, value_format.check, $default, $help)$(.$flag($($argument)?))*;
            $kind::new(entry, value_format)
        };)*

        /// All keys of the table.
        pub const TABLE: &[super::Entry] = &[$($name.entry),*];

        pub(super) const OBJECT: super::Object =
            super::Object { name: $object, title: $title, how_to_set: $how, keys: TABLE };

        #[cfg(test)]
        pub(super) fn read_defaults() {
            $($name.read_default();)*
        }
    };
}
use table;

/// Lists the tables, in the order in which `node/docs/config-keys.md` shows them.
macro_rules! objects {
    ($($module:ident),* $(,)?) => {
        /// All objects with configuration keys.
        pub const OBJECTS: &[Object] = &[$($module::OBJECT),*];

        #[cfg(test)]
        fn read_defaults() {
            $($module::read_defaults();)*
        }
    };
}

objects! {
    instance, cluster, member, group, bridge, logical, uplink, disk, nic, unix, proxy, tpm, pci, gpu, usb, acl, forward, balancer,
    address_set, zone, zone_record, pool, volume, backup_target, project
}

/// An invalid key, and the reason.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {why}")]
pub struct InvalidKey {
    pub key: String,
    pub why: String,
}

/// Returns the table entry that matches the key `name`.
pub fn find(table: &'static [Entry], name: &str) -> Option<&'static Entry> {
    table.iter().find(|entry| entry.matches_key(name))
}

/// Validates every key of `config` by the rules of this feature level. Returns all unknown and invalid keys together.
pub fn validate(table: &'static [Entry], config: &Config, level: u32) -> Result<(), Vec<InvalidKey>> {
    let check_key = |name: &str, value: &str| match find(table, name) {
        None => Err(format!("Unknown configuration key{}", suggestion_suffix(table, name, level))),
        Some(entry) => entry.check_wildcard_part(name, level).and_then(|()| entry.accepts(value, level)),
    };
    let to_error = |(name, value): (&String, &String)| {
        let why = check_key(name, value).err()?;
        Some(InvalidKey { key: name.clone(), why })
    };
    let invalid_keys: Vec<InvalidKey> = config.iter().filter_map(to_error).collect();
    if invalid_keys.is_empty() { Ok(()) } else { Err(invalid_keys) }
}

#[cfg(test)]
mod tests;
