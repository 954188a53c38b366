//! Requests to the owner of a volume: for its usage, and to take the snapshots for the next update (round) of its
//! standby copies. `VOLUME_USAGE` and `STANDBY_SNAPSHOTS` are the path templates of these requests, and `path_of` fills
//! in a template's parameters.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use basalt_model::{NodeId, VolumeId};
use basalt_runtime::error_chain;
use basalt_step::StepError;
use basalt_transfer::Link;
use basalt_transfer::volume::standby::RoundRequest;
use basalt_transfer::volume::{VolumeSender, VolumeTransport};
use http::StatusCode;

use super::client::PeerClient;
use super::streams::PeerLink;
use super::{STANDBY_SNAPSHOTS, VOLUME_USAGE, path_of};

/// Timeout for measuring a volume: its owner may have to scan every file.
pub(super) const MEASURE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for the snapshots of an instance group: its owner may have to wait while the volumes are busy.
const CAPTURE_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum length of a refusal's text, in bytes.
const MAX_REFUSAL_SIZE: usize = 64 << 10;

/// Serves the usage of this member's volumes.
pub fn routes(volume_sender: Arc<VolumeSender>) -> Router {
    async fn usage(State(volume_sender): State<Arc<VolumeSender>>, Path(id): Path<VolumeId>) -> Response {
        match volume_sender.used_bytes(id).await {
            Ok(bytes) => Json(bytes).into_response(),
            Err(why) => (StatusCode::CONFLICT, why.to_string()).into_response(),
        }
    }
    Router::new().route(VOLUME_USAGE, get(usage)).with_state(volume_sender)
}

/// Fetches volumes from other members.
#[derive(Debug)]
pub struct PeerVolumes(pub Arc<PeerClient>);

#[async_trait]
impl VolumeTransport for PeerVolumes {
    async fn usage(&self, owner: NodeId, id: VolumeId) -> Option<u64> {
        let path = path_of(VOLUME_USAGE, &[&id]);
        self.0.get_json(owner, &path, MEASURE_TIMEOUT).await.ok()
    }

    /// Asks the owner of an instance group to take the snapshots for one update of the group's standby copies.
    async fn capture(&self, owner: NodeId, request: &RoundRequest) -> Result<(), StepError> {
        let exchange = self.0.post(owner, STANDBY_SNAPSHOTS, request, MAX_REFUSAL_SIZE);
        let why = match tokio::time::timeout(CAPTURE_TIMEOUT, exchange).await {
            Ok(Ok(response)) if response.status() == StatusCode::OK => return Ok(()),
            Ok(Ok(error_response)) => String::from_utf8_lossy(error_response.body()).into_owned(),
            Ok(Err(error)) => error_chain(&error),
            Err(_) => "it timed out".to_owned(),
        };
        Err(StepError::PeerGone(format!("its member took no snapshots: {why}")))
    }

    /// Returns an object that opens connections to `owner` for volume transfers.
    fn link(&self, owner: NodeId) -> Box<dyn Link> {
        Box::new(PeerLink { peers: self.0.clone(), member: owner })
    }
}
