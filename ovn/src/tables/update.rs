//! The updates that an OVSDB server sends to a monitor: the newer form (`update2`, `update3`) with differences, and the
//! older form with whole rows.

use std::collections::BTreeMap;

use serde::Deserialize;
use uuid::Uuid;

use crate::ovsdb::value::{Name, Row};

/// Changes by table and row.
#[derive(Debug, Default, Deserialize)]
#[serde(transparent)]
pub(crate) struct Updates(pub(super) BTreeMap<Name, BTreeMap<Uuid, Change>>);

/// A change to a row. Whole rows omit columns that have their default value.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Change {
    Initial(Row),
    Insert(Row),
    Delete(()),
    /// Only the differences from the row's previous content.
    Modify(Row),
}

/// The older form of [`Updates`].
#[derive(Debug, Default, Deserialize)]
#[serde(transparent)]
pub(crate) struct OldUpdates(pub(crate) BTreeMap<Name, BTreeMap<Uuid, OldChange>>);

/// The new content of a row; `None` if it was deleted.
#[derive(Debug, Deserialize)]
pub(crate) struct OldChange {
    pub(crate) new: Option<Row>,
}

impl From<OldUpdates> for Updates {
    fn from(old_updates: OldUpdates) -> Self {
        let convert_change = |change: OldChange| match change.new {
            Some(row) => Change::Insert(row),
            None => Change::Delete(()),
        };
        let convert_rows =
            |rows: BTreeMap<Uuid, OldChange>| rows.into_iter().map(|(id, c)| (id, convert_change(c))).collect();
        Updates(old_updates.0.into_iter().map(|(table, changes)| (table, convert_rows(changes))).collect())
    }
}
