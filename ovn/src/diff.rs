//! Compares desired and actual rows, and plans the transactions that make them equal. Pure; the plan is empty if they
//! are.
//!
//! ```text
//!  desired rows (keys) --+                                              +-- insert  with names r0, r1, ..
//!                        +-- by table and key -- groups of units -- ops +-- update, mutate  only what differs
//!  actual rows (UUIDs) --+                                              +-- delete  unwanted root rows
//! ```
//! **Invariants.**
//! - A row without our tag is not changed, nor is a reference from our rows to one: what users add to our routers
//!   stays.
//! - The database deletes rows of non-root tables itself once nothing refers to them. So these are never deleted, only
//!   removed from the rows that refer to them.
//! - A unit (a network, an ACL) is one transaction. Units share one if one of them refers to new rows of another, or
//!   takes over a row that the other refers to.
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
    /// A reference to one of our rows is missing or unwanted.
    Reference,
    /// The row is ours and not wanted.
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
    /// The units that it changes.
    pub units: Vec<String>,
    pub operations: Vec<Operation>,
    /// The differences that it corrects.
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
    wanted: &'a DesiredKeys<'a>,
    /// Rows to be inserted, with the names that they have in their transaction.
    new_rows: BTreeMap<(Table, &'a str), String>,
}

/// The transactions that make `actual` match `desired`. None depends on another one's success.
pub fn diff<'a>(desired: &'a Rows, actual: &'a ActualRows<'a>) -> Vec<Transaction> {
    let wanted: DesiredKeys<'_> = desired.iter().map(|(id, _)| (id.table, id.key.as_str())).collect();
    let missing = desired.iter().filter(|(id, _)| actual.uuid(id.table, &id.key).is_none());
    let new_rows = missing.enumerate().map(|(n, (id, _))| ((id.table, id.key.as_str()), format!("r{n}"))).collect();
    let names = ReferenceResolver { actual, wanted: &wanted, new_rows };
    let mut steps = Vec::new();
    for (id, row) in desired.iter() {
        match actual.get(id.table, &id.key) {
            None => steps.push(insert_step(id, row, &names)),
            Some(actual_row) => steps.extend(update_step(id, row, actual_row, &names)),
        }
    }
    let unwanted = actual.iter().filter(|(table, key, _)| table.is_root() && !wanted.contains(&(*table, *key)));
    let mut unwanted: Vec<_> = unwanted.collect();
    unwanted.sort_unstable_by_key(|(table, key, _)| (*table, *key));
    let duplicates = actual.duplicates().filter(|(table, ..)| table.is_root());
    for (table, key, actual_row) in unwanted.into_iter().chain(duplicates) {
        steps.push(delete_step(&wanted, table, key, actual_row, actual));
    }
    group::transactions(steps)
}

fn insert_step<'a>(id: &'a RowId, row: &'a Row, names: &ReferenceResolver<'a>) -> Step<'a> {
    let mut columns = value::Row::new();
    let mut with = BTreeSet::new();
    for column in id.table.columns() {
        if row.value(column.name).is_none() {
            continue;
        }
        let (datum, units) = column::initial_value(row, *column, names);
        with.extend(units);
        columns.insert(column.name.into(), datum);
    }
    let name = names.new_rows.get(&(id.table, id.key.as_str())).cloned().unwrap_or_default();
    let operations = vec![Operation::insert_named(id.table.name(), name, columns)];
    Step {
        unit: id.unit(),
        operations,
        changes: vec![Change { row: id.clone(), fault: Fault::Missing }],
        linked_units: with,
    }
}

