//! Indexes the rows that this cluster owns in a snapshot of the northbound database. Such a row ("our row") has two
//! tags in `external_ids`: the owner tag with the cluster's id, and a key that identifies the row's purpose. A missing
//! row is a desired row whose key no row in the database has.

use std::collections::{BTreeMap, HashMap};

use uuid::Uuid;

use super::rows::{KEY_TAG, MARKER_KEY, OWNER_TAG, Row as DesiredRow, RowId, Rows, Value};
use super::table::{Kind, Table};
use crate::ovsdb::value::{Datum, Row};

/// A row as it exists in the database.
#[derive(Debug, Clone, Copy)]
pub struct ActualRow<'a> {
    pub uuid: Uuid,
    pub columns: &'a Row,
}

/// Our rows in one snapshot of the database. This is an index that borrows from the snapshot, not a copy.
#[derive(Debug)]
pub struct ActualRows<'a> {
    /// The id of the cluster, as it appears in the owner tag.
    cluster_id: String,
    /// A hash map, because there are many rows whose keys share long prefixes, and each is looked up several times in a
    /// pass.
    rows: HashMap<(Table, &'a str), ActualRow<'a>>,
    /// Rows whose key another row has too, each with that key. The row with the lowest UUID is the primary and is in
    /// `rows`.
    duplicates: BTreeMap<(Table, Uuid), (&'a str, ActualRow<'a>)>,
    /// The key of each of our rows, including duplicates.
    keys: HashMap<(Table, Uuid), &'a str>,
    /// Rows without an owner tag.
    untagged: Vec<(Table, ActualRow<'a>)>,
}

impl<'a> ActualRows<'a> {
    /// An empty index for the rows of the cluster `owner`.
    pub fn new(owner: Uuid) -> Self {
        let owner = owner.to_string();
        ActualRows {
            cluster_id: owner,
            rows: HashMap::new(),
            duplicates: BTreeMap::new(),
            keys: HashMap::new(),
            untagged: Vec::new(),
        }
    }

    /// Adds a row if it is ours, and keeps an untagged row for `adopt`. The row that marks the cluster's leader
    /// (`MARKER_KEY`) is skipped, because it is not part of any network.
    pub fn add(&mut self, table: Table, uuid: Uuid, columns: &'a Row) {
        let actual_row = ActualRow { uuid, columns };
        let Some(ids) = columns.get("external_ids") else { return };
        let key = match (ids.get(OWNER_TAG), ids.get(KEY_TAG)) {
            (Some(owner), Some(key)) if owner == self.cluster_id && key != MARKER_KEY => key,
            (None, _) => return self.untagged.push((table, actual_row)),
            (Some(_), _) => return,
        };
        self.keys.insert((table, uuid), key);
        match self.rows.get(&(table, key)).copied() {
            None => {
                self.rows.insert((table, key), actual_row);
            }
            Some(existing_row) if existing_row.uuid < uuid => {
                self.duplicates.insert((table, uuid), (key, actual_row));
            }
            Some(existing_row) => {
                self.duplicates.insert((table, existing_row.uuid), (key, existing_row));
                self.rows.insert((table, key), actual_row);
            }
        }
    }

    /// Adopts existing rows in place of missing ones: our rows that have another key but the missing row's unique name,
    /// and rows that match but whose tags another client has removed.
    pub fn adopt(&mut self, desired: &'a Rows) {
        self.adopt_by_unique_name(desired);
        self.adopt_untagged(desired);
    }

    /// In tables with unique names, gives the key of a missing row to our existing row with the same name. A second row
    /// with that name cannot be created, and the existing row is not replaced because foreign rows may refer to it.
    fn adopt_by_unique_name(&mut self, desired: &'a Rows) {
        let uniquely_named_rows = desired.iter().filter(|(id, _)| id.table.has_unique_name());
        let missing_rows = uniquely_named_rows.filter(|(id, _)| self.uuid(id.table, &id.key).is_none());
        let missing_rows: BTreeMap<(Table, &Datum), &'a str> = missing_rows
            .filter_map(|(id, row)| Some(((id.table, plain_value(row, "name")?), id.key.as_str())))
            .collect();
        if missing_rows.is_empty() {
            return;
        }
        let is_desired = |table, key: &str| desired.get(&RowId { table, key: key.to_owned() }).is_some();
        let adoptions = self.iter().filter_map(|(table, key, actual_row)| {
            let new_key = missing_rows.get(&(table, actual_row.column("name")?))?;
            if is_desired(table, key) {
                return None;
            }
            Some((table, key, actual_row, *new_key))
        });
        for (table, key, actual_row, new_key) in adoptions.collect::<Vec<_>>() {
            self.rows.remove(&(table, key));
            self.keys.insert((table, actual_row.uuid), new_key);
            self.rows.insert((table, new_key), actual_row);
        }
    }

    /// Adopts untagged rows that match a missing row: by their name or, for ACLs and in tables without a name column,
    /// by all their values.
    fn adopt_untagged(&mut self, desired: &'a Rows) {
        if self.untagged.is_empty() {
            return;
        }
        let mut untagged_by_signature: BTreeMap<(Table, Vec<&Datum>), ActualRow<'a>> = BTreeMap::new();
        for (table, actual_row) in std::mem::take(&mut self.untagged) {
            let signature = signature(table, |name| actual_row.columns.get(name));
            untagged_by_signature.entry((table, signature)).or_insert(actual_row);
        }
        let missing_rows: Vec<_> = desired.iter().filter(|(id, _)| self.uuid(id.table, &id.key).is_none()).collect();
        for (id, row) in missing_rows {
            let Some(actual_row) =
                untagged_by_signature.remove(&(id.table, signature(id.table, |name| plain_value(row, name))))
            else {
                continue;
            };
            self.keys.insert((id.table, actual_row.uuid), &id.key);
            self.rows.insert((id.table, &id.key), actual_row);
        }
    }

    /// The row with a key.
    pub fn get(&self, table: Table, key: &str) -> Option<ActualRow<'a>> {
        self.rows.get(&(table, key)).copied()
    }

    /// The UUID of the row with a key.
    pub fn uuid(&self, table: Table, key: &str) -> Option<Uuid> {
        self.get(table, key).map(|actual_row| actual_row.uuid)
    }

    /// The key of a row, if it is ours.
    pub fn key(&self, table: Table, uuid: Uuid) -> Option<&'a str> {
        self.keys.get(&(table, uuid)).copied()
    }

    /// All our rows except duplicates, each with its table and key, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (Table, &'a str, ActualRow<'a>)> {
        self.rows.iter().map(|((table, key), actual_row)| (*table, *key, *actual_row))
    }

    /// Rows whose key a primary row has too, each with its table and key.
    pub fn duplicates(&self) -> impl Iterator<Item = (Table, &'a str, ActualRow<'a>)> {
        self.duplicates.iter().map(|((table, _), (key, actual_row))| (*table, *key, *actual_row))
    }

    /// Whether the row is ours and the primary one for its key, not a duplicate.
    pub fn is_primary(&self, table: Table, uuid: Uuid) -> bool {
        self.keys.contains_key(&(table, uuid)) && !self.duplicates.contains_key(&(table, uuid))
    }

    /// The number of our rows.
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }
}

impl ActualRow<'_> {
    /// The value of a column; `None` if the snapshot does not include that column.
    pub fn column(&self, name: &str) -> Option<&Datum> {
        self.columns.get(name)
    }
}

/// The values that identify a row without a tag. Columns with their default value are left out.
fn signature<'a>(table: Table, column_value: impl Fn(&str) -> Option<&'a Datum>) -> Vec<&'a Datum> {
    let identifying_columns =
        table.columns().iter().filter(|c| c.name != "external_ids" && !matches!(c.kind, Kind::Refs(..)));
    let is_identified_by_name = table.column("name").is_some() && table != Table::Acl;
    let identifying_columns = identifying_columns.filter(|c| !is_identified_by_name || c.name == "name");
    let values =
        identifying_columns.filter_map(|c| column_value(c.name).filter(|datum| **datum != c.kind.default_datum()));
    values.collect()
}

/// The value of a desired row's column, unless the column holds references to other rows.
fn plain_value<'a>(row: &'a DesiredRow, column: &str) -> Option<&'a Datum> {
    match row.value(column) {
        Some(Value::Plain(datum)) => Some(datum),
        Some(Value::Refs(_)) | None => None,
    }
}
