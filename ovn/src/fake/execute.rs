//! Executes the operations of a transaction on the fake northbound database, in order. The module `commit` then checks
//! the result as a whole.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use super::Tables;
use crate::nb::{Kind, Table};
use crate::ovsdb::op::{Condition, Function, Mutation, Mutator, OpResult, Operation, Until};
use crate::ovsdb::value::{Atom, Datum, Row};

/// Returns the result of each operation, or the first error. `last_uuid` is the counter from which new rows get their
/// UUIDs.
pub(super) fn run(
    tables: &mut Tables,
    last_uuid: &mut u128,
    operations: &[Operation],
) -> Result<Vec<OpResult>, String> {
    // An operation may refer to a new row by its `uuid-name` before the operation that inserts the row, so the UUIDs of
    // all named rows are assigned first.
    let mut uuids_by_name = BTreeMap::new();
    for operation in operations {
        if let Operation::Insert { uuid_name: Some(name), .. } = operation {
            *last_uuid += 1;
            if uuids_by_name.insert(name.as_str(), Uuid::from_u128(*last_uuid)).is_some() {
                return Err(format!("duplicate uuid-name: {name}"));
            }
        }
    }
    operations.iter().map(|operation| execute_operation(tables, last_uuid, &uuids_by_name, operation)).collect()
}

type UuidsByName<'a> = BTreeMap<&'a str, Uuid>;

fn execute_operation(
    tables: &mut Tables,
    last_uuid: &mut u128,
    uuids_by_name: &UuidsByName<'_>,
    operation: &Operation,
) -> Result<OpResult, String> {
    match operation {
        Operation::Insert { table, row, uuid_name } => {
            let table = table_named(table)?;
            let uuid = match uuid_name {
                Some(name) => uuids_by_name[name.as_str()],
                None => {
                    *last_uuid += 1;
                    Uuid::from_u128(*last_uuid)
                }
            };
            let mut new_row: Row = table.columns().iter().map(|c| (c.name.into(), c.kind.default_datum())).collect();
            overwrite(table, &mut new_row, row, uuids_by_name)?;
            tables.entry(table).or_default().insert(uuid, new_row);
            Ok(OpResult::Inserted(uuid))
        }
        Operation::Update { table, where_, row } => for_each_matching(tables, table, where_, |table, stored_row| {
            overwrite(table, stored_row, row, uuids_by_name)
        }),
        Operation::Mutate { table, where_, mutations } => {
            for_each_matching(tables, table, where_, |table, stored_row| {
                mutations.iter().try_for_each(|mutation| mutate(table, stored_row, mutation, uuids_by_name))
            })
        }
        Operation::Delete { table, where_ } => {
            let rows = tables.entry(table_named(table)?).or_default();
            let count_before = rows.len();
            rows.retain(|uuid, row| !matches(*uuid, row, where_));
            Ok(OpResult::Count((count_before - rows.len()) as u64))
        }
        Operation::Wait { table, where_, columns, until, rows, .. } => {
            let stored_rows = tables.entry(table_named(table)?).or_default();
            let select_columns =
                |row: &Row| columns.iter().filter_map(|c| Some((c.clone(), row.get(c)?.clone()))).collect();
            let matching_rows: Vec<Row> = stored_rows
                .iter()
                .filter(|(u, row)| matches(**u, row, where_))
                .map(|(_, r)| select_columns(r))
                .collect();
            if (matching_rows == *rows) == (*until == Until::Equal) {
                Ok(OpResult::Done)
            } else {
                Err("timed out: \"wait\" timed out".into())
            }
        }
        Operation::Select { table, where_, .. } => {
            let stored_rows = tables.entry(table_named(table)?).or_default();
            Ok(OpResult::Rows(
                stored_rows.iter().filter(|(u, r)| matches(**u, r, where_)).map(|(_, r)| r.clone()).collect(),
            ))
        }
        Operation::Comment(_) | Operation::Assert(_) => Ok(OpResult::Done),
        Operation::Abort => Err("aborted".into()),
    }
}

fn table_named(name: &str) -> Result<Table, String> {
    Table::ALL.iter().find(|table| table.name() == name).copied().ok_or_else(|| format!("no table named {name}"))
}

fn for_each_matching(
    tables: &mut Tables,
    name: &str,
    where_: &[Condition],
    mut change_row: impl FnMut(Table, &mut Row) -> Result<(), String>,
) -> Result<OpResult, String> {
    let table = table_named(name)?;
    let mut count = 0;
    for (uuid, row) in tables.entry(table).or_default() {
        if matches(*uuid, row, where_) {
            change_row(table, row)?;
            count += 1;
        }
    }
    Ok(OpResult::Count(count))
}

