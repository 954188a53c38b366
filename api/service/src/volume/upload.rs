//! Uploads of volumes. Bytes go directly to the pool; only the current chunk is held in memory.

use basalt_model::command::VolumeCommand;
use basalt_model::keys::volume::SIZE;
use basalt_model::pool::Pool;
use basalt_model::volume::{Content, CustomVolume, Origin, Volume};
use basalt_model::{ClusterState, Command};
use basalt_port::volumes::VolumeUpload;
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use serde_json::Map;

use super::record;
use crate::await_applied::run_to_completion;
use crate::call::Call;
use crate::error::Error;
use crate::outcome::Outcome;
use crate::volume_resource::{operation_spec, url};
use crate::wait;

/// Number of received bytes after which the project's quota is checked again.
const QUOTA_CHECK_BYTES: u64 = 64 << 20;

/// Creates a volume from an uploaded ISO image. `announced_length` is its length in bytes according to the client, or 0
/// if unknown.
pub async fn create_from_iso<E>(
    call: Call,
    pool: &Pool,
    name: &str,
    announced_length: u64,
    body: impl Stream<Item = Result<Bytes, E>> + Unpin,
) -> Outcome {
    let empty_config = Default::default();
    let mut volume = record::new_volume(&call, &pool.name, name, Content::Iso, Origin::External, empty_config)?;
    let mut upload = call.ports.volumes.receive(&volume).await?;
    receive(&call, &volume, announced_length, body, upload.as_mut()).await?;
    let (length, content) = upload.finish().await?;
    volume.config.insert(SIZE.to_string(), length.to_string());
    let id = volume.id;
    let url = url(&volume);
    let project = volume.project.clone();
    let spec = operation_spec(&call, "Creating storage volume", Volume::custom(&call.view, &volume));
    let command = create_command(volume);
    // Continue even if the client disconnects, so that the record is not left without its content.
    run_to_completion(&call.clone(), async move {
        call.propose(command).await?;
        call.continue_in_operation(spec, |call, handle| async move {
            // Hand the uploaded content to the agent, and wait for the volume. If that fails, the volume is deleted.
            wait::volume::delivered_or_abandon(&call.tasks, id, content.deliver(), &handle).await?;
            call.publish_event("storage-volume-created", url, Some(&project));
            Ok(Map::new())
        })
    })
    .await
}

fn create_command(volume: CustomVolume) -> Command {
    Command::Volume(VolumeCommand::Create { volume: Box::new(volume), snapshots: Vec::new() })
}

/// Receives an ISO image and checks the project's quota, so that a project with a small quota cannot fill a pool that
/// other projects use. The check is repeated while the image grows, because not all clients announce its length.
async fn receive<E>(
    call: &Call,
    volume: &CustomVolume,
    announced_length: u64,
    mut body: impl Stream<Item = Result<Bytes, E>> + Unpin,
    upload: &mut dyn VolumeUpload,
) -> Result<(), Error> {
    let mut received_bytes = 0u64;
    let mut next_check_length = 0u64;
    while let Some(chunk) = body.next().await {
        let chunk = chunk.map_err(|_| Error::invalid("body", "ended early"))?;
        received_bytes += chunk.len() as u64;
        if received_bytes > next_check_length {
            let mut volume_with_size = volume.clone();
            volume_with_size.config.insert(SIZE.to_string(), received_bytes.max(announced_length).to_string());
            // Tries the command on a copy of the state, which checks the quota.
            ClusterState::clone(&call.latest_view()).apply(&create_command(volume_with_size))?;
            next_check_length = received_bytes + QUOTA_CHECK_BYTES;
        }
        upload.write(chunk).await?;
    }
    if received_bytes == 0 { Err(Error::invalid("body", "is empty")) } else { Ok(()) }
}
