//! The desired rows of the northbound database, identified by keys that Basalt assigns: a key indicates the row's
//! purpose, and never changes during its lifetime. References are keys too; they are resolved to UUIDs against the
//! actual rows.
//!
//! A unit is a group of rows that is written in one transaction, such as the rows of one network. A key begins with the
//! name of the row's unit and a slash. For example, `net7/lr` is the logical router of network number 7.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use super::table::{Kind, Table};
use crate::ovsdb::value::{Atom, Datum};

/// The entry of `external_ids` that holds the id of the cluster that owns the row.
pub const OWNER_TAG: &str = "basalt_owner";
/// The entry of `external_ids` that holds the row's key.
pub const KEY_TAG: &str = "basalt_key";
/// The key of the leader marker ([`crate::marker`]), the row that records the Raft term of the leader that writes to
/// the database. It belongs to no unit.
pub const MARKER_KEY: &str = "leader";

/// Identifies one of our rows, independently of its UUID.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RowId {
    pub table: Table,
    pub key: String,
}

impl RowId {
    /// Returns the name of the unit that the row belongs to.
    pub fn unit(&self) -> &str {
        unit(&self.key)
    }
}

/// Returns the name of the unit in a key, which is the part before the first slash.
pub fn unit(key: &str) -> &str {
    key.split_once('/').map_or(key, |(unit, _)| unit)
}

/// The desired value of a column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    Plain(Datum),
    /// Keys of rows in the table that the column refers to.
    Refs(BTreeSet<String>),
}

/// A desired row. Columns that are not set have their default value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    table: Table,
    columns: BTreeMap<&'static str, Value>,
}

/// All desired rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rows {
    cluster_id: Uuid,
    rows: BTreeMap<RowId, Row>,
}

impl Rows {
    /// Returns an empty set of rows for a cluster.
    pub fn new(cluster_id: Uuid) -> Self {
        Rows { cluster_id, rows: BTreeMap::new() }
    }

    /// The cluster that owns the rows.
    pub fn cluster_id(&self) -> Uuid {
        self.cluster_id
    }

    /// Adds a row unless the table already has a row with this key. Returns the row, so that its columns can be set.
    pub fn add(&mut self, table: Table, key: impl Into<String>) -> &mut Row {
        let id = RowId { table, key: key.into() };
        let cluster_id = self.cluster_id;
        self.rows.entry(id).or_insert_with_key(|id| {
            let mut row = Row { table, columns: BTreeMap::new() };
            row.put_map_entry("external_ids", OWNER_TAG, cluster_id.to_string());
            row.put_map_entry("external_ids", KEY_TAG, id.key.clone());
            row
        })
    }

    pub fn get(&self, id: &RowId) -> Option<&Row> {
        self.rows.get(id)
    }

    /// All rows, by table and key.
    pub fn iter(&self) -> impl Iterator<Item = (&RowId, &Row)> {
        self.rows.iter()
    }

    /// The number of rows.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }
}

impl Row {
    /// Sets a column to a string.
    pub fn set_text(&mut self, column: &'static str, value: impl Into<String>) -> &mut Self {
        self.set_plain(column, Datum::Set(BTreeSet::from([Atom::String(value.into())])))
    }

    /// Sets a column to an integer.
    pub fn set_integer(&mut self, column: &'static str, value: i64) -> &mut Self {
        self.set_plain(column, Datum::Set(BTreeSet::from([Atom::Integer(value)])))
    }

    /// Sets a column to a boolean.
    pub fn set_boolean(&mut self, column: &'static str, value: bool) -> &mut Self {
        self.set_plain(column, Datum::Set(BTreeSet::from([Atom::Boolean(value)])))
    }

    /// Sets a column to a set of strings.
    pub fn set_texts<T: Into<String>>(
        &mut self,
        column: &'static str,
        values: impl IntoIterator<Item = T>,
    ) -> &mut Self {
        self.set_plain(column, Datum::Set(values.into_iter().map(|value| Atom::String(value.into())).collect()))
    }

    /// Adds an entry to a map column.
    pub fn put_map_entry(
        &mut self,
        column: &'static str,
        key: impl Into<String>,
        value: impl Into<String>,
    ) -> &mut Self {
        self.insert_map_entry(column, key.into(), Atom::String(value.into()))
    }

    /// Adds an entry with an integer value to a map column.
    pub fn put_integer_map_entry(&mut self, column: &'static str, key: impl Into<String>, value: i64) -> &mut Self {
        self.insert_map_entry(column, key.into(), Atom::Integer(value))
    }

    fn insert_map_entry(&mut self, column: &'static str, key: String, value: Atom) -> &mut Self {
        self.check_kind(column, |kind| kind == Kind::Map);
        let column_value = self.columns.entry(column).or_insert_with(|| Value::Plain(Datum::Map(BTreeMap::new())));
        if let Value::Plain(Datum::Map(entries)) = column_value {
            entries.insert(Atom::String(key), value);
        }
        self
    }

    /// Adds a reference to the row with `key` in the table that the column refers to.
    pub fn add_reference(&mut self, column: &'static str, key: impl Into<String>) -> &mut Self {
        self.check_kind(column, |kind| matches!(kind, Kind::Refs(..)));
        if let Value::Refs(keys) = self.columns.entry(column).or_insert_with(|| Value::Refs(BTreeSet::new())) {
            keys.insert(key.into());
        }
        self
    }

    fn set_plain(&mut self, column: &'static str, datum: Datum) -> &mut Self {
        self.check_kind(column, |kind| !matches!(kind, Kind::Refs(..) | Kind::Map));
        self.columns.insert(column, Value::Plain(datum));
        self
    }

    fn check_kind(&self, column: &str, is_expected_kind: impl Fn(Kind) -> bool) {
        debug_assert!(
            self.table.column(column).is_some_and(|c| is_expected_kind(c.kind)),
            "{}.{column}",
            self.table.name()
        );
    }

    /// The value of a column, if it was set.
    pub fn value(&self, column: &str) -> Option<&Value> {
        self.columns.get(column)
    }

    /// Keys of the rows that a column refers to.
    pub fn refs(&self, column: &str) -> impl Iterator<Item = &str> {
        let keys = match self.columns.get(column) {
            Some(Value::Refs(keys)) => Some(keys),
            Some(Value::Plain(_)) | None => None,
        };
        keys.into_iter().flatten().map(String::as_str)
    }
}
