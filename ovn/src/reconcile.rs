//! One reconciliation pass: inspects the database, brings it to the desired state, and reports what was wrong.
//!
//! ```text
//!  snapshot -> unchanged since it was found clean, for the same rows and term? --yes--> nothing is compared
//!                 |
//!              marker ours? --no--> claim it for our term, snapshot again   later term: stop, no longer the leader
//!                 |
//!              diff -> transactions, each [wait for our term] + operations
//!                 |         refused: its units stay as they are, the others continue
//!                 |         not sent, unknown, conflict: the pass ends; the next one starts from the actual state
//!              repairs: rows that differ although their desired state is the same as in the last complete pass
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use uuid::Uuid;

use crate::Error;
use crate::diff::{Change, Fault, Transaction, diff};
use crate::marker::{self, Holder};
use crate::nb::Rows;
use crate::northbound::{Northbound, Snapshot};
use crate::ovsdb::op::Operation;

/// Why a pass was aborted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PassError {
    /// A leader of a later term writes to the database.
    #[error("the northbound database was written by a leader of term {term}, which is newer than ours")]
    Superseded { term: u64 },
    /// Somebody else wrote at the same time; the next pass starts again.
    #[error("another client wrote to the northbound database concurrently")]
    Conflict,
    /// The database cannot be reached, or the connection was lost during the pass.
    #[error(transparent)]
    Northbound(#[from] Error),
    /// Computing the plan failed.
    #[error("cannot plan the northbound changes: {0}")]
    Plan(String),
}

/// A transaction that the database refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusedTransaction {
    /// The units that it would have changed.
    pub units: Vec<String>,
    pub error: Error,
}

/// The result of a pass.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PassReport {
    pub transactions: u64,
    /// The number of rows that were correct before and had to be repaired.
    pub repairs: BTreeMap<Fault, u64>,
    pub refused: Vec<RefusedTransaction>,
}

/// Brings one database to the desired state, pass by pass. It remembers the rows that it last wrote, to distinguish
/// repairs from changes, and the last snapshot that needed no changes.
#[derive(Debug)]
pub struct Reconciler {
    owner: Uuid,
    last_written: Option<Arc<Rows>>,
    clean: Option<CleanSnapshot>,
}

/// A snapshot that needed no changes. Any change to a row gives it another version.
#[derive(Debug, Clone)]
struct CleanSnapshot {
    version: u64,
    epoch: u64,
    term: u64,
    desired: Arc<Rows>,
}

impl Reconciler {
    /// Creates a reconciler for the rows of the cluster `owner`.
    pub fn new(owner: Uuid) -> Self {
        Reconciler { owner, last_written: None, clean: None }
    }

    /// Runs one pass, as the leader of `term`.
    ///
    /// # Errors
    /// Why the pass was aborted. Transactions that were complete until then remain.
    pub async fn run_pass(
        &mut self,
        northbound: &dyn Northbound,
        desired: Arc<Rows>,
        term: u64,
    ) -> Result<PassReport, PassError> {
        let mut pass = PassReport::default();
        let mut snapshot = northbound.snapshot()?;
        let same = |clean: &CleanSnapshot| {
            (clean.version, clean.epoch, clean.term) == (snapshot.version, snapshot.epoch, term)
        };
        let clean = self.clean.take().filter(same);
        if clean.as_ref().is_some_and(|clean| Arc::ptr_eq(&clean.desired, &desired)) {
            self.clean = clean;
            return Ok(pass);
        }
        let mut plan = plan_changes(self.owner, &snapshot, &desired, clean).await?;
        // Without rows, present or desired, no marker is needed either.
        if plan.is_empty() && desired.is_empty() {
            self.last_written = Some(desired);
            return Ok(pass);
        }
        // Claimed even if there is nothing to do, so that late transactions of an earlier leader are refused.
        if self.claim_marker(northbound, &snapshot, term).await? {
            snapshot = northbound.snapshot()?;
            plan = plan_changes(self.owner, &snapshot, &desired, None).await?;
        }
        if plan.is_empty() {
            let Snapshot { version, epoch, .. } = snapshot;
            self.clean = Some(CleanSnapshot { version, epoch, term, desired: Arc::clone(&desired) });
        }
        for transaction in plan {
            self.execute(northbound, &snapshot, transaction, term, &desired, &mut pass).await?;
        }
        if pass.refused.is_empty() {
            self.last_written = Some(desired);
        }
        Ok(pass)
    }

    /// Claims the marker for `term`; returns whether that took a transaction.
    async fn claim_marker(
        &self,
        northbound: &dyn Northbound,
        snapshot: &Snapshot,
        term: u64,
    ) -> Result<bool, PassError> {
        let found = snapshot.marker(self.owner);
        match marker::holder(self.owner, term, found) {
            Holder::Ours => Ok(false),
            Holder::Later(term) => Err(PassError::Superseded { term }),
            Holder::Free => {
                northbound
                    .transact(snapshot, marker::claim_operations(self.owner, term, found))
                    .await
                    .map_err(pass_error)?;
                Ok(true)
            }
        }
    }

    async fn execute(
        &self,
        northbound: &dyn Northbound,
        snapshot: &Snapshot,
        transaction: Transaction,
        term: u64,
        desired: &Rows,
        pass: &mut PassReport,
    ) -> Result<(), PassError> {
        let Transaction { units, operations, changes } = transaction;
        let mut all = vec![marker::guard_operation(self.owner, term)];
        all.extend(operations);
        all.push(Operation::Comment(format!("basalt: {}", units.join(" "))));
        match northbound.transact(snapshot, all).await {
            Ok(_) => {
                pass.transactions += 1;
                for change in changes.iter().filter(|change| self.is_repair(change, desired)) {
                    *pass.repairs.entry(change.fault).or_default() += 1;
                }
                Ok(())
            }
            Err(error) if error.refusal().is_some() && !error.is_conflict() => {
                pass.refused.push(RefusedTransaction { units, error });
                Ok(())
            }
            Err(error) => Err(pass_error(error)),
        }
    }

    /// Whether the row was in its desired state before. After a change of leader this is unknown.
    fn is_repair(&self, change: &Change, desired: &Rows) -> bool {
        let Some(written) = &self.last_written else { return false };
        match change.fault {
            Fault::Missing | Fault::Altered | Fault::Reference => {
                desired.get(&change.row).is_some_and(|wanted| written.get(&change.row) == Some(wanted))
            }
            Fault::Surplus => written.get(&change.row).is_none() || desired.get(&change.row).is_some(),
        }
    }
}

fn pass_error(error: Error) -> PassError {
    if error.is_conflict() { PassError::Conflict } else { PassError::Northbound(error) }
}

/// With many ports this takes some milliseconds, so it runs on a blocking thread. The plan is empty if the same
/// snapshot was `clean` for equal rows.
async fn plan_changes(
    owner: Uuid,
    snapshot: &Snapshot,
    desired: &Arc<Rows>,
    clean: Option<CleanSnapshot>,
) -> Result<Vec<Transaction>, PassError> {
    let snapshot = snapshot.clone();
    let desired = Arc::clone(desired);
    let work = basalt_runtime::spawn_blocking("northbound plan", move || {
        if clean.is_some_and(|clean| clean.desired == desired) {
            return Vec::new();
        }
        let mut actual = snapshot.actual_rows(owner);
        actual.adopt(&desired);
        diff(&desired, &actual)
    });
    work.await.map_err(|panicked| PassError::Plan(panicked.to_string()))
}
