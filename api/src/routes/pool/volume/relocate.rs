//! `POST` of a volume: renames it, moves it to another pool, project or member, or sends it to another server. Devices that
//! have the volume follow a move.

use axum::body::Body;
use axum::extract::Request;
use basalt_model::command::VolumeCommand;
use basalt_model::volume::{CopyOf, Job, Origin, Stage, Volume};
use basalt_model::{Command, Epoch, Generation, NodeId, VolumeId, VolumeName};
use basalt_service::wait;
use basalt_types::volume::Change;
use serde_json::Map;

use super::{Place, copy, find, home, migrate};
use crate::body::{MAX_JSON, parse_json, read_bytes};
use crate::call::{Call, Segment};
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::routes::volume_resource::{operation, url};

pub(super) async fn post(call: Call, Segment(place): Segment<Place>, request: Request) -> Reply {
    let (parts, body) = request.into_parts();
    let bytes = read_bytes(body, MAX_JSON).await?;
    let body: Change = parse_json(&bytes)?;
    let to = destination(&call, &body)?;
    if to.is_none() && (body.migration || body.target.is_some()) {
        let request = Request::from_parts(parts, Body::from(bytes));
        return migrate::send(call, &place, request, (body.target, body.volume_only)).await;
    }
    let volume = match to {
        // The volumes of a lone server are on "none".
        Some(_) => find::custom_on(&call, &place, location(&body).filter(|member| *member != "none"))?,
        None => find::custom(&call, &place)?,
    };
    let home = to.unwrap_or(volume.home);
    let pool = if body.pool.is_empty() { volume.pool.clone() } else { call.pool(&body.pool)?.name };
    let project = if body.project.is_empty() { call.project()? } else { copy::visible(&call, &body.project)? };
    // The request's own project may share the volumes of the default project.
    let project = if project == call.project()? { volume.project.clone() } else { project };
    let name = match body.name.as_str() {
        "" => volume.name.clone(),
        text => VolumeName::new(text).map_err(|e| Error::invalid("name", e))?,
    };
    if (&pool, &project, home) == (&volume.pool, &volume.project, volume.home) {
        return rename(&call, volume, name).await;
    }
    let moved = Volume { home, pool, project, name, ..volume.clone() };
    relocate(call, volume, moved).await
}

/// Returns where the volume is, if the request says so.
fn location(body: &Change) -> Option<&str> {
    body.source.as_ref().map(|source| source.location.as_str()).filter(|location| !location.is_empty())
}

/// Returns the destination member of a volume move: the one in `target=`, if the request specifies the volume's
/// location. In any other request, `target=` is that location.
fn destination(call: &Call, body: &Change) -> Result<Option<NodeId>, Error> {
    if !body.migration || body.target.is_some() || location(body).is_none() || call.query("target").is_none() {
        return Ok(None);
    }
    let home = call.other_target()?.unwrap_or_else(|| call.me());
    home::permitted(call, home)?;
    if call.view.online(home) {
        Ok(Some(home))
    } else {
        Err(Error::Unavailable("the member in target= is offline".into()))
    }
}

async fn rename(call: &Call, volume: Volume, name: VolumeName) -> Reply {
    call.propose(Command::Volume(VolumeCommand::Rename { id: volume.id, name: name.clone() })).await?;
    let url = url(&Volume { name, ..volume.clone() });
    call.happened("storage-volume-renamed", url.clone(), Some(&volume.project));
    reply::created(&url)
}

/// Makes a copy that takes the place of the volume once it is complete. All snapshots come along, as with stock servers.
/// Nobody can write to the volume meanwhile.
async fn relocate(call: Call, volume: Volume, moved: Volume) -> Reply {
    if let Some(lost) = wait::volume::lost_home(&call.view, &volume) {
        return Err(lost.into());
    }
    let id = VolumeId(uuid::Uuid::now_v7());
    let (copy, snapshots) = copy::plan(volume.id, None, copy::copied(&call.view, &volume, id));
    let moved = Volume {
        id,
        epoch: Epoch(1),
        origin: Origin::Copy(Box::new(CopyOf { moves: true, ..copy })),
        generation: Generation(1),
        stage: Stage::Pending,
        job: Job::default(),
        ..moved
    };
    let (url, project) = (url(&moved), moved.project.clone());
    let mut new = operation(&call, "Moving storage volume", &volume);
    new.resources = vec![("storage_volumes", url.clone())];
    call.propose(Command::Volume(VolumeCommand::Create { volume: Box::new(moved), snapshots })).await?;
    let api = call.api.clone();
    let started = api.start_operation(new, |handle| async move {
        wait::volume::made(&call.api.tasks, id, &handle).await?;
        call.happened("storage-volume-renamed", url, Some(&project));
        Ok(Map::new())
    });
    reply::operation(&started)
}
