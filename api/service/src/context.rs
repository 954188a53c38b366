//! The context that operations and other long-running work share: the ports that they call, and the member's running
//! operations, downloads and event listeners.

use std::sync::Arc;
use std::time::Duration;

use basalt_model::{Applied, Cluster, Command, ProposeError, StateView};
use basalt_port::image::Images;
use basalt_port::remote::Remotes;
use basalt_port::transfer::Transfers;
use tokio_util::sync::CancellationToken;

use crate::download::Downloads;
use crate::error::Error;
use crate::event::EventHub;
use crate::operation::Operations;
use crate::spawner::Spawner;

/// Time after which the outcome of a command counts as unknown.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(20);

/// Ports and registries that all long-running work of a member shares.
pub struct TaskContext {
    pub cluster: Arc<dyn Cluster>,
    /// The image files on this member.
    pub images: Arc<dyn Images>,
    /// The client for image servers.
    pub remotes: Arc<dyn Remotes>,
    /// Reports the progress of volume and memory transfers on any member.
    pub transfers: Arc<dyn Transfers>,
    pub events: EventHub,
    pub operations: Operations,
    pub spawner: Spawner,
    pub(crate) downloads: Downloads,
}

impl std::fmt::Debug for TaskContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TaskContext").field("operations", &self.operations).finish_non_exhaustive()
    }
}

impl TaskContext {
    /// Creates the context. `shutdown` ends all operations.
    pub fn new(
        cluster: Arc<dyn Cluster>,
        images: Arc<dyn Images>,
        remotes: Arc<dyn Remotes>,
        transfers: Arc<dyn Transfers>,
        shutdown: CancellationToken,
    ) -> Arc<Self> {
        let spawner = Spawner::new(shutdown);
        let events = EventHub::new(cluster.clone());
        let operations = Operations::new(cluster.clone(), events.clone(), spawner.clone());
        let downloads = Downloads::default();
        Arc::new(TaskContext { cluster, images, remotes, transfers, events, operations, spawner, downloads })
    }

    /// Returns the replicated state as this member knows it.
    pub fn view(&self) -> StateView {
        self.cluster.view()
    }

    /// Proposes a command and waits until it is applied.
    ///
    /// # Errors
    /// The command was refused, did not reach a quorum, or its outcome is unknown.
    pub async fn propose(&self, command: Command) -> Result<Applied, Error> {
        match tokio::time::timeout(PROPOSE_TIMEOUT, self.cluster.propose(command)).await {
            Ok(outcome) => Ok(outcome?),
            Err(_) => Err(ProposeError::Unknown("no answer from the leader in time".into()).into()),
        }
    }
}
