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
//! **Failure.** Nothing is lost while the database is unreachable: the first pass after that writes all changes made
//! since. Two leaders cannot both write at once: see `basalt_ovn::marker`.

mod connection;
mod work;
mod written;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::decision::address;
use basalt_model::warning::Cause;
use basalt_model::{Cluster, Command, ProposeError, StateView};
use tokio::sync::watch;

pub use connection::{Connect, Connection};
use work::Work;
pub use written::{Refusals, Written};

use crate::metrics::NetworkMetrics;
use crate::{Controller, Wake};

/// Time between two passes without any change.
const PERIOD: Duration = Duration::from_secs(10);

/// Problems with logical networks, for the warnings.
pub type Findings = BTreeMap<Cause, String>;

/// Reconciles logical networks.
#[derive(Debug)]
pub struct LogicalNetworks {
    cluster: Arc<dyn Cluster>,
    dependencies: Dependencies,
    /// The term in which this member leads; the database refuses a leader of an earlier one.
    term: u64,
    work: Option<Work>,
}

/// The database, and the consumers of results.
#[derive(Debug)]
struct Dependencies {
    connect: Connect,
    metrics: NetworkMetrics,
    findings: watch::Sender<Findings>,
    written: Arc<Written>,
}

impl LogicalNetworks {
    /// Uses `connect` to reach the database while this member leads; `findings` receives the current problems, and
    /// `written` the versions of the state that the database holds.
    pub fn new(
        cluster: Arc<dyn Cluster>,
        connect: Connect,
        metrics: NetworkMetrics,
        findings: watch::Sender<Findings>,
        written: Arc<Written>,
    ) -> Self {
        LogicalNetworks {
            cluster,
            dependencies: Dependencies { connect, metrics, findings, written },
            work: None,
            term: 0,
        }
    }
}

#[async_trait]
impl Controller for LogicalNetworks {
    async fn pass(&mut self, view: &StateView) -> Wake {
        let work = self.work.get_or_insert_with(|| Work::new(view.cluster_id));
        let mut view = view.clone();
        if allocate(&*self.cluster, &view).await {
            view = self.cluster.view();
        }
        let pause = work.look(&self.dependencies, &view, self.term).await;
        // Changes made close together are written together: each transaction costs northd some time.
        Wake::on_change(PERIOD).pausing(pause).since(view.version)
    }

    async fn event(&self) {
        match &self.work {
            Some(work) => work.changed().await,
            None => std::future::pending().await,
        }
    }

    fn lead(&mut self, term: u64) {
        self.term = term;
    }

    fn follow(&mut self) {
        self.work = None;
        self.dependencies.written.forget();
        self.dependencies.findings.send_if_modified(|found| !std::mem::take(found).is_empty());
    }
}

/// Proposes missing addresses; returns whether there were any.
async fn allocate(cluster: &dyn Cluster, view: &StateView) -> bool {
    let commands = address::wanted(view);
    let any = !commands.is_empty();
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
    any
}
