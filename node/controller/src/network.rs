//! Logical networks: assigns missing addresses to interfaces and routers, and makes OVN's northbound database match the
//! replicated state.
//!
//! ```text
//!  a pass starts on a change of the state or of the database, on a reconnection, or on a timer
//!        v
//!  missing addresses --propose--> state                  chosen here, checked by apply
//!        v
//!  topology of the state --reconcile--> database         one transaction for each network that differs
//!        v
//!  findings --> warnings                                 the database is unreachable, or refuses a network
//!  version of the state that was written --> API         requests that change a network wait for it before responding
//! ```
//! **Failure.** Nothing is lost while the database is unreachable: the first pass after the outage writes all changes
//! made during it. Two leaders cannot write at once, because each transaction first checks a row that holds the Raft
//! term of the latest leader: see `basalt_ovn::marker`.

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
use basalt_model::warning::WarningKey;
use basalt_model::{Cluster, Command, ProposeError, StateView};
use tokio::sync::watch;

pub use connection::{ConnectionSettings, Connector};
use work::NorthboundSynchronizer;
pub use written::{Refusals, WrittenVersion};

use crate::metrics::NetworkMetrics;
use crate::{Controller, Wake};

/// Time between two passes while nothing changes.
const IDLE_PASS_INTERVAL: Duration = Duration::from_secs(10);

/// Warning messages about current problems, by cause.
pub type WarningMessages = BTreeMap<WarningKey, String>;

/// Reconciles logical networks.
#[derive(Debug)]
pub struct LogicalNetworks {
    cluster: Arc<dyn Cluster>,
    dependencies: Dependencies,
    /// The Raft term in which this member leads. The database refuses writes from the leader of an earlier term.
    term: u64,
    synchronizer: Option<NorthboundSynchronizer>,
}

/// The connector to the northbound database, and the places to which a pass reports its results.
#[derive(Debug)]
struct Dependencies {
    connector: Connector,
    metrics: NetworkMetrics,
    findings: watch::Sender<WarningMessages>,
    written_version: Arc<WrittenVersion>,
}

impl LogicalNetworks {
    /// Creates the controller. `connector` opens the database while this member leads, `findings` receives the current
    /// problems, and `written_version` records the version of the state that the database holds.
    pub fn new(
        cluster: Arc<dyn Cluster>,
        connector: Connector,
        metrics: NetworkMetrics,
        findings: watch::Sender<WarningMessages>,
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
        let minimum_delay = synchronizer.synchronize(&self.dependencies, &view, self.term).await;
        // The delay collects changes that are made close together into one pass, as each transaction costs northd time.
        Wake::on_change(IDLE_PASS_INTERVAL).with_minimum_delay(minimum_delay).ignoring_up_to(view.version)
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

/// Proposes an address for each interface and router that lacks one. Returns whether any address was missing.
async fn allocate_addresses(cluster: &dyn Cluster, view: &StateView) -> bool {
    let commands = address::allocation_commands(view);
    let has_missing_addresses = !commands.is_empty();
    for command in commands {
        match cluster.propose(Command::Network(command)).await {
            Ok(_) => {}
            // The state has changed since the address was chosen. The next pass chooses again.
            Err(ProposeError::Rejected(why)) => tracing::debug!(%why, "address allocation rejected"),
            Err(error) => {
                tracing::warn!(%error, "cannot propose addresses; trying again");
                break;
            }
        }
    }
    has_missing_addresses
}
