//! Compares the desired and the actual rows of the OVN northbound database, and plans the transactions that make them
//! equal. Does no I/O. The plan is empty if the rows are already equal.
//!
//! A row is "managed" if it has Basalt's tag. A managed row has a key, which is a name that Basalt gives it. The part
//! of the key before the first slash names the row's unit: the object that the row belongs to, such as a network or an
//! ACL. If several actual rows have the same key, one is the primary row and the others are duplicates. The rows of
//! root tables exist without being referenced.
//!
//! ```text
//!  desired rows (keys) --+                                              +-- insert  with names r0, r1, ..
//!                        +-- by table and key -- groups of units -- ops +-- update, mutate  only what differs
//!  actual rows (UUIDs) --+                                              +-- delete  unwanted root rows
//! ```
//! **Invariants.**
//! - A row without Basalt's tag is not changed, nor is a reference from a managed row to such a row. So rows that
//!   users add to managed routers stay.
//! - The database deletes rows of non-root tables itself once nothing refers to them. So these are never deleted, only
//!   removed from the rows that refer to them.
//! - Each unit is changed in one transaction. Units share a transaction if one of them refers to new rows of
//!   another, or takes over a row that the other refers to.
//! - Only columns of [`Table::columns`] are compared.
//!
//! **Failure.** Nothing here depends on the plan being executed: if a transaction is refused or its reply is lost, the
//! next plan starts from the actual rows again.

mod column;
mod group;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use uuid::Uuid;

use crate::nb::actual::ActualRow;
use crate::nb::{ActualRows, Kind, RefType, Row, RowId, Rows, Table};
use crate::ovsdb::op::{Mutation, Operation};
use crate::ovsdb::value;

/// How a row differs from the desired state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// The row does not exist.
    Missing,
    /// A column has a different value.
    Altered,
    /// A reference to a managed row is missing or unwanted.
    WrongReference,
    /// The row is managed, and is not desired.
    Surplus,
}

/// A row that differs, and how.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub row: RowId,
    pub fault: Fault,
}

/// Operations that are applied together.
#[derive(Debug, Clone, PartialEq)]
pub struct Transaction {
    /// The units that the transaction changes.
    pub units: Vec<String>,
    pub operations: Vec<Operation>,
    /// The differences that the transaction corrects.
    pub changes: Vec<Change>,
}

/// The operations for one row, before they are grouped into transactions.
#[derive(Debug)]
struct Step<'a> {
    unit: &'a str,
    operations: Vec<Operation>,
    changes: Vec<Change>,
    /// Other units that must be in the same transaction.
    linked_units: BTreeSet<&'a str>,
}

/// Table and key of all desired rows.
type DesiredKeys<'a> = HashSet<(Table, &'a str)>;

/// Resolves references of desired rows.
struct ReferenceResolver<'a> {
    actual: &'a ActualRows<'a>,
    desired_keys: &'a DesiredKeys<'a>,
    /// Rows to be inserted, by table and key, with the `uuid-name` that each has in its transaction.
    new_rows: BTreeMap<(Table, &'a str), String>,
}

/// The transactions that make `actual` match `desired`. No transaction depends on the success of another.
pub fn diff<'a>(desired: &'a Rows, actual: &'a ActualRows<'a>) -> Vec<Transaction> {
    let desired_keys: DesiredKeys<'_> = desired.iter().map(|(id, _)| (id.table, id.key.as_str())).collect();
    let missing_rows = desired.iter().filter(|(id, _)| actual.uuid(id.table, &id.key).is_none());
    let new_rows =
        missing_rows.enumerate().map(|(n, (id, _))| ((id.table, id.key.as_str()), format!("r{n}"))).collect();
    let resolver = ReferenceResolver { actual, desired_keys: &desired_keys, new_rows };
    let mut steps = Vec::new();
    for (id, row) in desired.iter() {
        match actual.get(id.table, &id.key) {
            None => steps.push(insert_step(id, row, &resolver)),
            Some(actual_row) => steps.extend(update_step(id, row, actual_row, &resolver)),
        }
    }
    let surplus_rows =
        actual.iter().filter(|(table, key, _)| table.is_root() && !desired_keys.contains(&(*table, *key)));
    let mut surplus_rows: Vec<_> = surplus_rows.collect();
    surplus_rows.sort_unstable_by_key(|(table, key, _)| (*table, *key));
    let duplicates = actual.duplicates().filter(|(table, ..)| table.is_root());
    for (table, key, actual_row) in surplus_rows.into_iter().chain(duplicates) {
        steps.push(delete_step(&desired_keys, table, key, actual_row, actual));
    }
    group::transactions(steps)
}

