//! State of the northbound database during one leadership: the connection, the rows last written, the problems found.

use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_model::network::NetworkKind;
use basalt_model::warning::{Cause, Kind};
use basalt_model::{ClusterState, StateView};
use basalt_ovn::Error;
use basalt_ovn::diff::Fault;
use basalt_ovn::nb::Rows;
use basalt_ovn::northbound::Northbound;
use basalt_ovn::reconcile::{PassError, PassReport, Reconciler, RefusedTransaction};
use basalt_ovn::topology::DesiredRowsCache;
use uuid::Uuid;

use super::{ConnectionSettings, Dependencies, Findings, Refusals};

/// Minimum time between two transactions: changes in the meantime go into the next one.
const BATCH_INTERVAL: Duration = Duration::from_millis(250);
/// Passes may use at most a tenth of one processor, but the pause between two of them never exceeds `MAX_PAUSE`.
const PAUSE_FACTOR: u32 = 10;
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// Pause after a conflict with another writer.
const CONFLICT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Shorter outages of the database are not worth a warning, and responses wait for their end.
const OUTAGE_GRACE_PERIOD: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct NorthboundSynchronizer {
    cluster_id: Uuid,
    desired: DesiredRowsCache,
    reconciler: Reconciler,
    link: Option<DatabaseLink>,
    /// Start of the current outage.
    outage_since: Option<Instant>,
    /// Whether to repeat the last pass at once.
    retry_now: bool,
}

#[derive(Debug)]
struct DatabaseLink {
    connection: ConnectionSettings,
    northbound: Arc<dyn Northbound>,
    /// Version of the snapshot that the last pass started with.
    snapshot_version: Option<u64>,
}

impl NorthboundSynchronizer {
    pub(super) fn new(owner: Uuid) -> Self {
        let desired = DesiredRowsCache::new(owner);
        let reconciler = Reconciler::new(owner);
        NorthboundSynchronizer {
            cluster_id: owner,
            desired,
            reconciler,
            link: None,
            outage_since: None,
            retry_now: false,
        }
    }

    /// Waits for a change of the database.
    pub(super) async fn changed(&self) {
        match &self.link {
            Some(_) if self.retry_now => {}
            Some(link) => link.northbound.changed(link.snapshot_version).await,
            None => std::future::pending().await,
        }
    }

