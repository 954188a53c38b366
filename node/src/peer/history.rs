//! The history of an instance's resource usage, which its new owner fetches from the previous one.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::extract::{Path, State};
use axum::routing::get;
use axum::{Json, Router};
use basalt_model::{InstanceId, NodeId};
use basalt_port::PortError;
use basalt_watch::history::{PreviousOwners, Store};
use http::StatusCode;

use super::client::PeerClient;

/// Time limit for an answer. The next sample must not be missed.
const DEADLINE: Duration = Duration::from_secs(5);

/// Serves this member's history.
pub fn routes(store: Arc<Store>) -> Router {
    async fn export(State(store): State<Arc<Store>>, Path(id): Path<String>) -> Result<Json<Vec<u8>>, StatusCode> {
        let id: InstanceId = id.parse().map_err(|_| StatusCode::NOT_FOUND)?;
        let bytes = tokio::task::spawn_blocking(move || store.export(id)).await;
        bytes.map(Json).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
    }
    Router::new().route(&format!("{}/{{id}}", super::HISTORY), get(export)).with_state(store)
}

/// Fetches usage history from other members.
#[derive(Debug)]
pub struct PeerHistory(pub Arc<PeerClient>);

#[async_trait]
impl PreviousOwners for PeerHistory {
    async fn history(&self, node: NodeId, id: InstanceId) -> Result<Vec<u8>, PortError> {
        self.0.get_json(node, &format!("{}/{id}", super::HISTORY), DEADLINE).await
    }
}
