//! The requests that the target of a VM's live migration sends to the source: for the VM's description and the record
//! of its virtual hardware, and for the migration's connections. Each connection has one purpose, such as the memory or
//! one disk. The description has the facts about the running VM from which the target recreates it. The hardware record
//! has the virtual hardware that the VM keeps across restarts. An `OutgoingMigrationId` identifies a migration by its
//! instance and by the epoch that the instance gets on the target.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use axum::Router;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use basalt_agent::Agent;
use basalt_driver::ByteStream;
use basalt_migration::source::vm;
use basalt_migration::vm_transport::{ConnectionPurpose, OutgoingMigrationId, VmTransport};
use basalt_model::{Epoch, InstanceId, NodeId};
use basalt_port::transfer::Rounds;
use basalt_runtime::{Supervisor, error_chain};
use basalt_step::StepError;
use http::{Request, StatusCode};

use super::client::PeerClient;
use super::{VM_DESCRIPTION, VM_HARDWARE, VM_MIGRATION_CONNECTION, path_of, transfers, upgrade};

/// Name of the protocol to which an HTTP connection is upgraded, to become one of the migration's connections.
const PROTOCOL: &str = "basalt-machine";
/// Maximum size of a VM's description or of an error text, in bytes.
const MAX_RESPONSE_SIZE: usize = 1 << 20;

/// Returns this member's agent, or `None` before it has started.
pub type AgentSource = Arc<dyn Fn() -> Option<Arc<Agent>> + Send + Sync>;

#[derive(Clone)]
struct Service {
    agent: AgentSource,
    supervisor: Supervisor,
}

fn error_response(error: &StepError) -> Response {
    let status = if error.is_transient() { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::CONFLICT };
    (status, error.to_string()).into_response()
}

/// Serves the requests about VMs that migrate away from this member.
pub fn routes(agent: AgentSource, supervisor: Supervisor) -> Router {
    async fn describe(State(service): State<Service>, Path((id, epoch)): Path<(InstanceId, u64)>) -> Response {
        let Some(agent) = (service.agent)() else { return StatusCode::SERVICE_UNAVAILABLE.into_response() };
        match vm::describe(
            agent.for_migration().migration_context(),
            OutgoingMigrationId { id, target_epoch: Epoch(epoch) },
        )
        .await
        {
            Ok(description) => description.into_response(),
            Err(why) => error_response(&why),
        }
    }
    async fn hardware(State(service): State<Service>, Path((id, epoch)): Path<(InstanceId, u64)>) -> Response {
        let Some(agent) = (service.agent)() else { return StatusCode::SERVICE_UNAVAILABLE.into_response() };
        match vm::hardware_record(&*agent, OutgoingMigrationId { id, target_epoch: Epoch(epoch) }).await {
            Ok(Some(hardware)) => hardware.into_response(),
            Ok(None) => StatusCode::NO_CONTENT.into_response(),
            Err(why) => error_response(&why),
        }
    }
    async fn connect(
        State(service): State<Service>,
        Path((id, epoch, line)): Path<(InstanceId, u64, String)>,
        request: Request<Body>,
    ) -> Response {
        let Some(line) = ConnectionPurpose::from_name(&line) else { return StatusCode::NOT_FOUND.into_response() };
        let Some(agent) = (service.agent)() else {
            return StatusCode::SERVICE_UNAVAILABLE.into_response();
        };
        let migration_id = OutgoingMigrationId { id, target_epoch: Epoch(epoch) };
        upgrade::accept(request, PROTOCOL, &service.supervisor, move |connection| {
            vm::accept_connection(agent, migration_id, line, Box::new(connection));
        })
    }
    Router::new()
        .route(VM_DESCRIPTION, get(describe))
        .route(VM_HARDWARE, get(hardware))
        .route(VM_MIGRATION_CONNECTION, get(connect))
        .with_state(Service { agent, supervisor })
}

/// Sends a GET to `owner` and returns the response as text. `None` if the response has no content.
async fn get_text(peers: &PeerClient, owner: NodeId, path: &str) -> Result<Option<String>, StepError> {
    let response =
        peers.get(owner, path, MAX_RESPONSE_SIZE).await.map_err(|error| StepError::PeerGone(error_chain(&error)))?;
    let text = String::from_utf8_lossy(response.body()).into_owned();
    match response.status() {
        StatusCode::OK => Ok(Some(text)),
        StatusCode::NO_CONTENT => Ok(None),
        StatusCode::CONFLICT => Err(StepError::Refused(text)),
        status => Err(StepError::PeerGone(format!("member {owner} answered {status}: {text}"))),
    }
}

#[async_trait]
impl VmTransport for PeerClient {
    async fn hardware(&self, owner: NodeId, migration_id: OutgoingMigrationId) -> Result<Option<String>, StepError> {
        let path = path_of(VM_HARDWARE, &[&migration_id.id, &migration_id.target_epoch.0]);
        get_text(self, owner, &path).await
    }

    async fn describe(&self, owner: NodeId, migration_id: OutgoingMigrationId) -> Result<String, StepError> {
        let path = path_of(VM_DESCRIPTION, &[&migration_id.id, &migration_id.target_epoch.0]);
        let description = get_text(self, owner, &path).await?;
        description.ok_or_else(|| StepError::PeerGone(format!("member {owner} did not return the VM's description")))
    }

    /// Asks the source how many rounds of disk changes it has copied.
    async fn rounds(&self, owner: NodeId, id: InstanceId) -> Option<Rounds> {
        transfers::rounds(self, owner, id.into()).await
    }

    async fn open(
        &self,
        owner: NodeId,
        migration_id: OutgoingMigrationId,
        line: ConnectionPurpose,
    ) -> io::Result<Box<dyn ByteStream>> {
        let path = path_of(VM_MIGRATION_CONNECTION, &[&migration_id.id, &migration_id.target_epoch.0, &line.name()]);
        Ok(Box::new(upgrade::open(self, owner, &path, PROTOCOL).await?))
    }
}
