//! Synchronizes OVN's northbound database with the replicated state during one leadership, and reports the problems
//! that it finds. A problem's `WarningKey` has the API path of the affected object, which is `/1.0` for the cluster as
//! a whole.

use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_model::network::NetworkKind;
use basalt_model::warning::{Kind, WarningKey};
use basalt_model::{ClusterState, StateView};
use basalt_ovn::Error;
use basalt_ovn::diff::Fault;
use basalt_ovn::nb::Rows;
use basalt_ovn::northbound::Northbound;
use basalt_ovn::reconcile::{PassError, PassReport, Reconciler, RefusedTransaction};
use basalt_ovn::topology::DesiredRowsCache;
use uuid::Uuid;

use super::{ConnectionSettings, Dependencies, Refusals, WarningMessages};

/// Minimum time between two transactions: changes in the meantime go into the next one.
const BATCH_INTERVAL: Duration = Duration::from_millis(250);
/// The pause after a pass is this multiple of its duration, up to `MAX_PAUSE`. Passes thus use at most a tenth of one
/// processor.
const PAUSE_FACTOR: u32 = 10;
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// Pause after a conflict with another writer.
const CONFLICT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// An outage of the database that is shorter than this raises no warning. For this time, the responses to requests that
/// change networks wait for the outage to end.
const OUTAGE_GRACE_PERIOD: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct NorthboundSynchronizer {
    cluster_id: Uuid,
    /// The rows that the replicated state requires.
    desired_rows_cache: DesiredRowsCache,
    reconciler: Reconciler,
    open_database: Option<OpenDatabase>,
    /// Start of the current outage.
    outage_since: Option<Instant>,
    /// Whether to repeat the last pass at once.
    retry_now: bool,
}

#[derive(Debug)]
struct OpenDatabase {
    connection_settings: ConnectionSettings,
    northbound: Arc<dyn Northbound>,
    /// Version of the database's contents at the start of the last pass.
    snapshot_version: Option<u64>,
}

impl NorthboundSynchronizer {
    pub(super) fn new(cluster_id: Uuid) -> Self {
        let desired = DesiredRowsCache::new(cluster_id);
        let reconciler = Reconciler::new(cluster_id);
        NorthboundSynchronizer {
            cluster_id,
            desired_rows_cache: desired,
            reconciler,
            open_database: None,
            outage_since: None,
            retry_now: false,
        }
    }

    /// Waits for a change of the database.
    pub(super) async fn changed(&self) {
        match &self.open_database {
            Some(_) if self.retry_now => {}
            Some(open_database) => open_database.northbound.changed(open_database.snapshot_version).await,
            None => std::future::pending().await,
        }
    }

    /// Runs one pass. Returns the minimum delay before the next one. `term` is the Raft term of this leadership. The
    /// outcome is recorded in `dependencies.written_version`, which API requests watch to learn when their changes have
    /// reached the database.
    pub(super) async fn synchronize(&mut self, dependencies: &Dependencies, view: &StateView, term: u64) -> Duration {
        let started_at = Instant::now();
        let mut problems = WarningMessages::new();
        self.retry_now = false;
        let has_written = match self.reconcile(dependencies, view, term, &mut problems).await {
            Ok(report) => {
                self.outage_since = None;
                update_metrics(dependencies, &report);
                let refusals = report
                    .refused
                    .iter()
                    .flat_map(|refused_transaction| record_refusals(view, refused_transaction, &mut problems))
                    .collect();
                dependencies.written_version.record_complete_pass(view.version, refusals);
                report.transaction_count > 0
            }
            Err(error) => {
                self.record_pass_error(&error, &mut problems);
                dependencies
                    .written_version
                    .record_interrupted_pass(self.outage_since.map(|since| (since + OUTAGE_GRACE_PERIOD).into()));
                false
            }
        };
        dependencies.findings.send_if_modified(|published_problems| {
            let has_changed = *published_problems != problems;
            *published_problems = problems;
            has_changed
        });
        let cpu_pause = (started_at.elapsed() * PAUSE_FACTOR).min(MAX_PAUSE);
        match (self.retry_now, has_written) {
            (true, _) => CONFLICT_RETRY_DELAY,
            (false, true) => BATCH_INTERVAL.max(cpu_pause),
            (false, false) => cpu_pause,
        }
    }

    async fn reconcile(
        &mut self,
        dependencies: &Dependencies,
        view: &StateView,
        term: u64,
        problems: &mut WarningMessages,
    ) -> Result<PassReport, PassError> {
        let Some(connection) = ConnectionSettings::from_state(view) else {
            self.open_database = None;
            if view.networks.values().any(|network| network.kind == NetworkKind::Ovn) {
                problems.insert(
                    unreachable_cause(),
                    "network.ovn.northbound_connection is not set, but OVN networks exist".into(),
                );
            }
            return Ok(PassReport::default());
        };
        let northbound = self.northbound(dependencies, connection)?;
        let _timer = dependencies.metrics.pass_seconds.start_timer();
        dependencies.metrics.passes.inc();
        if let Ok(snapshot) = northbound.snapshot() {
            self.desired_rows_cache.set_northd_release(snapshot.northd_release);
        }
        let desired_rows = self.desired_rows(view).await?;
        self.reconciler.run_pass(&*northbound, desired_rows, term).await
    }

