//! The fake northbound database's checks and garbage collection at the end of a transaction.

use std::collections::BTreeSet;

use uuid::Uuid;

use super::Tables;
use crate::nb::{Kind, RefType, Table};
use crate::ovsdb::value::{Atom, Datum, Row};

/// Checks references, deletes unreferenced rows, then checks names. The order matters: the references of a row
/// must be valid even if the row itself is unreferenced, and is therefore about to be deleted.
pub(super) fn commit(tables: &mut Tables) -> Result<(), String> {
    for (table, uuid) in strongly_referenced(tables) {
        if !exists(tables, table, uuid) {
            return Err(format!("referential integrity violation: {} {uuid} is still referenced", table.name()));
        }
    }
    loop {
        let referenced_rows = strongly_referenced(tables);
        let mut has_deleted = false;
        // Only the rows of root tables exist without being referenced.
        for (table, rows) in tables.iter_mut().filter(|(table, _)| !table.is_root()) {
            let count_before = rows.len();
            rows.retain(|uuid, _| referenced_rows.contains(&(*table, *uuid)));
            has_deleted |= rows.len() != count_before;
        }
        if !has_deleted {
            break;
        }
    }
    drop_dangling_weak(tables);
    check_unique_names(tables)
}

/// All references in a row, each with the table and the UUID of the row that it points to.
fn references(table: Table, row: &Row) -> impl Iterator<Item = (Table, RefType, Uuid)> {
    table.columns().iter().flat_map(move |column| {
        let (target_table, ref_type) = match column.kind {
            Kind::Refs(target_table, ref_type) => (target_table, ref_type),
            Kind::Text | Kind::Integer | Kind::Boolean | Kind::Set | Kind::Map => (table, RefType::Weak),
        };
        let datum = if matches!(column.kind, Kind::Refs(..)) { row.get(column.name) } else { None };
        datum.into_iter().flat_map(Datum::uuids).map(move |uuid| (target_table, ref_type, uuid))
    })
}

fn strongly_referenced(tables: &Tables) -> BTreeSet<(Table, Uuid)> {
    let rows = tables.iter().flat_map(|(table, rows)| rows.values().map(move |row| (*table, row)));
    let all_references = rows.flat_map(|(table, row)| references(table, row));
    all_references
        .filter(|(_, ref_type, _)| *ref_type == RefType::Strong)
        .map(|(target_table, _, uuid)| (target_table, uuid))
        .collect()
}

fn exists(tables: &Tables, table: Table, uuid: Uuid) -> bool {
    tables.get(&table).is_some_and(|rows| rows.contains_key(&uuid))
}

fn drop_dangling_weak(tables: &mut Tables) {
    let existing_rows: BTreeSet<(Table, Uuid)> =
        tables.iter().flat_map(|(table, rows)| rows.keys().map(move |uuid| (*table, *uuid))).collect();
    for (table, rows) in tables.iter_mut() {
        for column in table.columns() {
            let Kind::Refs(target_table, RefType::Weak) = column.kind else { continue };
            for row in rows.values_mut() {
                if let Some(Datum::Set(set)) = row.get_mut(column.name) {
                    set.retain(|atom| atom.as_uuid().is_some_and(|uuid| existing_rows.contains(&(target_table, uuid))));
                }
            }
        }
    }
}

fn check_unique_names(tables: &Tables) -> Result<(), String> {
    for (table, rows) in tables.iter().filter(|(table, _)| table.has_unique_name()) {
        let mut names = BTreeSet::new();
        for name in
            rows.values().filter_map(|row| row.get("name")).filter_map(Datum::only_atom).filter_map(Atom::as_str)
        {
            if !names.insert(name) {
                return Err(format!("constraint violation: two rows of {} are called {name}", table.name()));
            }
        }
    }
    Ok(())
}
