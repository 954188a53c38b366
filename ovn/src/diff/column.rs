//! Compares one column, and plans the changes to it.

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
    /// Our rows that lose their strong reference from this column.
    pub(super) surplus: Vec<Uuid>,
}

/// The value of a column in a new row, and the units of the new rows that it refers to.
pub(super) fn initial_value<'a>(
    row: &'a Row,
    column: Column,
    names: &ReferenceResolver<'a>,
) -> (Datum, BTreeSet<&'a str>) {
    let mut units = BTreeSet::new();
    let Kind::Refs(table, _) = column.kind else {
        let value = match row.value(column.name) {
            Some(Value::Plain(datum)) => Some(datum.clone()),
            Some(Value::Refs(_)) | None => None,
        };
        return (value.unwrap_or_else(|| column.kind.default_datum()), units);
    };
    let atoms = row.refs(column.name).filter_map(|key| names.resolve(table, key, &mut units));
    (Datum::Set(atoms.collect()), units)
}

/// The new value of a column, or the mutations that change it; `None` if it already matches.
pub(super) fn plain_changes(
    row: &Row,
    column: Column,
    actual_row: ActualRow<'_>,
) -> Option<(Option<Datum>, Vec<Mutation>)> {
    let actual = actual_row.column(column.name);
    let default;
    let wanted = match row.value(column.name) {
        Some(Value::Plain(datum)) => datum,
        // The case for most columns of most rows, so it must not allocate.
        Some(Value::Refs(_)) | None if actual.is_some_and(|datum| column.kind.is_default(datum)) => return None,
        Some(Value::Refs(_)) | None => {
            default = column.kind.default_datum();
            &default
        }
    };
    match (actual, wanted) {
        (Some(actual), wanted) if actual == wanted => None,
        (Some(Datum::Map(actual)), Datum::Map(wanted)) if wanted.len() > LARGE_MAP_SIZE => {
            Some((None, map_mutations(column, actual, wanted)))
        }
        (Some(_) | None, wanted) => Some((Some(wanted.clone()), Vec::new())),
    }
}

fn map_mutations(column: Column, actual: &BTreeMap<Atom, Atom>, wanted: &BTreeMap<Atom, Atom>) -> Vec<Mutation> {
    let old: BTreeSet<Atom> = actual.iter().filter(|(k, v)| wanted.get(k) != Some(v)).map(|(k, _)| k.clone()).collect();
    let new: BTreeMap<Atom, Atom> =
        wanted.iter().filter(|(k, v)| actual.get(k) != Some(v)).map(|(k, v)| (k.clone(), v.clone())).collect();
    let mut mutations = Vec::new();
    if !old.is_empty() {
        mutations.push(Mutation::delete(column.name, Datum::Set(old)));
    }
    if !new.is_empty() {
        mutations.push(Mutation::insert(column.name, Datum::Map(new)));
    }
    mutations
}

/// Adds and removes references to our own rows. References to others stay, unless the column can hold only one.
pub(super) fn reference_changes<'a>(
    row: &'a Row,
    column: Column,
    table: Table,
    ref_type: RefType,
    actual_row: ActualRow<'_>,
    names: &ReferenceResolver<'a>,
) -> ReferenceChanges<'a> {
    // Sorted, as sets of atoms are.
    let actual: Vec<Uuid> = actual_row.column(column.name).into_iter().flat_map(Datum::uuids).collect();
    let mut kept = vec![false; actual.len()];
    let mut found = ReferenceChanges::default();
    let mut add = BTreeSet::new();
    for key in row.refs(column.name) {
        let Some(atom) = names.resolve(table, key, &mut found.units) else { continue };
        match atom.as_uuid().and_then(|uuid| actual.binary_search(&uuid).ok()) {
            Some(at) => kept[at] = true,
            None => drop(add.insert(atom)),
        }
    }
    let is_ours = |uuid: Uuid| names.actual.key(table, uuid).is_some();
    let unwanted = |(uuid, kept): (&Uuid, &bool)| (!kept && (column.is_single || is_ours(*uuid))).then_some(*uuid);
    let drop: BTreeSet<Uuid> = actual.iter().zip(&kept).filter_map(unwanted).collect();
    if ref_type == RefType::Strong {
        found.surplus = drop.iter().copied().filter(|uuid| is_ours(*uuid)).collect();
    }
    if !drop.is_empty() {
        found.mutations.push(Mutation::delete(column.name, Datum::set(drop)));
    }
    if !add.is_empty() {
        found.mutations.push(Mutation::insert(column.name, Datum::Set(add)));
    }
    found
}

impl<'a> ReferenceResolver<'a> {
    /// The reference to the row with a key. If the row is new, its unit is added to `units`.
    fn resolve(&self, table: Table, key: &'a str, units: &mut BTreeSet<&'a str>) -> Option<Atom> {
        if let Some(uuid) = self.actual.uuid(table, key) {
            return Some(Atom::Uuid(uuid));
        }
        let name = self.new_rows.get(&(table, key))?;
        units.insert(crate::nb::rows::unit(key));
        Some(Atom::Named(name.clone()))
    }
}
