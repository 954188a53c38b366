//! Local replicas of OVSDB tables, kept current across reconnects. In the diagram, `last` is the id of the last
//! transaction that the replica contains.
//!
//! ```text
//! monitor_cond_since(last) --> last unknown: all rows ---------.
//!                          --> last known: changes since then -+--> new Tables (generation + 1) for readers
//! update3 notification (with a new `last`) --------------------'
//! ```
//! Invariants: tables are a consistent snapshot, and advance from the end of one transaction to the end of a later one.
//! Before the first load they are absent, not empty. While the link (the connection to the server) is down, they keep
//! their last contents; [`Tables::link_number`] identifies the link that they came from.

mod feed;
mod update;

use std::collections::BTreeMap;
use std::sync::Arc;

use uuid::Uuid;

use crate::ovsdb::op::Condition;
use crate::ovsdb::value::{Datum, Name, Row};

pub(crate) use feed::{Feed, MonitorMethod};
pub(crate) use update::{OldUpdates, Updates};

/// The part of one table to monitor.
#[derive(Debug, Clone, PartialEq)]
pub struct MonitorTable {
    /// The name of the table. A table that the database does not have is ignored.
    pub table: Name,
    /// The columns; empty for all. Columns that the database does not have are ignored; list required ones in
    /// [`crate::session::SessionOptions::required_columns`].
    pub columns: Vec<Name>,
    /// Selects the rows that meet **any** of the conditions, whereas an OVSDB operation requires all of them. An empty
    /// list selects all rows. Servers before Open vSwitch 2.6 always send all rows.
    pub where_: Vec<Condition>,
}

impl MonitorTable {
    /// Selects the given columns of all rows.
    pub fn new(table: &str, columns: &[&str]) -> Self {
        let columns = columns.iter().map(|c| (*c).into()).collect();
        MonitorTable { table: table.into(), columns, where_: Vec::new() }
    }

    /// Restricts the rows to those that meet this condition or any condition added earlier.
    #[must_use]
    pub fn with_condition(mut self, condition: Condition) -> Self {
        self.where_.push(condition);
        self
    }
}

/// Rows of one table.
pub type Table = BTreeMap<Uuid, Arc<Row>>;

/// All tables of a monitor at one moment.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Tables {
    generation: u64,
    /// The number of the link that the tables came from.
    epoch: u64,
    tables: BTreeMap<Name, Arc<Table>>,
}

static NO_ROWS: Table = Table::new();

impl Tables {
    /// A table's rows. Each has all the requested columns that exist in the database.
    pub fn table(&self, name: &str) -> &Table {
        self.tables.get(name).map_or(&NO_ROWS, Arc::as_ref)
    }

    /// One row.
    pub fn row(&self, table: &str, uuid: Uuid) -> Option<&Arc<Row>> {
        self.table(table).get(&uuid)
    }

    /// The first row of a table that has this value in that column.
    pub fn find(&self, table: &str, column: &str, value: &Datum) -> Option<(Uuid, &Arc<Row>)> {
        self.table(table).iter().find(|(_, row)| row.get(column) == Some(value)).map(|(id, row)| (*id, row))
    }

    /// A counter that increases with each change.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// The number of the link that the tables came from. Each new connection gets a new number, which
    /// [`crate::session::Status::Up`] reports and [`crate::session::Session::transact_on_link`] takes.
    pub fn link_number(&self) -> u64 {
        self.epoch
    }
}
