//! API of one member: the ports and registries that its handlers use.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use basalt_model::StateView;
use basalt_port::backup_targets::BackupTargets;
use basalt_port::backups::Backups;
use basalt_port::diagnostics::HostDiagnostics;
use basalt_port::files::Files;
use basalt_port::migration::Migrations;
use basalt_port::parts::ImageParts;
use basalt_port::volumes::Volumes;
use basalt_port::{Guests, Membership, Telemetry};
use basalt_service::TaskContext;
use basalt_service::operation::{Handle, New};
use basalt_types::operation::Operation;
use serde_json::{Map, Value};

use crate::body_buffer::Bodies;
use crate::error::Error;
use crate::metrics::ApiMetrics;
use crate::object_lock::Turns;
use crate::peers::Peers;
use crate::pending::Pending;
use crate::relay::Relay;
use crate::secret::Secrets;
use crate::stream::console::Consoles;
use crate::stream::exec::Recordings;

/// Ports used only by handlers, and facts for their responses.
pub struct Context {
    pub guests: Arc<dyn Guests>,
    pub files: Arc<dyn Files>,
    pub peers: Arc<dyn Peers>,
    pub telemetry: Arc<dyn Telemetry>,
    pub parts: Arc<dyn ImageParts>,
    pub volumes: Arc<dyn Volumes>,
    pub backups: Arc<dyn Backups>,
    pub migrations: Arc<dyn Migrations>,
    pub backup_targets: Arc<dyn BackupTargets>,
    pub diagnostics: Arc<dyn HostDiagnostics>,
    pub membership: Arc<dyn Membership>,
    /// Part of `/1.0/metrics`. The API registers its own metrics here too.
    pub registry: prometheus::Registry,
    /// Basalt's version.
    pub version: String,
    /// Address that the public API listens on.
    pub listen: SocketAddr,
    /// Address that this member listens on for the others.
    pub cluster_listen: SocketAddr,
}

impl std::fmt::Debug for Context {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Context").field("version", &self.version).finish_non_exhaustive()
    }
}

/// The API of one member.
#[derive(Debug)]
pub struct Api {
    pub(crate) tasks: Arc<TaskContext>,
    pub(crate) ports: Context,
    pub(crate) relay: Relay,
    pub(crate) consoles: Consoles,
    pub(crate) recordings: Recordings,
    pub(crate) pending: Pending,
    pub(crate) secrets: Secrets,
    pub(crate) metrics: ApiMetrics,
    pub(crate) turns: Turns,
    pub(crate) bodies: Bodies,
    pub(crate) started: Instant,
}

impl Api {
    /// Builds the API on its ports. Nothing runs until the first request.
    pub fn new(tasks: Arc<TaskContext>, ports: Context) -> Arc<Self> {
        let relay = Relay::new(tasks.cluster.clone(), ports.peers.clone(), tasks.events.clone(), tasks.spawner.clone());
        let metrics = ApiMetrics::register(&ports.registry);
        Arc::new(Api {
            tasks,
            ports,
            relay,
            consoles: Consoles::default(),
            recordings: Recordings::default(),
            pending: Pending::default(),
            secrets: Secrets::default(),
            metrics,
            turns: Turns::default(),
            bodies: Bodies::default(),
            started: Instant::now(),
        })
    }

    /// Waits until operations and streams have ended. Call after shutdown.
    pub async fn drained(&self) {
        self.tasks.spawner.drained().await;
    }

    pub(crate) fn view(&self) -> StateView {
        self.tasks.view()
    }

    /// Starts an operation whose work returns the same errors as handlers.
    pub(crate) fn start_operation<F, Fut>(&self, new: New, run: F) -> Operation
    where
        F: FnOnce(Handle) -> Fut,
        Fut: Future<Output = Result<Map<String, Value>, Error>> + Send + 'static,
    {
        self.tasks.operations.start(new, run)
    }
}
