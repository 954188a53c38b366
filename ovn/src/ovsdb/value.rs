//! Values of OVSDB columns (RFC 7047, section 5.1).
//!
//! ```text
//! 7  "x"  true  1.5         Datum::Set of one atom          ["uuid", "2f1c.."]        a row
//! ["set", [a, b]]           Datum::Set                      ["named-uuid", "row1"]    a row of this transaction
//! ["map", [[k, v], ..]]     Datum::Map
//! ```
//! A scalar is represented as a set of one atom, because the protocol does not distinguish the two. A real without a
//! fraction becomes an integer, as the server writes it. So values are equal here if they are equal in the database.

mod json;

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use uuid::Uuid;

/// The name of a table or a column. Cheap to clone; looked up by `&str`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(Arc<str>);

/// Columns of one row. Columns that were not requested are missing.
pub type Row = BTreeMap<Name, Datum>;

/// A single value.
#[derive(Debug, Clone)]
pub enum Atom {
    /// A signed 64-bit integer.
    Integer(i64),
    /// A number with a fraction. Use [`Atom::real`], so that equal numbers compare equal.
    Real(f64),
    /// A boolean.
    Boolean(bool),
    /// A string.
    String(String),
    /// A reference to an existing row.
    Uuid(Uuid),
    /// A reference to a row that the same transaction inserts, by the `uuid_name` of its insertion.
    Named(String),
}

/// The value of a column.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Datum {
    /// Any number of distinct values.
    Set(BTreeSet<Atom>),
    /// Values by key.
    Map(BTreeMap<Atom, Atom>),
}

impl Name {
    /// The name as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<&str> for Name {
    fn from(text: &str) -> Self {
        Name(text.into())
    }
}

impl From<String> for Name {
    fn from(text: String) -> Self {
        Name(text.into())
    }
}

impl Deref for Name {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl Borrow<str> for Name {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Atom {
    /// A number that may have a fraction. NaN and infinities cannot be written in JSON, and become 0.
    pub fn real(value: f64) -> Self {
        // 2^63, which a float represents exactly.
        const LIMIT: f64 = 9_223_372_036_854_775_808.0;
        match value {
            v if !v.is_finite() => Atom::Integer(0),
            #[allow(clippy::cast_possible_truncation)] // within the bounds, and without a fraction
            v if v.fract() == 0.0 && (-LIMIT..LIMIT).contains(&v) => Atom::Integer(v as i64),
            v => Atom::Real(v),
        }
    }

    /// The string, if it is one.
    pub fn as_str(&self) -> Option<&str> {
        match self {
            Atom::String(text) => Some(text),
            Atom::Integer(_) | Atom::Real(_) | Atom::Boolean(_) | Atom::Uuid(_) | Atom::Named(_) => None,
        }
    }

    /// The referenced row, if it is an existing one.
    pub fn as_uuid(&self) -> Option<Uuid> {
        match self {
            Atom::Uuid(uuid) => Some(*uuid),
            Atom::Integer(_) | Atom::Real(_) | Atom::Boolean(_) | Atom::String(_) | Atom::Named(_) => None,
        }
    }

    /// The integer, if it is one.
    pub fn as_integer(&self) -> Option<i64> {
        match self {
            Atom::Integer(number) => Some(*number),
            Atom::Real(_) | Atom::Boolean(_) | Atom::String(_) | Atom::Uuid(_) | Atom::Named(_) => None,
        }
    }

    /// The boolean, if it is one.
    pub fn as_bool(&self) -> Option<bool> {
        match self {
            Atom::Boolean(value) => Some(*value),
            Atom::Integer(_) | Atom::Real(_) | Atom::String(_) | Atom::Uuid(_) | Atom::Named(_) => None,
        }
    }

    /// The position of the atom's type in the sort order.
    fn rank(&self) -> u8 {
        match self {
            Atom::Integer(_) => 0,
            Atom::Real(_) => 1,
            Atom::Boolean(_) => 2,
            Atom::String(_) => 3,
            Atom::Uuid(_) => 4,
            Atom::Named(_) => 5,
        }
    }
}

impl Ord for Atom {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Atom::Integer(a), Atom::Integer(b)) => a.cmp(b),
            (Atom::Real(a), Atom::Real(b)) => a.total_cmp(b),
            (Atom::Boolean(a), Atom::Boolean(b)) => a.cmp(b),
            (Atom::String(a), Atom::String(b)) | (Atom::Named(a), Atom::Named(b)) => a.cmp(b),
            (Atom::Uuid(a), Atom::Uuid(b)) => a.cmp(b),
            (a, b) => a.rank().cmp(&b.rank()),
        }
    }
}