fn insert_step<'a>(id: &'a RowId, row: &'a Row, resolver: &ReferenceResolver<'a>) -> Step<'a> {
    let mut columns = value::Row::new();
    let mut linked_units = BTreeSet::new();
    for column in id.table.columns() {
        if row.value(column.name).is_none() {
            continue;
        }
        let (datum, units) = column::initial_value(row, *column, resolver);
        linked_units.extend(units);
        columns.insert(column.name.into(), datum);
    }
    let name = resolver.new_rows.get(&(id.table, id.key.as_str())).cloned().unwrap_or_default();
    let operations = vec![Operation::insert_named(id.table.name(), name, columns)];
    Step { unit: id.unit(), operations, changes: vec![Change { row: id.clone(), fault: Fault::Missing }], linked_units }
}

/// The update of an existing row; `None` if it has no differences.
fn update_step<'a>(
    id: &'a RowId,
    row: &'a Row,
    actual_row: ActualRow<'_>,
    resolver: &ReferenceResolver<'a>,
) -> Option<Step<'a>> {
    let mut update = value::Row::new();
    let mut mutations = Vec::new();
    let mut changes = Vec::new();
    let mut linked_units = BTreeSet::new();
    for column in id.table.columns() {
        match column.kind {
            Kind::Refs(table, ref_type) => {
                let reference_changes = column::reference_changes(row, *column, table, ref_type, actual_row, resolver);
                linked_units.extend(reference_changes.units);
                linked_units.extend(
                    reference_changes
                        .surplus_rows
                        .iter()
                        .filter_map(|uuid| unit_of_moved_row(resolver.desired_keys, resolver.actual, table, *uuid)),
                );
                let implied_deletions =
                    reference_changes.surplus_rows.iter().filter_map(|uuid| implied_deletion(resolver, table, *uuid));
                changes.extend(implied_deletions);
                if !reference_changes.mutations.is_empty() {
                    changes.push(Change { row: id.clone(), fault: Fault::WrongReference });
                    mutations.extend(reference_changes.mutations);
                }
            }
            Kind::Text | Kind::Integer | Kind::Boolean | Kind::Set | Kind::Map => {
                let Some((new_value, column_mutations)) = column::plain_changes(row, *column, actual_row) else {
                    continue;
                };
                update.extend(new_value.map(|datum| (column.name.into(), datum)));
                mutations.extend(column_mutations);
                if !changes.iter().any(|c: &Change| c.fault == Fault::Altered) {
                    changes.push(Change { row: id.clone(), fault: Fault::Altered });
                }
            }
        }
    }
    if changes.is_empty() && update.is_empty() && mutations.is_empty() {
        return None;
    }
    let table = id.table.name();
    let mut operations = Vec::new();
    if !update.is_empty() {
        operations.push(Operation::update(table, actual_row.uuid, update));
    }
    if !mutations.is_empty() {
        operations.push(Operation::mutate(table, actual_row.uuid, mutations));
    }
    Some(Step { unit: id.unit(), operations, changes, linked_units })
}

/// Returns the deletion that the database performs by itself when the reference to this row is dropped, if any.
fn implied_deletion(resolver: &ReferenceResolver<'_>, table: Table, uuid: Uuid) -> Option<Change> {
    let key = resolver.actual.key(table, uuid)?;
    let is_still_needed =
        table.is_root() || resolver.desired_keys.contains(&(table, key)) && resolver.actual.is_primary(table, uuid);
    (!is_still_needed).then(|| Change { row: RowId { table, key: key.to_owned() }, fault: Fault::Surplus })
}

