//! The leader marker: a northbound row that records the Raft term of the leader that writes to the database. Each
//! transaction of a leader begins with a `wait` for its own term in this row, so the late transactions of a former
//! leader are refused.
//!
//! ```text
//!  stored term   action of the leader of term 5
//!  no marker     inserts the marker; if two leaders do so, the second insert fails, because the name must be unique
//!  3             waits for 3 and updates the marker to 5; from then on, the leader of term 3 is refused
//!  5             leaves the marker unchanged, and writes its transactions
//!  7             writes nothing, because a later leader has replaced it
//! ```
//! The marker is an address set without addresses. northd copies it to the southbound database, but no rule uses it.

use std::collections::BTreeMap;

use uuid::Uuid;

use crate::nb::Table;
use crate::nb::rows::{KEY_TAG, MARKER_KEY, OWNER_TAG};
use crate::ovsdb::op::{Condition, Operation, Until};
use crate::ovsdb::value::{Datum, Row};

const TERM_KEY: &str = "basalt_term";

/// Which Raft term holds the marker, relative to the caller's term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MarkerStatus {
    /// The caller's term.
    Ours,
    /// An earlier term, or none.
    Free,
    /// A later term, with its number.
    LaterTerm(u64),
}

/// The name of a cluster's marker.
pub fn name(cluster_id: Uuid) -> String {
    format!("basalt_leader_{}", cluster_id.simple())
}

/// Returns the marker's `external_ids`: the cluster that owns the row, the row's key, and the term.
fn external_ids(cluster_id: Uuid, term: u64) -> Datum {
    let entries = [(OWNER_TAG, cluster_id.to_string()), (KEY_TAG, MARKER_KEY.to_owned()), (TERM_KEY, term.to_string())];
    Datum::map(entries)
}

/// Compares the term in `marker` with `term`. An unreadable marker counts as free.
pub fn status_for_term(cluster_id: Uuid, term: u64, marker: Option<&Row>) -> MarkerStatus {
    let ids = marker.and_then(|row| row.get("external_ids"));
    let stored_term: Option<u64> = ids.and_then(|ids| ids.get(TERM_KEY)).and_then(|text| text.parse().ok());
    match stored_term {
        Some(stored_term) if stored_term > term => MarkerStatus::LaterTerm(stored_term),
        Some(_) if ids == Some(&external_ids(cluster_id, term)) => MarkerStatus::Ours,
        Some(_) | None => MarkerStatus::Free,
    }
}

/// An operation that fails its transaction unless the marker holds this term.
pub fn guard_operation(cluster_id: Uuid, term: u64) -> Operation {
    Operation::Wait {
        table: Table::AddressSet.name().into(),
        where_: vec![Condition::equal("name", name(cluster_id))],
        columns: vec!["external_ids".into()],
        until: Until::Equal,
        rows: vec![BTreeMap::from([("external_ids".into(), external_ids(cluster_id, term))])],
        timeout: 0,
    }
}

/// The transaction that writes `term` to the marker, so that the transactions of earlier terms are refused. `marker` is
/// the current row.
pub fn claim_operations(cluster_id: Uuid, term: u64, marker: Option<&Row>) -> Vec<Operation> {
    let table = Table::AddressSet.name();
    let ids = ("external_ids".into(), external_ids(cluster_id, term));
    let Some(marker) = marker else {
        return vec![Operation::insert(table, BTreeMap::from([("name".into(), name(cluster_id).into()), ids]))];
    };
    let where_ = vec![Condition::equal("name", name(cluster_id))];
    let stored_ids = marker.get("external_ids").cloned().unwrap_or_else(|| Datum::Map(BTreeMap::new()));
    vec![
        Operation::Wait {
            table: table.into(),
            where_: where_.clone(),
            columns: vec!["external_ids".into()],
            until: Until::Equal,
            rows: vec![BTreeMap::from([("external_ids".into(), stored_ids)])],
            timeout: 0,
        },
        Operation::Update { table: table.into(), where_, row: BTreeMap::from([ids]) },
    ]
}
