//! `Entry`, the description of one configuration key in a key table, which lists the keys of one kind of object.

use super::check::Check;
use crate::kind::Kind;

/// One row of a table: a key, or a family of keys if `name` holds a `*`.
#[derive(Debug, Clone, Copy)]
pub struct Entry {
    pub name: &'static str,
    /// The format that values must have.
    pub check: Check,
    /// The value used if the key is not set, or a description of that value for users.
    pub default: &'static str,
    pub help: &'static str,
    /// Whether a change takes effect on a running guest immediately.
    pub is_live_updatable: bool,
    /// Whether the value may differ between members.
    pub is_member_specific: bool,
    /// The only type of instance that accepts the key.
    pub only_instance_kind: Option<Kind>,
    /// Feature level from which all members know the key.
    pub since_level: u32,
    /// Feature level from which values must pass `check`. Below this level, any value is accepted.
    pub checked_since_level: u32,
}

impl Entry {
    pub(super) const fn new(name: &'static str, check: Check, default: &'static str, help: &'static str) -> Self {
        Entry {
            name,
            check,
            default,
            help,
            is_live_updatable: false,
            is_member_specific: false,
            only_instance_kind: None,
            since_level: 0,
            checked_since_level: 0,
        }
    }

    // The following methods are the flags that can follow a key in a key table.

    pub(super) const fn live(self) -> Self {
        Entry { is_live_updatable: true, ..self }
    }

    /// Marks a key whose value may differ between members.
    pub(super) const fn local(self) -> Self {
        Entry { is_member_specific: true, ..self }
    }

    /// Restricts the key to containers or to VMs.
    pub(super) const fn only(self, kind: Kind) -> Self {
        Entry { only_instance_kind: Some(kind), ..self }
    }

    pub(super) const fn since(self, level: u32) -> Self {
        Entry { since_level: level, ..self }
    }

    pub(super) const fn checked_since(self, level: u32) -> Self {
        Entry { checked_since_level: level, ..self }
    }

    /// Checks that all members of a cluster at this feature level accept this value. An empty value means "unset".
    pub fn accepts(&self, value: &str, level: u32) -> Result<(), String> {
        if value.is_empty() {
            return Ok(());
        }
        if self.since_level > level {
            return Err("some members run a release that does not know this key: upgrade them first".into());
        }
        if self.checked_since_level > level {
            return Ok(());
        }
        self.check.accepts(value).and_then(|()| self.check.check_known_at_level(value, level))
    }

    /// Returns the part of `name` that matches the `*`; `None` if `name` is not in this family.
    pub(super) fn wildcard_part<'a>(&self, name: &'a str) -> Option<&'a str> {
        let (before, after) = self.name.split_once('*')?;
        name.strip_circumfix(before, after)
    }

    pub(super) fn matches_key(&self, name: &str) -> bool {
        match self.wildcard_part(name) {
            Some(rest) => !rest.is_empty() && !name.contains(char::is_control),
            None => self.name == name,
        }
    }
}