fn delete_step<'a>(
    desired_keys: &DesiredKeys<'_>,
    table: Table,
    key: &'a str,
    actual_row: ActualRow<'a>,
    actual: &ActualRows<'a>,
) -> Step<'a> {
    let mut linked_units = BTreeSet::new();
    for column in table.columns() {
        let Kind::Refs(target_table, _) = column.kind else { continue };
        let references = actual_row.column(column.name).into_iter().flat_map(value::Datum::uuids);
        linked_units.extend(references.filter_map(|uuid| unit_of_moved_row(desired_keys, actual, target_table, uuid)));
    }
    let mut operations = Vec::new();
    // The database deletes this row only if all strong references to it disappear in the same transaction. So link the
    // units of the referring rows, and of the rows that in turn refer to those. If a referring row is itself unwanted,
    // drop its reference explicitly: the reference still counts while the database is about to delete the referring
    // row.
    for (referring_table, key, uuid) in referring_rows(actual, table, actual_row.uuid) {
        linked_units.insert(crate::nb::rows::unit(key));
        linked_units.extend(
            referring_rows(actual, referring_table, uuid).into_iter().map(|(_, key, _)| crate::nb::rows::unit(key)),
        );
        if !(desired_keys.contains(&(referring_table, key)) && actual.is_primary(referring_table, uuid)) {
            let columns = referring_table.columns().iter().filter(|c| c.kind == Kind::Refs(table, RefType::Strong));
            let mutations = columns.map(|column| Mutation::delete(column.name, actual_row.uuid)).collect();
            operations.push(Operation::mutate(referring_table.name(), uuid, mutations));
        }
    }
    operations.push(Operation::delete(table.name(), actual_row.uuid));
    let changes = vec![Change { row: RowId { table, key: key.to_owned() }, fault: Fault::Surplus }];
    Step { unit: crate::nb::rows::unit(key), operations, changes, linked_units }
}

/// The unit of a row that loses a reference but is still wanted, because another row will refer to it. Both changes
/// must be in one transaction, or the database would delete the row in between.
fn unit_of_moved_row<'a>(
    desired_keys: &DesiredKeys<'_>,
    actual: &ActualRows<'a>,
    table: Table,
    uuid: Uuid,
) -> Option<&'a str> {
    let key = actual.key(table, uuid).filter(|key| desired_keys.contains(&(table, *key)))?;
    Some(crate::nb::rows::unit(key))
}

/// The managed rows with a strong reference to a row, each as its table, key and UUID.
fn referring_rows<'a>(actual: &ActualRows<'a>, table: Table, uuid: Uuid) -> Vec<(Table, &'a str, Uuid)> {
    let referring_columns = |referring_table: Table| -> Vec<&'static str> {
        let is_strong_reference = |kind: Kind| kind == Kind::Refs(table, RefType::Strong);
        referring_table
            .columns()
            .iter()
            .filter(|column| is_strong_reference(column.kind))
            .map(|column| column.name)
            .collect()
    };
    let tables: BTreeMap<Table, Vec<&str>> = Table::ALL
        .iter()
        .map(|referring_table| (*referring_table, referring_columns(*referring_table)))
        .filter(|(_, columns)| !columns.is_empty())
        .collect();
    if tables.is_empty() {
        return Vec::new();
    }
    let as_referrer = |(referring_table, key, actual_row): (Table, &'a str, ActualRow<'a>)| {
        let columns = tables.get(&referring_table)?;
        let mut references = columns.iter().filter_map(|name| actual_row.column(name)).flat_map(value::Datum::uuids);
        references.any(|reference| reference == uuid).then_some((referring_table, key, actual_row.uuid))
    };
    let mut referrers: Vec<_> = actual.iter().chain(actual.duplicates()).filter_map(as_referrer).collect();
    referrers.sort_unstable();
    referrers
}
