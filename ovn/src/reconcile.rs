//! One reconciliation pass: inspects the northbound database, brings it to the desired state, and reports what was
//! wrong.
//!
//! The marker is the row that records the Raft term of the leader that may write. A unit is a group of rows that is
//! written in one transaction, such as the rows of one network. A snapshot is this client's copy of the database at one
//! moment, and is clean if it needs no changes. Each transaction begins with an OVSDB `wait` operation, which aborts it
//! unless the marker still has this leader's term.
//!
//! ```text
//!  snapshot -> unchanged since it was found clean, for the same rows and term? --yes--> nothing is compared
//!                 |
//!              marker ours? --no--> claim it for our term, snapshot again   later term: stop, no longer the leader
//!                 |
//!              diff -> transactions, each [wait for our term] + operations
//!                 |         refused: its units stay as they are, the others continue
//!                 |         not sent, outcome unknown, or conflict: the pass ends; the next one reads the state anew
//!              repairs: rows that differ although their desired state is the same as in the last complete pass
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use uuid::Uuid;

use crate::Error;
use crate::diff::{Change, Fault, Transaction, diff};
use crate::marker::{self, MarkerStatus};
use crate::nb::Rows;
use crate::northbound::{Northbound, Snapshot};
use crate::ovsdb::op::Operation;

/// Why a pass was aborted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PassError {
    /// A leader of a later term writes to the database.
    #[error("the northbound database was written by a leader of term {term}, which is newer than ours")]
    Superseded { term: u64 },
    /// Another client wrote at the same time; the next pass starts again.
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
    /// The units that the transaction would have changed.
    pub units: Vec<String>,
    pub error: Error,
}

/// The result of a pass.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PassReport {
    pub transaction_count: u64,
    /// The number of rows that were correct before and had to be repaired, by the way in which they differed.
    pub repair_counts: BTreeMap<Fault, u64>,
    pub refused: Vec<RefusedTransaction>,
}

/// Brings one database to the desired state, pass by pass. It remembers the rows that it last wrote, to distinguish
/// repairs from changes, and the last snapshot that needed no changes.
#[derive(Debug)]
pub struct Reconciler {
    /// The id of the cluster that owns the rows.
    cluster_id: Uuid,
    last_written: Option<Arc<Rows>>,
    last_clean_snapshot: Option<CleanSnapshot>,
}

/// A snapshot that needed no changes. Any change to a row gives the database another version.
#[derive(Debug, Clone)]
struct CleanSnapshot {
    version: u64,
    /// The number of the connection over which the snapshot was received.
    link_number: u64,
    term: u64,
    desired: Arc<Rows>,
}

impl Reconciler {
    /// Creates a reconciler for the rows of the cluster with this id.
    pub fn new(cluster_id: Uuid) -> Self {
        Reconciler { cluster_id, last_written: None, last_clean_snapshot: None }
    }

    /// Runs one pass, as the leader of `term`.
    ///
    /// # Errors
    /// Why the pass was aborted. Transactions that had completed are not rolled back.
    pub async fn run_pass(
        &mut self,
        northbound: &dyn Northbound,
        desired: Arc<Rows>,
        term: u64,
    ) -> Result<PassReport, PassError> {
        let mut report = PassReport::default();
        let mut snapshot = northbound.snapshot()?;
        let matches_snapshot = |clean_snapshot: &CleanSnapshot| {
            (clean_snapshot.version, clean_snapshot.link_number, clean_snapshot.term)
                == (snapshot.version, snapshot.link_number, term)
        };
        let clean_snapshot = self.last_clean_snapshot.take().filter(matches_snapshot);
        if clean_snapshot.as_ref().is_some_and(|clean_snapshot| Arc::ptr_eq(&clean_snapshot.desired, &desired)) {
            self.last_clean_snapshot = clean_snapshot;
            return Ok(report);
        }
        let mut plan = plan_changes(self.cluster_id, &snapshot, &desired, clean_snapshot).await?;
        // Without rows, present or desired, no marker is needed either.
        if plan.is_empty() && desired.is_empty() {
            self.last_written = Some(desired);
            return Ok(report);
        }
        // Claims the marker even if there is nothing to do, so that late transactions of an earlier leader are refused.
        if self.claim_marker(northbound, &snapshot, term).await? {
            snapshot = northbound.snapshot()?;
            plan = plan_changes(self.cluster_id, &snapshot, &desired, None).await?;
        }
        if plan.is_empty() {
            let Snapshot { version, link_number, .. } = snapshot;
            self.last_clean_snapshot =
                Some(CleanSnapshot { version, link_number, term, desired: Arc::clone(&desired) });
        }
        for transaction in plan {
            self.execute(northbound, &snapshot, transaction, term, &desired, &mut report).await?;
        }
        if report.refused.is_empty() {
            self.last_written = Some(desired);
        }
        Ok(report)
    }

