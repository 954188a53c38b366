//! Compares one column of a row in the OVN northbound database with its desired value, and plans the changes. A row is
//! "managed" if it has Basalt's tag. A unit is the object that a row belongs to, such as a network or an ACL.
//!
//! A `Row` is a desired row, and an `ActualRow` is a row in the database. Desired rows have no UUIDs: each has a key, a
//! text that Basalt chooses, by which other desired rows refer to it.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use super::ReferenceResolver;
use crate::nb::actual::ActualRow;
use crate::nb::{Column, Kind, RefType, Row, Table, Value};
use crate::ovsdb::op::Mutation;
use crate::ovsdb::value::{Atom, Datum};

/// Maps with more entries than this are updated entry by entry.
const LARGE_MAP_SIZE: usize = 16;

/// Changes to the references in a column.
#[derive(Debug, Default)]
pub(super) struct ReferenceChanges<'a> {
    pub(super) mutations: Vec<Mutation>,
    /// Units of the new rows that the column will refer to.
    pub(super) units: BTreeSet<&'a str>,
    /// Managed rows that lose their strong reference from this column.
    pub(super) surplus_rows: Vec<Uuid>,
}

/// The value of a column in a new row, and the units of the new rows that it refers to.
pub(super) fn initial_value<'a>(
    row: &'a Row,
    column: Column,
    resolver: &ReferenceResolver<'a>,
) -> (Datum, BTreeSet<&'a str>) {
    let mut units = BTreeSet::new();
    let Kind::Refs(table, _) = column.kind else {
        let value = match row.value(column.name) {
            Some(Value::Plain(datum)) => Some(datum.clone()),
            Some(Value::Refs(_)) | None => None,
        };
        return (value.unwrap_or_else(|| column.kind.default_datum()), units);
    };
    let atoms = row.refs(column.name).filter_map(|key| resolver.resolve(table, key, &mut units));
    (Datum::Set(atoms.collect()), units)
}

/// Plans the change of a column without references: either a new value, or mutations. `None` if the column already
/// matches.
pub(super) fn plain_changes(
    row: &Row,
    column: Column,
    actual_row: ActualRow<'_>,
) -> Option<(Option<Datum>, Vec<Mutation>)> {
    let actual = actual_row.column(column.name);
    let default;
    let desired = match row.value(column.name) {
        Some(Value::Plain(datum)) => datum,
        // Most columns of most rows have no desired value and already hold the default, so this arm avoids allocating.
        Some(Value::Refs(_)) | None if actual.is_some_and(|datum| column.kind.is_default(datum)) => return None,
        Some(Value::Refs(_)) | None => {
            default = column.kind.default_datum();
            &default
        }
    };
    match (actual, desired) {
        (Some(actual), desired) if actual == desired => None,
        (Some(Datum::Map(actual)), Datum::Map(desired)) if desired.len() > LARGE_MAP_SIZE => {
            Some((None, map_mutations(column, actual, desired)))
        }
        (Some(_) | None, desired) => Some((Some(desired.clone()), Vec::new())),
    }
}

fn map_mutations(column: Column, actual: &BTreeMap<Atom, Atom>, desired: &BTreeMap<Atom, Atom>) -> Vec<Mutation> {
    let stale_keys: BTreeSet<Atom> =
        actual.iter().filter(|(k, v)| desired.get(k) != Some(v)).map(|(k, _)| k.clone()).collect();
    let new_entries: BTreeMap<Atom, Atom> =
        desired.iter().filter(|(k, v)| actual.get(k) != Some(v)).map(|(k, v)| (k.clone(), v.clone())).collect();
    let mut mutations = Vec::new();
    if !stale_keys.is_empty() {
        mutations.push(Mutation::delete(column.name, Datum::Set(stale_keys)));
    }
    if !new_entries.is_empty() {
        mutations.push(Mutation::insert(column.name, Datum::Map(new_entries)));
    }
    mutations
}

/// Adds and removes references to managed rows. References to other rows stay, unless the column can hold only one
/// reference.
pub(super) fn reference_changes<'a>(
    row: &'a Row,
    column: Column,
    table: Table,
    ref_type: RefType,
    actual_row: ActualRow<'_>,
    resolver: &ReferenceResolver<'a>,
) -> ReferenceChanges<'a> {
    // The UUIDs come from an ordered set, so they are sorted for the binary search below.
    let actual: Vec<Uuid> = actual_row.column(column.name).into_iter().flat_map(Datum::uuids).collect();
    let mut is_desired = vec![false; actual.len()];
    let mut changes = ReferenceChanges::default();
    let mut to_add = BTreeSet::new();
    for key in row.refs(column.name) {
        let Some(atom) = resolver.resolve(table, key, &mut changes.units) else { continue };
        match atom.as_uuid().and_then(|uuid| actual.binary_search(&uuid).ok()) {
            Some(index) => is_desired[index] = true,
            None => drop(to_add.insert(atom)),
        }
    }
    let is_managed = |uuid: Uuid| resolver.actual.key(table, uuid).is_some();
    let surplus_uuid =
        |(uuid, is_desired): (&Uuid, &bool)| (!is_desired && (column.is_single || is_managed(*uuid))).then_some(*uuid);
    let to_remove: BTreeSet<Uuid> = actual.iter().zip(&is_desired).filter_map(surplus_uuid).collect();
    if ref_type == RefType::Strong {
        changes.surplus_rows = to_remove.iter().copied().filter(|uuid| is_managed(*uuid)).collect();
    }
    if !to_remove.is_empty() {
        changes.mutations.push(Mutation::delete(column.name, Datum::set(to_remove)));
    }
    if !to_add.is_empty() {
        changes.mutations.push(Mutation::insert(column.name, Datum::Set(to_add)));
    }
    changes
}

impl<'a> ReferenceResolver<'a> {
    /// Returns a reference to the row with this key. For an existing row, the reference is its UUID. For a new row, it
    /// is the row's temporary name in the transaction, and the row's unit is added to `units`.
    fn resolve(&self, table: Table, key: &'a str, units: &mut BTreeSet<&'a str>) -> Option<Atom> {
        if let Some(uuid) = self.actual.uuid(table, key) {
            return Some(Atom::Uuid(uuid));
        }
        let name = self.new_rows.get(&(table, key))?;
        units.insert(crate::nb::rows::unit(key));
        Some(Atom::Named(name.clone()))
    }
}
