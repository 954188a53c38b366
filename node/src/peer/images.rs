//! Image file transfer between members: streamed, hashed on receipt, stored only if the hash matches.

use std::time::Duration;

use async_trait::async_trait;
use axum::Router;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use basalt_model::image::Image;
use basalt_model::{Fingerprint, NodeId};
use basalt_pools::image_cache::ImageFetcher;
use basalt_storage::image::{ImageStore, Import};
use futures_util::StreamExt;
use http::{Request, StatusCode};
use tokio_util::io::ReaderStream;

use super::client::PeerClient;
use super::{IMAGE_FILE, path_of};

/// Time limit for the head of the response and for each chunk. After a timeout, the next member with the image is
/// tried.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(20);

/// Size of the buffer through which a served file is read.
const READ_BUFFER_BYTES: usize = 256 << 10;

/// Serves this member's image files.
pub fn routes(store: ImageStore) -> Router {
    async fn serve_part(
        State(store): State<ImageStore>,
        Path((fingerprint, part)): Path<(String, String)>,
    ) -> Response {
        let Ok(fingerprint) = Fingerprint::new(fingerprint) else { return StatusCode::BAD_REQUEST.into_response() };
        let files = match store.get(&fingerprint).await {
            Ok(Some(files)) => files,
            Ok(None) => return StatusCode::NOT_FOUND.into_response(),
            Err(error) => {
                tracing::warn!(%error, "cannot serve an image file");
                return StatusCode::INTERNAL_SERVER_ERROR.into_response();
            }
        };
        let path = match part.as_str() {
            "metadata" => Some(files.metadata),
            "rootfs" => files.rootfs,
            _ => None,
        };
        let Some(path) = path else { return StatusCode::NOT_FOUND.into_response() };
        match tokio::fs::File::open(&path).await {
            Ok(file) => Body::from_stream(ReaderStream::with_capacity(file, READ_BUFFER_BYTES)).into_response(),
            Err(_) => StatusCode::NOT_FOUND.into_response(),
        }
    }
    Router::new().route(IMAGE_FILE, get(serve_part)).with_state(store)
}

#[async_trait]
impl ImageFetcher for PeerClient {
    async fn fetch(&self, image: &Image, source: NodeId, store: &ImageStore) -> Result<(), String> {
        let mut import = store.begin_import().await.map_err(|e| basalt_runtime::error_chain(&e))?;
        copy_part(self, image, source, "metadata", &mut import).await?;
        if image.format == basalt_model::image::Format::Split {
            import.start_rootfs().await.map_err(|e| basalt_runtime::error_chain(&e))?;
            copy_part(self, image, source, "rootfs", &mut import).await?;
        }
        import.finish(Some(&image.fingerprint)).await.map(|_| ()).map_err(|e| basalt_runtime::error_chain(&e))
    }
}

async fn copy_part(
    peers: &PeerClient,
    image: &Image,
    source: NodeId,
    part: &str,
    import: &mut Import,
) -> Result<(), String> {
    let path = path_of(IMAGE_FILE, &[&image.fingerprint, &part]);
    let request = Request::get(path).body(Body::empty()).map_err(|e| e.to_string())?;
    let response = tokio::time::timeout(CHUNK_TIMEOUT, peers.send(source, request)).await;
    let response =
        response.map_err(|_| stalled_message(image, source))?.map_err(|e| basalt_runtime::error_chain(&e))?;
    if response.status() != StatusCode::OK {
        return Err(format!(
            "member {source} answered {} for {part} of image {}",
            response.status(),
            image.fingerprint
        ));
    }
    let mut chunks = Body::new(response.into_body()).into_data_stream();
    loop {
        match tokio::time::timeout(CHUNK_TIMEOUT, chunks.next()).await {
            Err(_) => return Err(stalled_message(image, source)),
            Ok(None) => return Ok(()),
            Ok(Some(Err(error))) => return Err(format!("member {source}: {error}")),
            Ok(Some(Ok(bytes))) => import.write(&bytes).await.map_err(|e| basalt_runtime::error_chain(&e))?,
        }
    }
}

fn stalled_message(image: &Image, source: NodeId) -> String {
    format!("member {source} stalled while sending image {}", image.fingerprint)
}
