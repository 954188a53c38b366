//! Logical networks: assigns missing addresses to interfaces and routers, and makes OVN's northbound database match the
//! replicated state.
//!
//! ```text
//!  version | northbound change, reconnect | timer
//!        v
//!  missing addresses --propose--> state                  chosen here, checked by apply
//!        v
//!  topology of the state --reconcile--> database         one transaction for each network that differs
//!        v
//!  findings --> warnings                                 the database is unreachable, or refuses a network
//!  version of the state that was written --> responses   of requests that changed a network: they wait for it
//! ```
//! **Failure.** Nothing is lost while the database is unreachable: the first pass after the outage writes all changes
//! made during it. Two leaders cannot write at once: see `basalt_ovn::marker`.

mod connection;
// Synchronizes the northbound database with the replicated state.
mod work;
// Tracks which version of the replicated state the database holds.
mod written;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::decision::address;
use basalt_model::warning::Cause;
use basalt_model::{Cluster, Command, ProposeError, StateView};
use tokio::sync::watch;

pub use connection::{ConnectionSettings, Connector};
use work::NorthboundSynchronizer;
pub use written::{Refusals, WrittenVersion};

use crate::metrics::NetworkMetrics;
use crate::{Controller, Wake};

/// Time between two passes without any change.
const PERIOD: Duration = Duration::from_secs(10);

/// Warning messages about current problems, by cause.
pub type Findings = BTreeMap<Cause, String>;

/// Reconciles logical networks.
#[derive(Debug)]
pub struct LogicalNetworks {
    cluster: Arc<dyn Cluster>,
    dependencies: Dependencies,
    /// The term in which this member leads; the database refuses a leader of an earlier one.
    term: u64,
    synchronizer: Option<NorthboundSynchronizer>,
}

/// The database, and the consumers of results.
#[derive(Debug)]
struct Dependencies {
    connector: Connector,
    metrics: NetworkMetrics,
    findings: watch::Sender<Findings>,
    written_version: Arc<WrittenVersion>,
}

impl LogicalNetworks {
    /// Creates the controller. `connector` opens the database while this member leads, `findings` receives the current
    /// problems, and `written_version` records the version of the state that the database holds.
    pub fn new(
        cluster: Arc<dyn Cluster>,
        connector: Connector,
        metrics: NetworkMetrics,
        findings: watch::Sender<Findings>,
        written_version: Arc<WrittenVersion>,
    ) -> Self {
        LogicalNetworks {
            cluster,
            dependencies: Dependencies { connector, metrics, findings, written_version },
            synchronizer: None,
            term: 0,
        }
    }
}

#[async_trait]
impl Controller for LogicalNetworks {
    async fn run_pass(&mut self, view: &StateView) -> Wake {
        let synchronizer = self.synchronizer.get_or_insert_with(|| NorthboundSynchronizer::new(view.cluster_id));
        let mut view = view.clone();
        if allocate_addresses(&*self.cluster, &view).await {
            view = self.cluster.view();
        }
        let pause = synchronizer.synchronize(&self.dependencies, &view, self.term).await;
        // Changes made close together are written together: each transaction costs northd some time.
        Wake::on_change(PERIOD).with_minimum_delay(pause).ignoring_up_to(view.version)
    }

    async fn wait_for_event(&self) {
        match &self.synchronizer {
            Some(synchronizer) => synchronizer.changed().await,
            None => std::future::pending().await,
        }
    }

    fn on_leadership(&mut self, term: u64) {
        self.term = term;
    }

    fn reset_as_follower(&mut self) {
        self.synchronizer = None;
        self.dependencies.written_version.reset();
        self.dependencies.findings.send_if_modified(|findings| !std::mem::take(findings).is_empty());
    }
}

/// Proposes missing addresses; returns whether there were any.
async fn allocate_addresses(cluster: &dyn Cluster, view: &StateView) -> bool {
    let commands = address::allocation_commands(view);
    let has_missing_addresses = !commands.is_empty();
    for command in commands {
        match cluster.propose(Command::Network(command)).await {
            Ok(_) => {}
            // Lost a race: the next pass sees the current state.
            Err(ProposeError::Rejected(why)) => tracing::debug!(%why, "address allocation rejected"),
            Err(error) => {
                tracing::warn!(%error, "cannot propose addresses; trying again");
                break;
            }
        }
    }
    has_missing_addresses
}