impl PartialOrd for Atom {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Atom {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Atom {}

impl From<&str> for Atom {
    fn from(text: &str) -> Self {
        Atom::String(text.to_owned())
    }
}

impl From<String> for Atom {
    fn from(text: String) -> Self {
        Atom::String(text)
    }
}

impl From<i64> for Atom {
    fn from(number: i64) -> Self {
        Atom::Integer(number)
    }
}

impl From<bool> for Atom {
    fn from(value: bool) -> Self {
        Atom::Boolean(value)
    }
}

impl From<Uuid> for Atom {
    fn from(uuid: Uuid) -> Self {
        Atom::Uuid(uuid)
    }
}

impl<A: Into<Atom>> From<A> for Datum {
    fn from(atom: A) -> Self {
        Datum::Set(BTreeSet::from([atom.into()]))
    }
}

impl Datum {
    /// An empty set.
    pub fn empty() -> Self {
        Datum::Set(BTreeSet::new())
    }

    /// A set of these values.
    pub fn set<A: Into<Atom>>(atoms: impl IntoIterator<Item = A>) -> Self {
        Datum::Set(atoms.into_iter().map(Into::into).collect())
    }

    /// A map of these pairs.
    pub fn map<K: Into<Atom>, V: Into<Atom>>(pairs: impl IntoIterator<Item = (K, V)>) -> Self {
        Datum::Map(pairs.into_iter().map(|(k, v)| (k.into(), v.into())).collect())
    }

    /// Whether it has no values.
    pub fn is_empty(&self) -> bool {
        match self {
            Datum::Set(set) => set.is_empty(),
            Datum::Map(map) => map.is_empty(),
        }
    }

    /// The only value of a set of one, which is how scalar columns are represented.
    pub fn only_atom(&self) -> Option<&Atom> {
        match self {
            Datum::Set(set) if set.len() == 1 => set.first(),
            Datum::Set(_) | Datum::Map(_) => None,
        }
    }

    /// The only value, as a string.
    pub fn as_str(&self) -> Option<&str> {
        self.only_atom().and_then(Atom::as_str)
    }

    /// The only value, as a reference to a row.
    pub fn as_uuid(&self) -> Option<Uuid> {
        self.only_atom().and_then(Atom::as_uuid)
    }

    /// The only value, as an integer.
    pub fn as_integer(&self) -> Option<i64> {
        self.only_atom().and_then(Atom::as_integer)
    }

    /// The only value, as a boolean.
    pub fn as_bool(&self) -> Option<bool> {
        self.only_atom().and_then(Atom::as_bool)
    }

    /// The values of a set; none for a map.
    pub fn atoms(&self) -> impl Iterator<Item = &Atom> {
        match self {
            Datum::Set(set) => Some(set.iter()),
            Datum::Map(_) => None,
        }
        .into_iter()
        .flatten()
    }

    /// The rows that a set refers to.
    pub fn uuids(&self) -> impl Iterator<Item = Uuid> {
        self.atoms().filter_map(Atom::as_uuid)
    }

    /// The string value for a string key of a map.
    pub fn get(&self, key: &str) -> Option<&str> {
        match self {
            // A map lookup would have to allocate an `Atom`, and maps are small.
            Datum::Map(map) => map.iter().find(|(k, _)| k.as_str() == Some(key)).and_then(|(_, v)| v.as_str()),
            Datum::Set(_) => None,
        }
    }

    /// Applies the difference from a `modify` update. Columns of at most one value (`is_single`) are sent with their
    /// new value. For sets, the difference contains the values that are in only one of the old and the new set; for
    /// maps, the pairs that are in only one of the two maps or have changed, with their new values.
    pub(crate) fn apply_difference(&mut self, difference: Datum, is_single: bool) {
        match (self, difference) {
            (Datum::Set(current_value), Datum::Set(differences)) if !is_single => {
                for atom in differences {
                    if !current_value.remove(&atom) {
                        current_value.insert(atom);
                    }
                }
            }
            (Datum::Map(current_value), Datum::Map(differences)) if !is_single => {
                for (key, value) in differences {
                    match current_value.get(&key) {
                        Some(old_value) if *old_value == value => drop(current_value.remove(&key)),
                        Some(_) | None => drop(current_value.insert(key, value)),
                    }
                }
            }
            (current_value, new_value) => *current_value = new_value,
        }
    }
}

#[cfg(test)]
mod tests;