    async fn desired_rows(&mut self, view: &StateView) -> Result<Arc<Rows>, PassError> {
        if let Some(rows) = self.desired_rows_cache.cached_rows(view.version) {
            return Ok(rows);
        }
        let mut cache = std::mem::replace(&mut self.desired_rows_cache, DesiredRowsCache::new(self.cluster_id));
        let view = view.clone();
        let computation = basalt_runtime::spawn_blocking("topology", move || {
            let rows = cache.compute_rows(&view);
            (cache, rows)
        });
        let (cache, rows) = computation.await.map_err(|panic| PassError::Plan(panic.to_string()))?;
        self.desired_rows_cache = cache;
        Ok(rows)
    }

    /// Returns the database for these settings, and reconnects if they have changed.
    fn northbound(
        &mut self,
        dependencies: &Dependencies,
        connection: ConnectionSettings,
    ) -> Result<Arc<dyn Northbound>, Error> {
        let open_database = match self.open_database.take() {
            Some(open_database) if open_database.connection_settings == connection => open_database,
            Some(_) | None => {
                // The reconciler remembers the rows that it has written, which the new database may not have.
                self.reconciler = Reconciler::new(self.cluster_id);
                let northbound = dependencies.connector.open(&connection)?;
                OpenDatabase { connection_settings: connection, northbound, snapshot_version: None }
            }
        };
        let snapshot_version = open_database.northbound.snapshot().ok().map(|snapshot| snapshot.version);
        let open_database = self.open_database.insert(OpenDatabase { snapshot_version, ..open_database });
        Ok(open_database.northbound.clone())
    }

    fn record_pass_error(&mut self, error: &PassError, problems: &mut WarningMessages) {
        match error {
            PassError::Conflict => {
                tracing::debug!("the northbound database changed concurrently; trying again");
                self.retry_now = true;
                self.outage_since = None;
            }
            // `Superseded` means that a leader of a later term has written to the database. Either this member has not
            // yet learned of that leader, which resolves itself, or another writer has used this cluster's identity in
            // the database, which must be reported to an administrator.
            PassError::Superseded { .. } | PassError::Plan(_) | PassError::Northbound(_) => {
                let outage_since = *self.outage_since.get_or_insert_with(|| {
                    tracing::warn!(error = basalt_runtime::error_chain(error), "cannot reconcile OVN networks");
                    Instant::now()
                });
                if outage_since.elapsed() >= OUTAGE_GRACE_PERIOD {
                    problems.insert(unreachable_cause(), basalt_runtime::error_chain(error));
                }
            }
        }
    }
}

fn unreachable_cause() -> WarningKey {
    WarningKey { kind: Kind::NorthboundUnreachable, project: None, entity: "/1.0".into(), node: None }
}

fn update_metrics(dependencies: &Dependencies, report: &PassReport) {
    dependencies.metrics.transactions.inc_by(report.transaction_count);
    dependencies.metrics.refusals.inc_by(report.refused.len() as u64);
    for (fault, row_count) in &report.repair_counts {
        tracing::info!(?fault, rows = row_count, "repaired logical network rows");
        let counter = match fault {
            Fault::Missing => &dependencies.metrics.repairs.missing_rows,
            Fault::Altered => &dependencies.metrics.repairs.altered_rows,
            Fault::WrongReference => &dependencies.metrics.repairs.wrong_references,
            Fault::Surplus => &dependencies.metrics.repairs.surplus_rows,
        };
        counter.inc_by(*row_count);
    }
}

/// Adds a finding for each network that the database refused. Returns these networks.
fn record_refusals(
    state: &ClusterState,
    refused_transaction: &RefusedTransaction,
    problems: &mut WarningMessages,
) -> Refusals {
    let mut refusals = Refusals::new();
    for unit in &refused_transaction.units {
        // A unit is a group of rows that are written together. The unit of a network is named `net` plus the network's
        // number.
        let number: Option<u32> = unit.strip_prefix("net").and_then(|text| text.parse().ok());
        let network = state.networks.values().find(|network| Some(network.ovn_number) == number);
        let entity = network.map_or_else(|| "/1.0".to_owned(), |network| format!("/1.0/networks/{}", network.name));
        let project = network.map(|network| network.project.clone()).filter(|project| !project.is_default());
        let cause = WarningKey { kind: Kind::NetworkFailure, project, entity, node: None };
        if problems.insert(cause, refused_transaction.error.to_string()).is_none() {
            tracing::warn!(unit, error = %refused_transaction.error, "the northbound database refused a network");
        }
        refusals.extend(network.map(|network| (network.id(), refused_transaction.error.to_string())));
    }
    refusals
}
