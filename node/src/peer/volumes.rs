//! Whole volumes between members, for those of earlier releases: one request, one stream, at the receiver's pace. Also how
//! much a volume holds.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use basalt_model::{NodeId, VolumeId};
use basalt_runtime::chain;
use basalt_step::StepError;
use basalt_transfer::Link;
use basalt_transfer::volume::standby::RoundRequest;
use basalt_transfer::volume::{VolumeRequest, VolumeSender, VolumeTransport};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use http::StatusCode;
use tokio::io::AsyncRead;
use tokio_util::io::{ReaderStream, StreamReader};

use super::client::PeerClient;
use super::streams::PeerLink;

/// Time limit for the next chunk of a stream: the sender may have to walk a large tree first.
const CHUNK: Duration = Duration::from_secs(120);
/// Timeout for measuring a volume: its owner may have to scan every file.
pub(super) const MEASURING: Duration = Duration::from_secs(60);
/// Timeout for the snapshots of a group: its owner may have to wait for the volumes.
const CAPTURING: Duration = Duration::from_secs(300);
/// Chunk size in bytes.
const SIZE: usize = 256 << 10;
/// Maximum length of a refusal's text, in bytes.
const REFUSAL: usize = 64 << 10;

/// Serves this member's volumes.
pub fn routes(volume_sender: Arc<VolumeSender>) -> Router {
    async fn send(State(volume_sender): State<Arc<VolumeSender>>, Json(request): Json<VolumeRequest>) -> Response {
        match volume_sender.send(request).await {
            Ok(stream) => Body::from_stream(ReaderStream::with_capacity(stream, SIZE)).into_response(),
            Err(why) => (StatusCode::CONFLICT, why.to_string()).into_response(),
        }
    }
    async fn usage(State(volume_sender): State<Arc<VolumeSender>>, Path(id): Path<VolumeId>) -> Response {
        match volume_sender.usage(id).await {
            Ok(bytes) => Json(bytes).into_response(),
            Err(why) => (StatusCode::CONFLICT, why.to_string()).into_response(),
        }
    }
    Router::new()
        .route(super::VOLUMES, post(send))
        .route(&format!("{}/{{id}}/usage", super::VOLUMES), get(usage))
        .with_state(volume_sender)
}

/// Fetches volumes from other members.
#[derive(Debug)]
pub struct PeerVolumes(pub Arc<PeerClient>);

#[async_trait]
impl VolumeTransport for PeerVolumes {
    async fn open(&self, owner: NodeId, request: &VolumeRequest) -> Result<Box<dyn AsyncRead + Send + Unpin>, String> {
        // No deadline: the sender may have to wait until the volume is free.
        let answer = self.0.post(owner, super::VOLUMES, request).await.map_err(|e| chain(&e))?;
        let status = answer.status();
        let body = Body::new(answer.into_body());
        if status != StatusCode::OK {
            let text = axum::body::to_bytes(body, REFUSAL).await.unwrap_or_default();
            return Err(format!("member {owner} did not send the volume: {}", String::from_utf8_lossy(&text)));
        }
        Ok(Box::new(StreamReader::new(Box::pin(chunks(body)))))
    }

    async fn usage(&self, owner: NodeId, id: VolumeId) -> Option<u64> {
        self.0.get_json(owner, &format!("{}/{id}/usage", super::VOLUMES), MEASURING).await.ok()
    }

    async fn capture(&self, owner: NodeId, request: &RoundRequest) -> Result<(), StepError> {
        let exchange = async {
            let answer = self.0.post(owner, super::STANDBY_STATES, request).await.map_err(|error| chain(&error))?;
            if answer.status() == StatusCode::OK {
                return Ok(());
            }
            let text = axum::body::to_bytes(Body::new(answer.into_body()), REFUSAL).await.unwrap_or_default();
            Err(String::from_utf8_lossy(&text).into_owned())
        };
        let taken = tokio::time::timeout(CAPTURING, exchange).await.unwrap_or_else(|_| Err("it timed out".to_owned()));
        taken.map_err(|why| StepError::PeerGone(format!("its member took no snapshots: {why}")))
    }

    fn link(&self, owner: NodeId) -> Box<dyn Link> {
        Box::new(PeerLink { peers: self.0.clone(), owner })
    }
}

/// Returns the body's chunks, each within [`CHUNK`].
fn chunks(body: Body) -> impl Stream<Item = io::Result<Bytes>> + Send {
    stream::unfold(Some(body.into_data_stream()), |body| async {
        let mut body = body?;
        match tokio::time::timeout(CHUNK, body.next()).await {
            Ok(None) => None,
            Ok(Some(Ok(chunk))) => Some((Ok(chunk), Some(body))),
            Ok(Some(Err(error))) => Some((Err(io::Error::other(error)), None)),
            Err(_) => Some((Err(io::Error::new(io::ErrorKind::TimedOut, "the sending member stalled")), None)),
        }
    })
}
