//! The real northbound database, through an OVSDB session.

use std::sync::Arc;

use async_trait::async_trait;
use uuid::Uuid;

use super::{Northbound, Release, RowSource, Snapshot};
use crate::Error;
use crate::monitor::Monitor;
use crate::nb::Table;
use crate::ovsdb::op::{OpResult, Operation};
use crate::ovsdb::value::{Name, Row};
use crate::session::{Counts, Remote, Session, SessionOptions, Status, Tls};
use crate::tables::{MonitorTable, Tables};

/// The database's name.
const DATABASE: &str = "OVN_Northbound";
/// The table with one row, where northd writes its version.
const GLOBAL_TABLE: &str = "NB_Global";

/// A connection to a real northbound database, with a replica of its tables.
#[derive(Debug)]
pub struct LiveNorthbound {
    session: Session,
    monitor: Monitor,
}

impl LiveNorthbound {
    /// Starts to connect in the background, and reconnects as needed. In a clustered database only the leader is used.
    ///
    /// # Errors
    /// `remotes`, the addresses of the database servers, is empty, or an address requires TLS and `tls` is `None`.
    pub fn connect(remotes: Vec<Remote>, tls: Option<Tls>) -> Result<Self, Error> {
        let column_names =
            |table: &Table| table.columns().iter().map(|column| Name::from(column.name)).collect::<Vec<_>>();
        let required_columns = Table::ALL.iter().map(|table| (table.name().into(), column_names(table))).collect();
        let options = SessionOptions { leader_only: true, tls, required_columns, ..SessionOptions::new(DATABASE) };
        let session = Session::connect(remotes, options)?;
        // Monitor all rows, not only those that are tagged as belonging to this cluster: a row whose tag was removed
        // must still be found.
        let to_monitor_table = |table: &Table| MonitorTable {
            table: table.name().into(),
            columns: column_names(table),
            where_: Vec::new(),
        };
        let global_table = MonitorTable::new(GLOBAL_TABLE, &["options"]);
        let monitor = session.monitor(Table::ALL.iter().map(to_monitor_table).chain([global_table]).collect());
        Ok(LiveNorthbound { session, monitor })
    }

    /// Returns the counters of the session's traffic with the database.
    pub fn traffic_counts(&self) -> Counts {
        self.session.traffic_counts()
    }

    fn version(&self) -> Option<u64> {
        self.monitor.current_tables().map(|tables| tables.generation())
    }
}

fn northd_release(tables: &Tables) -> Option<Release> {
    let global = tables.table(GLOBAL_TABLE).values().next()?;
    Release::parse(global.get("options")?.get("northd_internal_version")?)
}

impl RowSource for Tables {
    fn for_each_row<'a>(&'a self, table: Table, visit: &mut dyn FnMut(Uuid, &'a Row)) {
        for (uuid, row) in self.table(table.name()) {
            visit(*uuid, row);
        }
    }
}

#[async_trait]
impl Northbound for LiveNorthbound {
    fn snapshot(&self) -> Result<Snapshot, Error> {
        match self.monitor.current_tables() {
            Some(tables) => Ok(Snapshot {
                version: tables.generation(),
                // The session numbers its successive connections to the database, which it calls links.
                link_number: tables.link_number(),
                northd_release: northd_release(&tables),
                tables: tables as Arc<dyn RowSource>,
            }),
            None => {
                let why = match &*self.session.status().borrow() {
                    Status::Down { why } if why.is_empty() => "there is no connection yet".to_owned(),
                    Status::Down { why } => why.clone(),
                    Status::Up { remote, .. } => format!("{remote} has not sent its rows yet"),
                };
                Err(Error::NotSent { database: DATABASE.into(), why })
            }
        }
    }

    async fn transact(&self, snapshot: &Snapshot, operations: Vec<Operation>) -> Result<Vec<OpResult>, Error> {
        self.session.transact_on_link(snapshot.link_number, operations).await
    }

    async fn changed(&self, version: Option<u64>) {
        let mut generations = self.monitor.watch_generation();
        let mut status = self.session.status();
        loop {
            generations.borrow_and_update();
            status.borrow_and_update();
            if self.version() != version {
                return;
            }
            // The channels cannot close: their senders live as long as `self.session`.
            tokio::select! {
                _ = generations.changed() => {}
                _ = status.changed() => {}
            }
        }
    }
}
