//! Uploads of volumes. Bytes go directly to the pool; only the current chunk is held in memory.

use axum::body::BodyDataStream;
use axum::extract::Request;
use basalt_model::command::VolumeCommand;
use basalt_model::keys::volume::SIZE;
use basalt_model::pool::Pool;
use basalt_model::volume::{Content, Origin, Volume};
use basalt_model::{ClusterState, Command};
use basalt_port::volumes::VolumeUpload;
use basalt_service::wait;
use futures_util::StreamExt;
use http::header::CONTENT_LENGTH;
use serde_json::Map;

use super::{import, record};
use crate::await_applied::to_the_end;
use crate::body::discard;
use crate::call::Call;
use crate::dialect::{header, name_header};
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::routes::volume_resource::{operation, url};

/// Bytes of an image after which its project is checked again.
const CHECK: u64 = 64 << 20;

/// Handles `POST …/volumes/custom` with a file as its body.
pub(super) async fn post(call: Call, pool: &Pool, request: Request) -> Reply {
    match header(request.headers(), "type").unwrap_or_default() {
        "" | "backup" => import::post(call, pool, request).await,
        "iso" => image(call, pool, request).await,
        other => {
            let why = format!("{other:?} is not a file type for a volume: backup, iso");
            Err(Error::invalid("X-Incus-type", why))
        }
    }
}

/// Makes a volume of an ISO image. All of it has arrived before the response, as the body ends with that.
async fn image(call: Call, pool: &Pool, request: Request) -> Reply {
    let name = name_header(request.headers(), "name").map(str::to_owned);
    let mut body = request.into_body().into_data_stream();
    let made = match name {
        Ok(name) => made(call, pool, &name, &mut body).await,
        Err(error) => Err(error),
    };
    if made.is_err() {
        discard(&mut body).await;
    }
    made
}

async fn made(call: Call, pool: &Pool, name: &str, body: &mut BodyDataStream) -> Reply {
    let origin = (Content::Iso, Origin::External);
    let mut volume = record::record(&call, (&pool.name, name), origin, Default::default())?;
    let mut upload = call.api.ports.volumes.receive(&volume).await?;
    receive(&call, &volume, body, upload.as_mut()).await?;
    let (length, content) = upload.finish().await?;
    volume.config.insert(SIZE.to_string(), length.to_string());
    let (id, url, project) = (volume.id, url(&volume), volume.project.clone());
    let new = operation(&call, "Creating storage volume", &volume);
    let create = create_command(volume);
    let api = call.api.clone();
    // Even if the client leaves now: the record must not stay without its content.
    let started = to_the_end(&api, async move {
        call.propose(create).await?;
        let api = call.api.clone();
        Ok(api.start_operation(new, |handle| async move {
            wait::volume::filled(&call.api.tasks, id, content.deliver(), &handle).await?;
            call.happened("storage-volume-created", url, Some(&project));
            Ok(Map::new())
        }))
    });
    reply::operation(&started.await?)
}

fn create_command(volume: Volume) -> Command {
    Command::Volume(VolumeCommand::Create { volume: Box::new(volume), snapshots: Vec::new() })
}

/// Receives an image as long as the cluster would take it: a project that may have little must not fill the pool of others.
/// Not all clients announce its length.
async fn receive(
    call: &Call,
    volume: &Volume,
    body: &mut BodyDataStream,
    upload: &mut dyn VolumeUpload,
) -> Result<(), Error> {
    let announced =
        call.headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or(0u64);
    let (mut length, mut checked) = (0u64, 0u64);
    while let Some(chunk) = body.next().await {
        let chunk = chunk.map_err(|_| Error::invalid("body", "ended early"))?;
        length += chunk.len() as u64;
        if length > checked {
            let mut sized = volume.clone();
            sized.config.insert(SIZE.to_string(), length.max(announced).to_string());
            ClusterState::clone(&call.api.view()).apply(&create_command(sized))?;
            checked = length + CHECK;
        }
        upload.write(chunk).await?;
    }
    if length == 0 { Err(Error::invalid("body", "is empty")) } else { Ok(()) }
}