    /// Runs one pass. Returns the minimum delay before the next one.
    pub(super) async fn synchronize(&mut self, dependencies: &Dependencies, view: &StateView, term: u64) -> Duration {
        let began = Instant::now();
        let mut problems = Findings::new();
        self.retry_now = false;
        let wrote = match self.reconcile(dependencies, view, term, &mut problems).await {
            Ok(pass) => {
                self.outage_since = None;
                update_metrics(dependencies, &pass);
                let refusals =
                    pass.refused.iter().flat_map(|refused| record_refusals(view, refused, &mut problems)).collect();
                dependencies.written_version.record_complete_pass(view.version, refusals);
                pass.transactions > 0
            }
            Err(stopped) => {
                self.record_pass_error(&stopped, &mut problems);
                dependencies
                    .written_version
                    .record_interrupted_pass(self.outage_since.map(|since| (since + OUTAGE_GRACE_PERIOD).into()));
                false
            }
        };
        dependencies.findings.send_if_modified(|now| {
            let has_changed = *now != problems;
            *now = problems;
            has_changed
        });
        let cpu_pause = (began.elapsed() * PAUSE_FACTOR).min(MAX_PAUSE);
        match (self.retry_now, wrote) {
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
        problems: &mut Findings,
    ) -> Result<PassReport, PassError> {
        let Some(connection) = ConnectionSettings::from_state(view) else {
            self.link = None;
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
            self.desired.set_northd_release(snapshot.northd_release);
        }
        let desired = self.desired_rows(view).await?;
        self.reconciler.run_pass(&*northbound, desired, term).await
    }

    async fn desired_rows(&mut self, view: &StateView) -> Result<Arc<Rows>, PassError> {
        if let Some(rows) = self.desired.cached_rows(view.version) {
            return Ok(rows);
        }
        let mut desired = std::mem::replace(&mut self.desired, DesiredRowsCache::new(self.cluster_id));
        let view = view.clone();
        let look = basalt_runtime::spawn_blocking("topology", move || {
            let rows = desired.compute_rows(&view);
            (desired, rows)
        });
        let (desired, rows) = look.await.map_err(|panicked| PassError::Plan(panicked.to_string()))?;
        self.desired = desired;
        Ok(rows)
    }

    /// Returns the database that is configured now.
    fn northbound(
        &mut self,
        dependencies: &Dependencies,
        connection: ConnectionSettings,
    ) -> Result<Arc<dyn Northbound>, Error> {
        let link = match self.link.take() {
            Some(link) if link.connection == connection => link,
            Some(_) | None => {
                // Rows written to another database say nothing about this one.
                self.reconciler = Reconciler::new(self.cluster_id);
                let northbound = dependencies.connect.open(&connection)?;
                DatabaseLink { connection, northbound, snapshot_version: None }
            }
        };
        let seen = link.northbound.snapshot().ok().map(|snapshot| snapshot.version);
        let link = self.link.insert(DatabaseLink { snapshot_version: seen, ..link });
        Ok(link.northbound.clone())
    }

    fn record_pass_error(&mut self, stopped: &PassError, problems: &mut Findings) {
        match stopped {
            PassError::Conflict => {
                tracing::debug!("the northbound database changed concurrently; trying again");
                self.retry_now = true;
                self.outage_since = None;
            }
            // Either the state is behind, which resolves itself, or another writer used this cluster's name in the
            // database, which an administrator has to know.
            PassError::Superseded { .. } | PassError::Plan(_) | PassError::Northbound(_) => {
                let since = *self.outage_since.get_or_insert_with(|| {
                    tracing::warn!(error = basalt_runtime::chain(stopped), "cannot reconcile OVN networks");
                    Instant::now()
                });
                if since.elapsed() >= OUTAGE_GRACE_PERIOD {
                    problems.insert(unreachable_cause(), basalt_runtime::chain(stopped));
                }
            }
        }
    }
}

fn unreachable_cause() -> Cause {
    Cause { kind: Kind::NorthboundUnreachable, project: None, entity: "/1.0".into(), node: None }
}

fn update_metrics(dependencies: &Dependencies, pass: &PassReport) {
    dependencies.metrics.transactions.inc_by(pass.transactions);
    dependencies.metrics.refusals.inc_by(pass.refused.len() as u64);
    for (fault, rows) in &pass.repairs {
        tracing::info!(?fault, rows, "repaired logical network rows");
        let counter = match fault {
            Fault::Missing => &dependencies.metrics.repairs.missing,
            Fault::Altered => &dependencies.metrics.repairs.altered,
            Fault::Reference => &dependencies.metrics.repairs.reference,
            Fault::Surplus => &dependencies.metrics.repairs.surplus,
        };
        counter.inc_by(*rows);
    }
}

/// Adds a finding for each network that the database refused. Returns these networks.
fn record_refusals(state: &ClusterState, refused: &RefusedTransaction, problems: &mut Findings) -> Refusals {
    let mut refusals = Refusals::new();
    for unit in &refused.units {
        let number: Option<u32> = unit.strip_prefix("net").and_then(|text| text.parse().ok());
        let network = state.networks.values().find(|network| Some(network.number) == number);
        let entity = network.map_or_else(|| "/1.0".to_owned(), |network| format!("/1.0/networks/{}", network.name));
        let project = network.map(|network| network.project.clone()).filter(|project| !project.is_default());
        let cause = Cause { kind: Kind::NetworkFailure, project, entity, node: None };
        if problems.insert(cause, refused.error.to_string()).is_none() {
            tracing::warn!(unit, error = %refused.error, "the northbound database refused a network");
        }
        refusals.extend(network.map(|network| (network.id(), refused.error.to_string())));
    }
    refusals
}
