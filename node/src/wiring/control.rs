//! Routes of the unix socket that control this node, for `incus admin waitready`, `incus admin shutdown` and `incus admin
//! recover`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::State;
use axum::routing::{get, put};
use axum::{Json, Router};
use basalt_model::{Cluster, NodeId};
use basalt_runtime::Shutdown;
use basalt_types::envelope::Envelope;
use http::StatusCode;

use super::member::Services;
use crate::adapter::telemetry::NodeTelemetry;
use crate::recover::serve;

/// For this long after its start, a member with a stale state reports that it is not ready. Without a limit, a member
/// without a quorum would never be ready.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone)]
struct Control {
    cluster: Arc<dyn Cluster>,
    /// Used only to find out whether this node's agent has started.
    telemetry: Arc<NodeTelemetry>,
    shutdown: Shutdown,
    started_at: Instant,
}

type EmptyResponse = (StatusCode, Json<Envelope<()>>);

pub(super) fn routes(services: &Services) -> Router {
    let control = Control {
        cluster: services.cluster.clone(),
        telemetry: services.telemetry.clone(),
        shutdown: services.supervisor.shutdown().clone(),
        started_at: Instant::now(),
    };
    Router::new()
        .route("/internal/ready", get(ready))
        .route("/internal/shutdown", put(shutdown))
        .with_state(control)
        .merge(serve::local_routes(services.volume_recovery.clone()))
}

/// Succeeds once this node manages its guests and has caught up with the leader. A node without a cluster is ready at
/// once: it waits for `basalt init`.
async fn ready(State(control): State<Control>) -> EmptyResponse {
    let raft_status = control.cluster.raft_status();
    let is_catching_up = raft_status.is_view_stale && control.started_at.elapsed() < CATCH_UP_TIMEOUT;
    // A node without a cluster has the default id. `telemetry.agent` is set once the node is a member and has started
    // the agent that manages its guests.
    if raft_status.local_id == NodeId::default() || control.telemetry.agent.get().is_some() && !is_catching_up {
        // A `sync` envelope is the API's response to a request that has completed.
        (StatusCode::OK, Json(Envelope::sync(None)))
    } else {
        let why = "this member has not received the state of its cluster yet".to_owned();
        (StatusCode::SERVICE_UNAVAILABLE, Json(Envelope::error(503, why)))
    }
}

/// Stops basaltd like a signal does: running requests end first, this one included, and guests keep running.
async fn shutdown(State(control): State<Control>) -> EmptyResponse {
    tracing::info!("stopping, as requested on the unix socket");
    control.shutdown.cancel();
    (StatusCode::OK, Json(Envelope::sync(None)))
}
