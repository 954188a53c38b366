//! What all requests to one member share: its ports, and its in-memory tables of operations, secrets and locks.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use basalt_model::{ReadError, StateView};
use basalt_port::backup_targets::BackupTargets;
use basalt_port::backups::Backups;
use basalt_port::diagnostics::HostDiagnostics;
use basalt_port::doctor::Doctor;
use basalt_port::files::Files;
use basalt_port::https::Https;
use basalt_port::migration::Migrations;
use basalt_port::parts::ImageParts;
use basalt_port::peers::Peers;
use basalt_port::volumes::Volumes;
use basalt_port::{Guests, Membership, Telemetry};
use basalt_types::operation::Operation;

use crate::context::TaskContext;
use crate::error::Error;
use crate::object_lock::ObjectLocks;
use crate::operation::{OperationHandle, OperationSpec};
use crate::outcome::OperationResult;
use crate::secret::ImageSecrets;

/// Time that a quorum may take to confirm the state.
const READ_DEADLINE: Duration = Duration::from_secs(10);

/// The ports (traits) through which requests reach this member, and the member's version, addresses and directory.
pub struct Ports {
    pub guests: Arc<dyn Guests>,
    pub files: Arc<dyn Files>,
    pub telemetry: Arc<dyn Telemetry>,
    /// The metadata and templates that instances have from their images.
    pub image_parts: Arc<dyn ImageParts>,
    pub volumes: Arc<dyn Volumes>,
    pub backups: Arc<dyn Backups>,
    pub migrations: Arc<dyn Migrations>,
    pub backup_targets: Arc<dyn BackupTargets>,
    /// Queries about logical networks.
    pub network_diagnostics: Arc<dyn HostDiagnostics>,
    pub doctor: Arc<dyn Doctor>,
    pub membership: Arc<dyn Membership>,
    /// The client for outbound HTTPS.
    pub https: Arc<dyn Https>,
    /// Connections to other members.
    pub peers: Arc<dyn Peers>,
    /// Basalt's version.
    pub version: String,
    /// Address that the public API listens on.
    pub api_listen_address: SocketAddr,
    /// Address that this member listens on for the others.
    pub cluster_listen_address: SocketAddr,
    /// This member's state directory.
    pub state_dir: std::path::PathBuf,
}

/// The ports and in-memory tables of one member.
pub struct Service {
    /// The part that background tasks need too, such as the cluster, the table of operations and the image servers.
    pub tasks: Arc<TaskContext>,
    pub ports: Ports,
    /// The secrets for image downloads and uploads that this member has issued.
    pub image_secrets: ImageSecrets,
    /// Locks of the objects that are being changed on this member.
    pub locks: ObjectLocks,
}

impl Service {
    pub fn new(tasks: Arc<TaskContext>, ports: Ports) -> Arc<Self> {
        Arc::new(Service { tasks, ports, image_secrets: ImageSecrets::default(), locks: ObjectLocks::default() })
    }

    /// Returns the state as this member knows it now.
    pub fn latest_view(&self) -> StateView {
        self.tasks.view()
    }

    /// Returns the state as confirmed by a quorum.
    pub async fn confirmed_view(&self) -> Result<StateView, Error> {
        let view = tokio::time::timeout(READ_DEADLINE, self.tasks.cluster.linearizable()).await;
        Ok(view.unwrap_or_else(|_| Err(ReadError("no answer in time".into())))?)
    }

    /// Starts an operation that executes `run` in the background, and returns its description for the client.
    pub fn start_operation<Fut>(&self, spec: OperationSpec, run: impl FnOnce(OperationHandle) -> Fut) -> Operation
    where
        Fut: Future<Output = OperationResult> + Send + 'static,
    {
        self.tasks.operations.start(spec, run)
    }
}

impl std::fmt::Debug for Service {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Service").field("version", &self.ports.version).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Ports {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ports").finish_non_exhaustive()
    }
}
