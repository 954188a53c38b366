//! Compares the northbound rows of one network with the desired ones.
//!
//! Each row that Basalt manages has a key, such as `net7/port/1/eth0`. The part before the first slash names the row's
//! unit: the group of rows, such as those of one network, that is written in one transaction.

use std::collections::BTreeMap;

use super::{Component, Finding, abbreviated_list};
use crate::diff::{Change, Fault, diff};
use crate::nb::rows::unit;
use crate::nb::{ActualRows, Kind, Rows, Table};
use crate::ovsdb::value::Datum;

const REPAIR_REMEDY: &str =
    "the leader repairs this within seconds; if it persists, see `basalt warning list` and the leader's log";

/// Reports the differences between the desired and the actual rows of one unit.
pub fn check_rows(unit_name: &str, desired: &Rows, actual: &ActualRows<'_>) -> Vec<Finding> {
    let mut names_by_fault: BTreeMap<(Fault, Table), Vec<String>> = BTreeMap::new();
    let changes = diff(desired, actual).into_iter().flat_map(|transaction| transaction.changes);
    for Change { row, fault } in changes.filter(|change| change.row.unit() == unit_name) {
        let names = names_by_fault.entry((fault, row.table)).or_default();
        let name = row.key.split_once('/').map_or(row.key.as_str(), |(_, rest)| rest).to_owned();
        if !names.contains(&name) {
            names.push(name);
        }
    }
    let to_finding = |((fault, table), names): ((Fault, Table), Vec<String>)| {
        let fault_text = match fault {
            Fault::Missing => "missing",
            Fault::Altered => "altered",
            Fault::WrongReference => "incorrectly linked to other rows",
            Fault::Surplus => "left over",
        };
        let problem = format!("rows of {} are {fault_text}: {}", table.name(), abbreviated_list(&names));
        Finding::error(Component::Northbound, problem, REPAIR_REMEDY)
    };
    names_by_fault.into_iter().map(to_finding).chain(foreign_row_findings(unit_name, actual)).collect()
}

/// Reports rows that other clients have attached to Basalt's rows. Basalt leaves them unchanged, but they may affect
/// packets.
fn foreign_row_findings(unit_name: &str, actual: &ActualRows<'_>) -> Vec<Finding> {
    let mut foreign_counts: BTreeMap<(Table, String, &'static str), usize> = BTreeMap::new();
    for (table, key, actual_row) in actual.iter().filter(|(_, key, _)| unit(key) == unit_name) {
        for column in table.columns() {
            let Kind::Refs(target_table, _) = column.kind else { continue };
            let refs = actual_row.column(column.name).into_iter().flat_map(Datum::uuids);
            // Only Basalt's own rows have a key.
            let count = refs.filter(|uuid| actual.key(target_table, *uuid).is_none()).count();
            if count > 0 {
                let name = actual_row.column("name").and_then(Datum::as_str).unwrap_or(key).to_owned();
                *foreign_counts.entry((target_table, name, column.name)).or_default() += count;
            }
        }
    }
    let to_finding = |((target_table, parent_name, column), count): ((Table, String, &str), usize)| {
        let problem =
            format!("{count} rows of {} in {column} of {parent_name} were created externally", target_table.name());
        Finding::note(
            Component::Northbound,
            problem,
            "they are left unchanged; check them with ovn-nbctl if packets are lost",
        )
    };
    foreign_counts.into_iter().map(to_finding).collect()
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::super::Severity;
    use super::*;
    use crate::nb::rows::{KEY_TAG, OWNER_TAG};
    use crate::ovsdb::value::{Name, Row};

    /// The id with which this cluster tags its rows.
    const CLUSTER_ID: Uuid = Uuid::from_u128(7);

    /// Returns a row that is tagged as Basalt's. As in a database, the columns not in `columns` have their defaults.
    fn tagged_row(table: Table, key: &str, columns: &[(&'static str, Datum)]) -> Row {
        let ids = Datum::map([(OWNER_TAG, CLUSTER_ID.to_string()), (KEY_TAG, key.to_owned())]);
        let mut row: Row = table.columns().iter().map(|c| (Name::from(c.name), c.kind.default_datum())).collect();
        row.extend(columns.iter().map(|(name, datum)| (Name::from(*name), datum.clone())));
        row.insert(Name::from("external_ids"), ids);
        row
    }

    fn desired() -> Rows {
        let mut rows = Rows::new(CLUSTER_ID);
        rows.add(Table::LogicalSwitch, "net7/ls-int").set_text("name", "sw").add_reference("ports", "net7/port/1/eth0");
        rows.add(Table::LogicalSwitchPort, "net7/port/1/eth0").set_text("name", "p1");
        rows.add(Table::LogicalSwitch, "net8/ls-int").set_text("name", "other");
        rows
    }

    #[test]
    fn missing_and_foreign_rows_are_reported() {
        let desired = desired();
        let port = Uuid::from_u128(2);
        let foreign_port = Uuid::from_u128(3);
        let switch =
            |ports: Datum| tagged_row(Table::LogicalSwitch, "net7/ls-int", &[("name", "sw".into()), ("ports", ports)]);
        let row = tagged_row(Table::LogicalSwitchPort, "net7/port/1/eth0", &[("name", "p1".into())]);
        let find = |switch: &Row, has_port: bool| {
            let mut actual = ActualRows::new(CLUSTER_ID);
            actual.add(Table::LogicalSwitch, Uuid::from_u128(1), switch);
            if has_port {
                actual.add(Table::LogicalSwitchPort, port, &row);
            }
            check_rows("net7", &desired, &actual)
        };
        assert_eq!(find(&switch(Datum::set([port])), true), [], "another network's row is not this one's");
        let missing = find(&switch(Datum::empty()), false);
        assert!(
            missing.iter().any(|f| f.problem == "rows of Logical_Switch_Port are missing: port/1/eth0"),
            "{missing:?}"
        );
        let foreign = find(&switch(Datum::set([port, foreign_port])), true);
        assert_eq!(foreign.len(), 1, "{foreign:?}");
        assert!(foreign[0].problem.starts_with("1 rows of Logical_Switch_Port in ports of sw"), "{foreign:?}");
        assert_eq!(foreign[0].severity, Severity::Note);
    }
}