/// The update of an existing row; `None` if it has no differences.
fn update_step<'a>(
    id: &'a RowId,
    row: &'a Row,
    actual_row: ActualRow<'_>,
    names: &ReferenceResolver<'a>,
) -> Option<Step<'a>> {
    let mut update = value::Row::new();
    let mut mutations = Vec::new();
    let mut changes = Vec::new();
    let mut with = BTreeSet::new();
    for column in id.table.columns() {
        match column.kind {
            Kind::Refs(table, ref_type) => {
                let refs = column::reference_changes(row, *column, table, ref_type, actual_row, names);
                with.extend(refs.units);
                with.extend(
                    refs.surplus.iter().filter_map(|uuid| unit_of_moved_row(names.wanted, names.actual, table, *uuid)),
                );
                let gone = refs.surplus.iter().filter_map(|uuid| implied_deletion(names, table, *uuid));
                changes.extend(gone);
                if !refs.mutations.is_empty() {
                    changes.push(Change { row: id.clone(), fault: Fault::Reference });
                    mutations.extend(refs.mutations);
                }
            }
            Kind::Text | Kind::Integer | Kind::Boolean | Kind::Set | Kind::Map => {
                let Some((set, changed)) = column::plain_changes(row, *column, actual_row) else { continue };
                update.extend(set.map(|datum| (column.name.into(), datum)));
                mutations.extend(changed);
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
    Some(Step { unit: id.unit(), operations, changes, linked_units: with })
}

/// Returns the deletion that the database performs by itself when the reference to this row is dropped, if any.
fn implied_deletion(names: &ReferenceResolver<'_>, table: Table, uuid: Uuid) -> Option<Change> {
    let key = names.actual.key(table, uuid)?;
    let remains = table.is_root() || names.wanted.contains(&(table, key)) && names.actual.is_primary(table, uuid);
    (!remains).then(|| Change { row: RowId { table, key: key.to_owned() }, fault: Fault::Surplus })
}

fn delete_step<'a>(
    wanted: &DesiredKeys<'_>,
    table: Table,
    key: &'a str,
    actual_row: ActualRow<'a>,
    actual: &ActualRows<'a>,
) -> Step<'a> {
    let mut with = BTreeSet::new();
    for column in table.columns() {
        let Kind::Refs(to, _) = column.kind else { continue };
        let references = actual_row.column(column.name).into_iter().flat_map(value::Datum::uuids);
        with.extend(references.filter_map(|uuid| unit_of_moved_row(wanted, actual, to, uuid)));
    }
    let mut operations = Vec::new();
    // A row can only be deleted in the same transaction as the references to it and, recursively, the rows that hold
    // these. Unreferenced rows that the database is about to delete still hold their own reference, which must be
    // dropped explicitly.
    for (holder, key, uuid) in referring_rows(actual, table, actual_row.uuid) {
        with.insert(crate::nb::rows::unit(key));
        with.extend(referring_rows(actual, holder, uuid).into_iter().map(|(_, key, _)| crate::nb::rows::unit(key)));
        if !(wanted.contains(&(holder, key)) && actual.is_primary(holder, uuid)) {
            let columns = holder.columns().iter().filter(|c| c.kind == Kind::Refs(table, RefType::Strong));
            let drop = columns.map(|column| Mutation::delete(column.name, actual_row.uuid)).collect();
            operations.push(Operation::mutate(holder.name(), uuid, drop));
        }
    }
    operations.push(Operation::delete(table.name(), actual_row.uuid));
    let changes = vec![Change { row: RowId { table, key: key.to_owned() }, fault: Fault::Surplus }];
    Step { unit: crate::nb::rows::unit(key), operations, changes, linked_units: with }
}

/// The unit of a row that loses a reference but is still wanted, because another row will refer to it. Both changes
/// must be in one transaction, or the database would delete the row in between.
fn unit_of_moved_row<'a>(
    wanted: &DesiredKeys<'_>,
    actual: &ActualRows<'a>,
    table: Table,
    uuid: Uuid,
) -> Option<&'a str> {
    let key = actual.key(table, uuid).filter(|key| wanted.contains(&(table, *key)))?;
    Some(crate::nb::rows::unit(key))
}

/// Our rows with a strong reference to a row.
fn referring_rows<'a>(actual: &ActualRows<'a>, table: Table, uuid: Uuid) -> Vec<(Table, &'a str, Uuid)> {
    let referring_columns = |holder: Table| -> Vec<&'static str> {
        let strong = |kind: Kind| kind == Kind::Refs(table, RefType::Strong);
        holder.columns().iter().filter(|column| strong(column.kind)).map(|column| column.name).collect()
    };
    let tables: BTreeMap<Table, Vec<&str>> = Table::ALL
        .iter()
        .map(|holder| (*holder, referring_columns(*holder)))
        .filter(|(_, columns)| !columns.is_empty())
        .collect();
    if tables.is_empty() {
        return Vec::new();
    }
    let as_referrer = |(holder, key, actual_row): (Table, &'a str, ActualRow<'a>)| {
        let columns = tables.get(&holder)?;
        let mut references = columns.iter().filter_map(|name| actual_row.column(name)).flat_map(value::Datum::uuids);
        references.any(|found| found == uuid).then_some((holder, key, actual_row.uuid))
    };
    let mut found: Vec<_> = actual.iter().chain(actual.duplicates()).filter_map(as_referrer).collect();
    found.sort_unstable();
    found
}
