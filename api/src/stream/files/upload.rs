//! Receives the body of a file upload. The guest's file changes only once the whole body has arrived.

use std::path::Path;
use std::sync::Arc;

use axum::body::Body;
use basalt_port::files::upload::Upload;
use basalt_port::files::{FileError, SetAttributes};
use basalt_service::Spawner;
use futures_util::StreamExt;
use tokio::sync::oneshot;

use super::file_error;
use crate::error::Error;

/// Writes the body and commits it, or else discards the upload.
pub(super) async fn receive(
    spawner: &Spawner,
    upload: Upload,
    path: &Path,
    new_attributes: SetAttributes,
    body: Body,
) -> Result<(), Error> {
    let content = Arc::clone(upload.new_content_file());
    let is_overwriting = upload.existing_file().is_some();
    let (body_end_sender, body_end_receiver) = oneshot::channel();
    let (outcome_sender, outcome) = oneshot::channel();
    // Commit or discard in a separate task: this future is dropped if the client disconnects.
    let shutdown = spawner.shutdown().clone();
    // A shutdown does not cancel a task from `spawn_to_end`, so the task watches for the shutdown itself.
    spawner.spawn_to_end("api upload", async move {
        match shutdown.run_until_cancelled(body_end_receiver).await {
            Some(Ok(())) => drop(outcome_sender.send(upload.commit(new_attributes).await.map(drop))),
            Some(Err(_)) | None => upload.discard().await,
        }
    });
    let to_api_error = |error| match error {
        FileError::NoSpace(_) | FileError::VolumeFull if is_overwriting => Error::NoSpace(format!(
            "{}: {error}. The file is unchanged: free space for the new content beside it, or delete it first",
            path.display()
        )),
        other => file_error(path, other),
    };
    let mut chunks = body.into_data_stream();
    let mut offset = 0;
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|_| Error::invalid("body", "ended early: the file is unchanged"))?;
        let length = chunk.len() as u64;
        content.write_at(offset, chunk).await.map_err(to_api_error)?;
        offset += length;
    }
    // If the task has already ended, awaiting `outcome` reports that.
    let _ = body_end_sender.send(());
    let stopping_error = |_| Error::Unavailable("the member is stopping, and the file is unchanged: try again".into());
    outcome.await.map_err(stopping_error)?.map_err(to_api_error)
}
