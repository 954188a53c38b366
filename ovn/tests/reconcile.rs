//! Tests the reconciler with an in-memory database: random networks, random damage to the rows, and one pass to repair
//! them.
#![allow(clippy::unwrap_used)]

mod harm;
pub(crate) mod world;

use std::collections::{BTreeMap, BTreeSet};

use basalt_ovn::diff::{Transaction, diff};
use basalt_ovn::fake::{FakeNorthbound, Tables};
use basalt_ovn::nb::rows::KEY_TAG;
use basalt_ovn::nb::{ActualRows, Kind, RefType, RowId, Rows, Table, Value};
use basalt_ovn::northbound::RowSource;
use basalt_ovn::ovsdb::value::{Atom, Datum, Row};
use basalt_ovn::topology;
use proptest::prelude::*;
use uuid::Uuid;

use harm::{add_foreign_rows, foreign, harm, ours, rows_of_ours};

const OURS: Uuid = Uuid::from_u128(0xba5a17);
const OTHERS: Uuid = Uuid::from_u128(0xdead);

fn plan(db: &FakeNorthbound, desired: &Rows) -> Vec<Transaction> {
    let tables = db.tables();
    let mut actual = ActualRows::new(OURS);
    for table in Table::ALL {
        tables.for_each_row(*table, &mut |uuid, row| actual.add(*table, uuid, row));
    }
    actual.adopt(desired);
    diff(desired, &actual)
}

/// Returns an error instead of panicking: proptest reports that only for the smallest case, but every panic on the way
/// to it.
fn apply(db: &FakeNorthbound, desired: &Rows) -> Result<(), String> {
    for Transaction { units, operations, .. } in plan(db, desired) {
        db.apply(&operations).map_err(|why| format!("{why}, in the transaction of {}", units.join(" ")))?;
    }
    Ok(())
}

/// 1.5 times the usual number of cases, which is 256 unless `PROPTEST_CASES` is set.
fn config() -> ProptestConfig {
    let usual = ProptestConfig::default();
    ProptestConfig { cases: usual.cases + usual.cases / 2, ..usual }
}

/// Checks that the tables match the desired rows, independently of the planner.
fn check(tables: &Tables, desired: &Rows) -> Result<(), String> {
    let mut found: BTreeMap<RowId, Uuid> = BTreeMap::new();
    for (table, uuid) in rows_of_ours(tables) {
        let key = tables[&table][&uuid]["external_ids"].get(KEY_TAG).unwrap().to_owned();
        let id = RowId { table, key };
        if desired.get(&id).is_some() && !found.contains_key(&id) {
            found.insert(id, uuid);
        } else if !referenced_by_others(tables, table, uuid) {
            return Err(format!("{id:?} is there and not wanted, or twice"));
        }
    }
    for (id, row) in desired.iter() {
        let uuid = found.get(id).ok_or_else(|| format!("{id:?} is missing"))?;
        let held = &tables[&id.table][uuid];
        for column in id.table.columns() {
            let is = &held[column.name];
            let good = match (row.value(column.name), column.kind) {
                (Some(Value::Plain(datum)), _) => is == datum,
                (_, Kind::Refs(to, _)) => {
                    let key = |key: &str| found[&RowId { table: to, key: key.to_owned() }];
                    let want: BTreeSet<Uuid> = row.refs(column.name).map(key).collect();
                    let is: BTreeSet<Uuid> = is.uuids().collect();
                    want.is_subset(&is) && is.difference(&want).all(|uuid| !ours(&tables[&to][uuid]))
                }
                (_, kind) => *is == kind.default_datum(),
            };
            if !good {
                return Err(format!("{id:?} {}: {is:?} instead of {:?}", column.name, row.value(column.name)));
            }
        }
    }
    Ok(())
}

/// Whether a foreign row refers to it, so that it cannot be deleted.
fn referenced_by_others(tables: &Tables, table: Table, uuid: Uuid) -> bool {
    let holders = tables.iter().flat_map(|(holder, rows)| rows.values().map(move |row| (*holder, row)));
    holders.filter(|(_, row)| !ours(row)).any(|(holder, row)| {
        let columns = holder.columns().iter().filter(|c| c.kind == Kind::Refs(table, RefType::Strong));
        columns.flat_map(|c| row[c.name].uuids()).any(|held| held == uuid)
    })
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn one_pass_repairs_everything(
        before in world::facts(),
        after in world::facts(),
        harms in proptest::collection::vec(harm::any_harm(), 0..6),
    ) {
        let db = FakeNorthbound::new();
        add_foreign_rows(&db);
        let theirs = foreign(&db.tables());
        let old = topology::desired_rows(OURS, &before);
        prop_assert_eq!(apply(&db, &old), Ok(()));
        prop_assert_eq!(check(&db.tables(), &old), Ok(()));
        for (serial, by) in harms.iter().enumerate() {
            // The database discards changes that it would refuse.
            let _ = db.modify_externally(|tables| harm(tables, by, serial as u128));
        }
        for desired in [old, topology::desired_rows(OURS, &after)] {
            prop_assert_eq!(apply(&db, &desired), Ok(()));
            prop_assert_eq!(check(&db.tables(), &desired), Ok(()));
            let again: Vec<_> = plan(&db, &desired).into_iter().flat_map(|transaction| transaction.changes).collect();
            prop_assert!(again.is_empty(), "{:?}", again);
        }
        let kept = foreign(&db.tables());
        for row in theirs {
            prop_assert!(kept.contains(&row), "{:?}", row);
        }
    }
}

