//! Requests to the owner of a volume: its usage, and the snapshots for a round of standby copies.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use basalt_model::{NodeId, VolumeId};
use basalt_runtime::chain;
use basalt_step::StepError;
use basalt_transfer::Link;
use basalt_transfer::volume::standby::RoundRequest;
use basalt_transfer::volume::{VolumeSender, VolumeTransport};
use http::StatusCode;

use super::client::PeerClient;
use super::streams::PeerLink;

/// Timeout for measuring a volume: its owner may have to scan every file.
pub(super) const MEASURE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for the snapshots of a group: its owner may have to wait for the volumes.
const CAPTURE_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum length of a refusal's text, in bytes.
const MAX_REFUSAL_SIZE: usize = 64 << 10;

/// Serves the usage of this member's volumes.
pub fn routes(volume_sender: Arc<VolumeSender>) -> Router {
    async fn usage(State(volume_sender): State<Arc<VolumeSender>>, Path(id): Path<VolumeId>) -> Response {
        match volume_sender.usage(id).await {
            Ok(bytes) => Json(bytes).into_response(),
            Err(why) => (StatusCode::CONFLICT, why.to_string()).into_response(),
        }
    }
    Router::new().route(&format!("{}/{{id}}/usage", super::VOLUMES), get(usage)).with_state(volume_sender)
}

/// Fetches volumes from other members.
#[derive(Debug)]
pub struct PeerVolumes(pub Arc<PeerClient>);

#[async_trait]
impl VolumeTransport for PeerVolumes {
    async fn usage(&self, owner: NodeId, id: VolumeId) -> Option<u64> {
        self.0.get_json(owner, &format!("{}/{id}/usage", super::VOLUMES), MEASURE_TIMEOUT).await.ok()
    }

    async fn capture(&self, owner: NodeId, request: &RoundRequest) -> Result<(), StepError> {
        let exchange = async {
            let answer = self.0.post(owner, super::STANDBY_STATES, request).await.map_err(|error| chain(&error))?;
            if answer.status() == StatusCode::OK {
                return Ok(());
            }
            let text = axum::body::to_bytes(Body::new(answer.into_body()), MAX_REFUSAL_SIZE).await.unwrap_or_default();
            Err(String::from_utf8_lossy(&text).into_owned())
        };
        let taken =
            tokio::time::timeout(CAPTURE_TIMEOUT, exchange).await.unwrap_or_else(|_| Err("it timed out".to_owned()));
        taken.map_err(|why| StepError::PeerGone(format!("its member took no snapshots: {why}")))
    }

    fn link(&self, owner: NodeId) -> Box<dyn Link> {
        Box::new(PeerLink { peers: self.0.clone(), owner })
    }
}