    /// Writes `term` to the marker unless it is there already; returns whether a transaction was needed.
    async fn claim_marker(
        &self,
        northbound: &dyn Northbound,
        snapshot: &Snapshot,
        term: u64,
    ) -> Result<bool, PassError> {
        let marker_row = snapshot.leader_marker(self.cluster_id);
        match marker::status_for_term(self.cluster_id, term, marker_row) {
            MarkerStatus::Ours => Ok(false),
            MarkerStatus::LaterTerm(term) => Err(PassError::Superseded { term }),
            // No leader holds the marker, or one of an earlier term does.
            MarkerStatus::Free => {
                northbound
                    .transact(snapshot, marker::claim_operations(self.cluster_id, term, marker_row))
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
        report: &mut PassReport,
    ) -> Result<(), PassError> {
        let Transaction { units, operations, changes } = transaction;
        let mut guarded_operations = vec![marker::guard_operation(self.cluster_id, term)];
        guarded_operations.extend(operations);
        guarded_operations.push(Operation::Comment(format!("basalt: {}", units.join(" "))));
        match northbound.transact(snapshot, guarded_operations).await {
            Ok(_) => {
                report.transaction_count += 1;
                for change in changes.iter().filter(|change| self.is_repair(change, desired)) {
                    *report.repair_counts.entry(change.fault).or_default() += 1;
                }
                Ok(())
            }
            Err(error) if error.refusal().is_some() && !error.is_conflict() => {
                report.refused.push(RefusedTransaction { units, error });
                Ok(())
            }
            Err(error) => Err(pass_error(error)),
        }
    }

    /// Whether `change` repairs a row that the last complete pass had left in the state that is still desired. Returns
    /// false if this reconciler has not completed a pass yet, as after a change of leader.
    fn is_repair(&self, change: &Change, desired: &Rows) -> bool {
        let Some(written_rows) = &self.last_written else { return false };
        match change.fault {
            Fault::Missing | Fault::Altered | Fault::WrongReference => {
                desired.get(&change.row).is_some_and(|desired_row| written_rows.get(&change.row) == Some(desired_row))
            }
            // A surplus row exists but is not wanted.
            Fault::Surplus => written_rows.get(&change.row).is_none() || desired.get(&change.row).is_some(),
        }
    }
}

fn pass_error(error: Error) -> PassError {
    if error.is_conflict() { PassError::Conflict } else { PassError::Northbound(error) }
}

/// Computes the transactions on a blocking thread, because that takes some milliseconds with many ports. The plan is
/// empty if `clean_snapshot` shows that the same snapshot needed no changes for equal desired rows.
async fn plan_changes(
    cluster_id: Uuid,
    snapshot: &Snapshot,
    desired: &Arc<Rows>,
    clean_snapshot: Option<CleanSnapshot>,
) -> Result<Vec<Transaction>, PassError> {
    let snapshot = snapshot.clone();
    let desired = Arc::clone(desired);
    let planning_task = basalt_runtime::spawn_blocking("northbound plan", move || {
        if clean_snapshot.is_some_and(|clean_snapshot| clean_snapshot.desired == desired) {
            return Vec::new();
        }
        let mut actual = snapshot.actual_rows(cluster_id);
        // Reuse existing rows that match missing ones. For example, another client may have removed the tags in
        // `external_ids` by which Basalt recognises its rows.
        actual.adopt(&desired);
        diff(&desired, &actual)
    });
    planning_task.await.map_err(|panic| PassError::Plan(panic.to_string()))
}