fn matches(uuid: Uuid, row: &Row, where_: &[Condition]) -> bool {
    where_.iter().all(|condition| {
        let id = Datum::from(uuid);
        let stored_value = if &*condition.column == "_uuid" { Some(&id) } else { row.get(&condition.column) };
        match condition.function {
            Function::Equal => stored_value == Some(&condition.value),
            Function::NotEqual => stored_value != Some(&condition.value),
            Function::Includes => stored_value.is_some_and(|stored_value| includes(stored_value, &condition.value)),
            Function::Excludes => stored_value.is_some_and(|stored_value| !includes(stored_value, &condition.value)),
            Function::Less | Function::LessOrEqual | Function::GreaterOrEqual | Function::Greater => false,
        }
    })
}

fn includes(stored: &Datum, part: &Datum) -> bool {
    match (stored, part) {
        (Datum::Set(stored), Datum::Set(part)) => part.is_subset(stored),
        (Datum::Map(stored), Datum::Map(part)) => part.iter().all(|(k, v)| stored.get(k) == Some(v)),
        (Datum::Set(_), Datum::Map(_)) | (Datum::Map(_), Datum::Set(_)) => false,
    }
}

fn overwrite(table: Table, stored_row: &mut Row, row: &Row, uuids_by_name: &UuidsByName<'_>) -> Result<(), String> {
    for (name, datum) in row {
        let datum = resolve_names(datum, uuids_by_name)?;
        check_type(table, name, &datum)?;
        stored_row.insert(name.clone(), datum);
    }
    Ok(())
}

fn mutate(table: Table, stored: &mut Row, mutation: &Mutation, uuids_by_name: &UuidsByName<'_>) -> Result<(), String> {
    let value = resolve_names(&mutation.value, uuids_by_name)?;
    let name = &mutation.column;
    let datum = stored.get_mut(name).ok_or_else(|| format!("no column {name} in {}", table.name()))?;
    match (mutation.mutator, &mut *datum, value) {
        (Mutator::Insert, Datum::Set(stored), Datum::Set(additions)) => stored.extend(additions),
        (Mutator::Insert, Datum::Map(stored), Datum::Map(additions)) => {
            for (key, value) in additions {
                stored.entry(key).or_insert(value);
            }
        }
        (Mutator::Delete, Datum::Set(stored), Datum::Set(removals)) => stored.retain(|atom| !removals.contains(atom)),
        (Mutator::Delete, Datum::Map(stored), Datum::Set(keys)) => stored.retain(|key, _| !keys.contains(key)),
        (Mutator::Delete, Datum::Map(stored), Datum::Map(pairs)) => stored.retain(|k, v| pairs.get(k) != Some(v)),
        (mutator, stored, value) => return Err(format!("{mutator:?} of {value:?} on {stored:?}")),
    }
    check_type(table, name, datum)
}

fn resolve_names(datum: &Datum, uuids_by_name: &UuidsByName<'_>) -> Result<Datum, String> {
    let Datum::Set(atoms) = datum else { return Ok(datum.clone()) };
    let resolve_atom = |atom: &Atom| match atom {
        Atom::Named(name) => uuids_by_name
            .get(name.as_str())
            .map(|u| Atom::Uuid(*u))
            .ok_or_else(|| format!("no inserted row is named {name}")),
        Atom::Integer(_) | Atom::Real(_) | Atom::Boolean(_) | Atom::String(_) | Atom::Uuid(_) => Ok(atom.clone()),
    };
    Ok(Datum::Set(atoms.iter().map(resolve_atom).collect::<Result<BTreeSet<_>, _>>()?))
}

/// Checks that the column can hold this value.
fn check_type(table: Table, name: &str, datum: &Datum) -> Result<(), String> {
    let column = table.column(name).ok_or_else(|| format!("no column {name} in {}", table.name()))?;
    let is_single_atom = |has_type: fn(&Atom) -> bool| datum.only_atom().is_some_and(has_type);
    let is_valid = match column.kind {
        Kind::Text => is_single_atom(|atom| matches!(atom, Atom::String(_))),
        Kind::Integer => is_single_atom(|atom| matches!(atom, Atom::Integer(_))),
        Kind::Boolean => is_single_atom(|atom| matches!(atom, Atom::Boolean(_))),
        Kind::Set => matches!(datum, Datum::Set(_)),
        Kind::Map => matches!(datum, Datum::Map(_)),
        Kind::Refs(..) => match datum {
            Datum::Set(set) => set.iter().all(|a| a.as_uuid().is_some()) && (!column.is_single || set.len() < 2),
            Datum::Map(_) => false,
        },
    };
    if is_valid { Ok(()) } else { Err(format!("{}.{name} cannot hold {datum:?}", table.name())) }
}