#[test]
fn a_network_is_one_transaction_and_so_is_a_new_port() {
    let mut facts = world::example();
    let db = FakeNorthbound::new();
    apply(&db, &topology::desired_rows(OURS, &facts)).unwrap();
    assert_eq!(db.transaction_count(), 1);
    let more = world::instance(7, 9);
    facts.networks[0].ports.push(more);
    let next = plan(&db, &topology::desired_rows(OURS, &facts));
    assert_eq!(next.len(), 1, "{next:#?}");
    // The port; the switch and the group that refer to it; its DNS record.
    let names: Vec<_> = next[0].operations.iter().map(|o| (o.name(), o.table().unwrap().to_string())).collect();
    let names: Vec<_> = names.iter().map(|(op, table)| (*op, table.as_str())).collect();
    let wanted =
        [("mutate", "Logical_Switch"), ("insert", "Logical_Switch_Port"), ("update", "DNS"), ("mutate", "Port_Group")];
    assert_eq!(names, wanted);
}

/// Names are unique, and the existing row cannot be deleted because a foreign switch refers to it too.
#[test]
fn a_row_with_another_key_is_found_by_its_name() {
    let desired = topology::desired_rows(OURS, &world::example());
    let db = FakeNorthbound::new();
    apply(&db, &desired).unwrap();
    let port = |tables: &Tables| {
        let named = |row: &Row| row["name"].as_str().is_some_and(|name| name.ends_with("-ls-int-lsp-router"));
        tables[&Table::LogicalSwitchPort].iter().find(|(_, row)| named(row)).map(|(uuid, _)| *uuid).unwrap()
    };
    let before = port(&db.tables());
    db.modify_externally(|tables| {
        let id = rows_of_ours(tables).iter().position(|(_, uuid)| *uuid == before).unwrap();
        harm(tables, &harm::Harm::Rekey(id), 1);
        let ports = Datum::from(Atom::Uuid(before));
        let row = Row::from([("name".into(), "theirs".into()), ("ports".into(), ports)]);
        tables.get_mut(&Table::LogicalSwitch).unwrap().insert(Uuid::from_u128(7), row);
    })
    .unwrap();
    apply(&db, &desired).unwrap();
    assert_eq!(check(&db.tables(), &desired), Ok(()));
    assert_eq!(port(&db.tables()), before);
    assert!(plan(&db, &desired).is_empty());
}

/// Golden test for the rows of one network. `UPDATE_GOLDEN=1` writes the file again.
#[test]
fn rows_of_one_network_match_the_golden_file() {
    let rows = topology::desired_rows(OURS, &world::example());
    let text = world::shown(&rows);
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/reconcile/network.golden");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(path, &text).unwrap();
    }
    assert_eq!(text, std::fs::read_to_string(path).unwrap());
}

/// The tables and columns that we write exist in the installed schema, with the same types.
#[test]
fn columns_match_the_schema() {
    let Ok(text) = std::fs::read_to_string("/usr/share/ovn/ovn-nb.ovsschema") else {
        basalt_facility::skip("reconcile", "no northbound schema is installed (package ovn-common)");
        return;
    };
    let schema: serde_json::Value = serde_json::from_str(&text).unwrap();
    for table in Table::ALL {
        let found = &schema["tables"][table.name()];
        assert!(found.is_object(), "{}", table.name());
        assert_eq!(found["isRoot"].as_bool().unwrap_or_default(), table.is_root(), "{}", table.name());
        let unique = found["indexes"] == serde_json::json!([["name"]]);
        assert_eq!(unique, table.has_unique_name(), "{}", table.name());
        for column in table.columns() {
            let kind = &found["columns"][column.name]["type"];
            let single = kind["max"].is_null();
            let to = &kind["key"]["refTable"];
            let hold = kind["key"]["refType"].as_str().unwrap_or("strong");
            let good = match column.kind {
                Kind::Text => *kind == "string" || kind["key"]["type"] == "string" && kind["min"].is_null(),
                Kind::Integer => kind["key"]["type"] == "integer" && kind["min"].is_null(),
                Kind::Boolean => *kind == "boolean",
                Kind::Set => !kind["min"].is_null() && to.is_null() && kind["value"].is_null(),
                Kind::Map => kind["value"] == "string" || kind["value"]["type"] == "integer",
                Kind::Refs(wanted, RefType::Strong) => *to == wanted.name() && hold == "strong",
                Kind::Refs(wanted, RefType::Weak) => *to == wanted.name() && hold == "weak",
            };
            assert!(good, "{}.{}: {kind}", table.name(), column.name);
            assert!(!column.is_single || single || kind["max"] == 1, "{}.{}", table.name(), column.name);
        }
    }
}
