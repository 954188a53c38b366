//! Transfers the history of an instance's resource usage: after a move, the new owner fetches it from the previous
//! owner.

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
// `HISTORY` is the path template of the route, and `path_of` fills in its parameters.
use super::{HISTORY, path_of};

/// Time limit for a response. It is short because the task that fetches a history also samples resource usage at fixed
/// intervals, and must not miss its next sample.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the route from which other members fetch the usage history that this member has stored for an instance.
pub fn routes(store: Arc<Store>) -> Router {
    async fn export(State(store): State<Arc<Store>>, Path(id): Path<String>) -> Result<Json<Vec<u8>>, StatusCode> {
        let id: InstanceId = id.parse().map_err(|_| StatusCode::NOT_FOUND)?;
        let bytes = tokio::task::spawn_blocking(move || store.export(id)).await;
        bytes.map(Json).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
    }
    Router::new().route(HISTORY, get(export)).with_state(store)
}

#[async_trait]
impl PreviousOwners for PeerClient {
    /// Fetches the encoded usage history of instance `id` from its previous owner `node`.
    async fn history(&self, node: NodeId, id: InstanceId) -> Result<Vec<u8>, PortError> {
        let path = path_of(HISTORY, &[&id]);
        self.get_json(node, &path, RESPONSE_TIMEOUT).await
    }
}
