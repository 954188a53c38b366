//! An in-memory northbound database for tests. It has the properties of the real database that Basalt relies on:
//! transactions are atomic, references point to existing rows, unreferenced rows of non-root tables are deleted, and
//! names are unique where the schema says so. `tests/northbound.rs` compares it with the real database.

mod commit;
mod execute;

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::watch;
use uuid::Uuid;

use crate::nb::Table;
use crate::northbound::{Northbound, RowSource, Snapshot};
use crate::ovsdb::op::{OpResult, Operation};
use crate::ovsdb::value::Row;
use crate::{Error, Refusal};

/// The rows of each table, by UUID.
pub type Tables = BTreeMap<Table, BTreeMap<Uuid, Row>>;

/// How the database responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Availability {
    #[default]
    Up,
    /// The database cannot be reached.
    Down,
    /// Transactions are applied, but their replies are lost.
    LosesReplies,
}

/// The fake database.
#[derive(Debug, Default)]
pub struct FakeNorthbound {
    inner: Mutex<Inner>,
    /// A counter that increases with each change of the rows or of the availability.
    version: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct Inner {
    tables: Tables,
    last_uuid: u128,
    availability: Availability,
    transaction_count: u64,
}

impl FakeNorthbound {
    /// An empty database.
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies a transaction, completely or not at all.
    ///
    /// # Errors
    /// The reason for the refusal, worded as in the real database.
    pub fn apply(&self, operations: &[Operation]) -> Result<Vec<OpResult>, String> {
        let mut inner = self.inner.lock();
        let mut new_tables = inner.tables.clone();
        let mut last_uuid = inner.last_uuid;
        let results = execute::run(&mut new_tables, &mut last_uuid, operations)?;
        commit::commit(&mut new_tables)?;
        inner.last_uuid = last_uuid;
        inner.transaction_count += 1;
        let has_changed = inner.tables != new_tables;
        inner.tables = new_tables;
        drop(inner);
        if has_changed {
            self.version.send_modify(|version| *version += 1);
        }
        Ok(results)
    }

    /// All rows, including those of other clients.
    pub fn tables(&self) -> Tables {
        self.inner.lock().tables.clone()
    }

    /// Changes rows directly, as another client would. Unreferenced rows are deleted; an invalid result is discarded.
    pub fn modify_externally(&self, modify: impl FnOnce(&mut Tables)) -> Result<(), String> {
        let mut inner = self.inner.lock();
        let mut new_tables = inner.tables.clone();
        modify(&mut new_tables);
        commit::commit(&mut new_tables)?;
        inner.tables = new_tables;
        drop(inner);
        self.version.send_modify(|version| *version += 1);
        Ok(())
    }

    /// Changes how the database responds from now on.
    pub fn set_availability(&self, availability: Availability) {
        self.inner.lock().availability = availability;
        self.version.send_modify(|version| *version += 1);
    }

    /// The number of transactions applied so far.
    pub fn transaction_count(&self) -> u64 {
        self.inner.lock().transaction_count
    }
}

impl RowSource for Tables {
    fn for_each_row<'a>(&'a self, table: Table, visit: &mut dyn FnMut(Uuid, &'a Row)) {
        for (uuid, row) in self.get(&table).into_iter().flatten() {
            visit(*uuid, row);
        }
    }
}

const DATABASE_NAME: &str = "OVN_Northbound";

fn unreachable_error() -> Error {
    Error::NotSent { database: DATABASE_NAME.into(), why: "no remote answers".into() }
}

fn refusal_error(reason: String) -> Error {
    let (error, details) = reason.split_once(": ").map_or((reason.as_str(), ""), |(error, details)| (error, details));
    let refusal = Box::new(Refusal { error: error.into(), details: details.into(), ..Refusal::default() });
    Error::Refused { database: DATABASE_NAME.into(), refusal }
}

#[async_trait]
impl Northbound for FakeNorthbound {
    fn snapshot(&self) -> Result<Snapshot, Error> {
        let inner = self.inner.lock();
        let version = *self.version.borrow();
        match inner.availability {
            Availability::Down => Err(unreachable_error()),
            Availability::Up | Availability::LosesReplies => {
                Ok(Snapshot { version, link_number: 1, northd_release: None, tables: Arc::new(inner.tables.clone()) })
            }
        }
    }

    async fn transact(&self, _: &Snapshot, operations: Vec<Operation>) -> Result<Vec<OpResult>, Error> {
        let availability = self.inner.lock().availability;
        match availability {
            Availability::Down => Err(unreachable_error()),
            Availability::Up => self.apply(&operations).map_err(refusal_error),
            Availability::LosesReplies => {
                self.apply(&operations).map_err(refusal_error)?;
                Err(Error::OutcomeUnknown { database: DATABASE_NAME.into(), why: "the connection broke".into() })
            }
        }
    }

    async fn changed(&self, version: Option<u64>) {
        // A version of `None` stands for a database that is down.
        let is_down = || self.inner.lock().availability == Availability::Down;
        // The wait cannot fail, because `self` owns the sender of the channel.
        let _ = self
            .version
            .subscribe()
            .wait_for(|current_version| (!is_down()).then_some(*current_version) != version)
            .await;
    }
}
