//! The interface through which the leader's network controller reads and writes the OVN northbound database.

// The real database, through an OVSDB session.
mod live;

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use uuid::Uuid;

use crate::nb::{ActualRows, Table};
use crate::ovsdb::op::{OpResult, Operation};
use crate::ovsdb::value::{Datum, Row};
use crate::{Error, marker};

pub use live::LiveNorthbound;

/// The tables of one snapshot of the database.
pub trait RowSource: Send + Sync + fmt::Debug {
    /// Calls `visit` with each row of a table.
    fn for_each_row<'a>(&'a self, table: Table, visit: &mut dyn FnMut(Uuid, &'a Row));
}

/// A release of OVN: its year and month.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release(pub u16, pub u16);

impl Release {
    /// The first release that can bind a port to several chassis.
    pub const FIRST_WITH_MULTI_CHASSIS: Release = Release(22, 6);

    /// Parses the version that northd writes to the database: `22.03.0-20.21.0-58.3`.
    fn parse(version: &str) -> Option<Self> {
        let mut numbers = version.split('.').map(|number| number.parse().ok());
        Some(Release(numbers.next()??, numbers.next()??))
    }
}

/// An immutable snapshot of the database. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Snapshot {
    /// The version to pass to [`Northbound::changed`].
    pub version: u64,
    /// The number of the connection over which the snapshot was received.
    pub link_number: u64,
    /// The release of the northd that reads the database, if known.
    pub northd_release: Option<Release>,
    pub tables: Arc<dyn RowSource>,
}

impl Snapshot {
    /// Returns an index of the rows that exist in the database and belong to the given Basalt cluster.
    pub fn actual_rows(&self, cluster_id: Uuid) -> ActualRows<'_> {
        let mut actual = ActualRows::new(cluster_id);
        for table in Table::ALL {
            self.tables.for_each_row(*table, &mut |uuid, row| actual.add(*table, uuid, row));
        }
        actual
    }

    /// Returns the leader marker of a Basalt cluster: the row that records the Raft term of the leader that writes to
    /// the database. The marker is stored as an address set.
    pub fn leader_marker(&self, cluster_id: Uuid) -> Option<&Row> {
        let name = marker::name(cluster_id);
        let mut marker_row = None;
        self.tables.for_each_row(Table::AddressSet, &mut |_, row| {
            if row.get("name").and_then(Datum::as_str) == Some(name.as_str()) {
                marker_row = Some(row);
            }
        });
        marker_row
    }
}

/// The northbound database. A snapshot may not yet include a transaction that has just finished;
/// [`Northbound::changed`] waits until there is a newer one.
#[async_trait]
pub trait Northbound: Send + Sync + fmt::Debug {
    /// The current rows, or why they are not available.
    fn snapshot(&self) -> Result<Snapshot, Error>;

    /// Executes a transaction that was planned from `snapshot`. If the future is dropped, the outcome is unknown.
    async fn transact(&self, snapshot: &Snapshot, operations: Vec<Operation>) -> Result<Vec<OpResult>, Error>;

    /// Waits until the snapshot has another version than `version`; `None` waits for any snapshot. Cancel-safe.
    async fn changed(&self, version: Option<u64>);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_ordered() {
        let before = Release::parse("22.03.0-20.21.0-58.3").unwrap();
        assert!(before == Release(22, 3) && before < Release::FIRST_WITH_MULTI_CHASSIS);
        assert!(Release::parse("23.03.1-20.27.0-70.6").unwrap() > Release::FIRST_WITH_MULTI_CHASSIS);
        assert_eq!((Release::parse(""), Release::parse("main")), (None, None));
    }
}
