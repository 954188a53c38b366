//! Snapshots of volumes. Those of root volumes belong to the instances: here they are only listed.

use super::find::existing;
use axum::body::Body;
use axum::extract::Request;
use basalt_model::command::VolumeCommand;
use basalt_model::volume::{Volume, VolumeSnapshot};
use basalt_model::{Command, SnapshotId, SnapshotName, Timestamp, keys, restriction, snapshot};
use basalt_port::clock;
use basalt_scheduler::snapshot_name;
use basalt_service::operation::New;
use basalt_service::wait;
use basalt_types::volume as wire;
use serde_json::Map;

use super::{Kind, OWNER, Place, find, migrate};
use crate::body::{Json, MAX_JSON, parse_json, read_bytes};
use crate::call::{Call, Segment};
use crate::error::Error;
use crate::etag;
use crate::filter::Filter;
use crate::reply::{self, Reply};
use crate::route::{Access, Parameter, Route};
use crate::routes::volume_resource::{operation, url};

pub(super) fn routes() -> Vec<Route> {
    const ALL: &str = "/{kind}/{volume}/snapshots";
    const ONE: &str = "/{kind}/{volume}/snapshots/{snapshot}";
    vec![
        Route::get(ALL, Access::Projects, list, "Snapshots of a volume.")
            .with(&[Parameter::Filter])
            .lists::<wire::Snapshot>(),
        Route::post(ALL, OWNER, create, "Takes a snapshot of a volume.")
            .takes::<wire::SnapshotPost>()
            .starts_operation(),
        Route::get(ONE, Access::Projects, get, "A snapshot of a volume.").returns_editable::<wire::Snapshot>(),
        Route::put(ONE, OWNER, put, "Sets the description and the expiry of a snapshot.")
            .takes::<wire::SnapshotPut>()
            .edits(),
        Route::patch(ONE, OWNER, patch, "Changes the description or the expiry of a snapshot.")
            .takes::<wire::SnapshotPut>()
            .edits(),
        Route::post(ONE, OWNER, rename, "Renames a snapshot, or sends it to another server.")
            .takes::<wire::SnapshotChange>()
            .starts_operation(),
        Route::delete(ONE, OWNER, delete, "Deletes a snapshot.").starts_operation(),
    ]
}

/// Number of generated names to try if other requests take them first.
const NAME_TRIES: usize = 20;

fn snapshot_url(volume: &Volume, name: &SnapshotName) -> String {
    format!("{}/snapshots/{name}", url(volume))
}

fn operation_of(call: &Call, description: &'static str, volume: &Volume, name: &SnapshotName) -> New {
    let mut new = operation(call, description, volume);
    new.resources.push(("storage_volume_snapshots", snapshot_url(volume, name)));
    new
}

fn happened(call: &Call, action: &str, volume: &Volume, name: &SnapshotName) {
    call.happened(action, snapshot_url(volume, name), Some(&volume.project));
}

/// Converts a snapshot for an answer about it alone. The time is never absent there.
fn shown(volume: &Volume, snapshot: &VolumeSnapshot) -> wire::Snapshot {
    wire::Snapshot {
        name: snapshot.name.to_string(),
        description: snapshot.description.clone(),
        content_type: volume.content.as_str().into(),
        config: snapshot.config.clone(),
        created_at: clock::text(snapshot.created_at),
        expires_at: Some(clock::text(snapshot.expires_at)),
    }
}

/// Converts a snapshot for a list. Clients expect the name of the volume in front there, and no time instead of "never".
fn entry(volume: &str, snapshot: wire::Snapshot, expires_at: Timestamp) -> wire::Snapshot {
    let expires_at = snapshot.expires_at.filter(|_| expires_at != Timestamp::NEVER);
    wire::Snapshot { name: format!("{volume}/{}", snapshot.name), expires_at, ..snapshot }
}

async fn list(call: Call, Segment(place): Segment<Place>) -> Reply {
    let all: Vec<wire::Snapshot> = match place.kind()? {
        Kind::Custom => {
            let volume = find::custom(&call, &place)?;
            let ready = call.view.snapshots_of_volume(volume.id).filter(|snapshot| snapshot.is_ready());
            ready.map(|snapshot| entry(&place.volume, shown(&volume, snapshot), snapshot.expires_at)).collect()
        }
        Kind::Root(kind) => {
            let instance = find::owner(&call, &place, kind)?;
            let ready = call.view.snapshots_of(instance.id).filter(|snapshot| snapshot.is_ready());
            ready.map(|snapshot| entry(&place.volume, of_root(snapshot), snapshot.expires_at)).collect()
        }
        Kind::Image => Vec::new(),
    };
    let filter = Filter::parse(call.query("filter").unwrap_or_default())?;
    let all = all.into_iter().filter(|snapshot| filter.takes(snapshot));
    match call.recursion() {
        0 => {
            let suffix = call.project()?.suffix();
            let short = |name: &str| name.rsplit('/').next().unwrap_or_default().to_owned();
            reply::sync(all.map(|s| format!("{}/{}{suffix}", call.path, short(&s.name))).collect::<Vec<_>>())
        }
        _ => reply::sync(all.collect::<Vec<_>>()),
    }
}

/// Converts a snapshot of an instance.
fn of_root(snapshot: &snapshot::Snapshot) -> wire::Snapshot {
    wire::Snapshot {
        name: snapshot.name.to_string(),
        created_at: clock::text(snapshot.created_at),
        expires_at: Some(clock::text(snapshot.expires_at)),
        ..wire::Snapshot::default()
    }
}

async fn get(call: Call, Segment(place): Segment<Place>) -> Reply {
    if let Kind::Root(kind) = place.kind()? {
        let instance = find::owner(&call, &place, kind)?;
        let name = SnapshotName::new(place.snapshot.as_str()).ok();
        let found = name.and_then(|name| call.view.snapshot_named(instance.id, &name));
        let found = found.ok_or_else(|| Error::NotFound(format!("Snapshot {:?}", place.snapshot)))?;
        return reply::sync(of_root(found));
    }
    let volume = find::custom(&call, &place)?;
    let found = existing(&call, &volume, &place.snapshot)?;
    reply::sync_etag(shown(&volume, &found), &tag(&found))
}

/// Returns the ETag, which covers the fields that `PUT` may change.
fn tag(snapshot: &VolumeSnapshot) -> String {
    etag::of(&(&snapshot.name, &snapshot.description, snapshot.expires_at))
}

async fn create(call: Call, Segment(place): Segment<Place>, Json(body): Json<wire::SnapshotPost>) -> Reply {
    let volume = find::custom(&call, &place)?;
    let project = call.view.projects.get(&volume.project);
    let key = &keys::project::RESTRICTED_SNAPSHOTS;
    if project.is_some_and(|project| restriction::blocks(project, key)) {
        let project = volume.project.as_str();
        return Err(Error::Forbidden(format!("{key}: project {project:?} does not allow snapshots")));
    }
    if let Some(lost) = wait::volume::lost_home(&call.view, &volume) {
        return Err(lost.into());
    }
    let at = clock::now();
    let expires_at = match &body.expires_at {
        Some(text) => clock::parse(text).map_err(|e| Error::invalid("expires_at", e))?,
        None => {
            snapshot_name::expiry_for_volume(&volume, at).map_err(|e| Error::invalid("config.snapshots.expiry", e))?
        }
    };
    let wanted = |name| VolumeSnapshot {
        id: SnapshotId(uuid::Uuid::now_v7()),
        volume: volume.id,
        name,
        description: body.description.clone(),
        config: volume.config.clone(),
        created_at: at,
        expires_at,
        stage: snapshot::Stage::Pending,
        size: 0,
    };
    let taken = if body.name.is_empty() {
        named(&call, &volume, at, wanted).await?
    } else {
        let taken = wanted(SnapshotName::new(body.name.as_str()).map_err(|e| Error::invalid("name", e))?);
        propose(&call, &taken).await?;
        taken
    };
    let new = operation_of(&call, "Creating storage volume snapshot", &volume, &taken.name);
    let api = call.api.clone();
    let operation = api.start_operation(new, |_| async move {
        wait::volume::snapshot(&call.api.tasks, volume.id, taken.id).await?;
        happened(&call, "storage-volume-snapshot-created", &volume, &taken.name);
        Ok(Map::new())
    });
    reply::operation(&operation)
}

async fn propose(call: &Call, wanted: &VolumeSnapshot) -> Result<(), Error> {
    let add = VolumeCommand::AddSnapshot(Box::new(wanted.clone()));
    call.propose(Command::Volume(add)).await.map(drop)
}

/// Proposes the snapshot under the next free name of `snapshots.pattern`.
async fn named(
    call: &Call,
    volume: &Volume,
    at: Timestamp,
    wanted: impl Fn(SnapshotName) -> VolumeSnapshot,
) -> Result<VolumeSnapshot, Error> {
    for _ in 0..NAME_TRIES {
        let view = call.api.tasks.cluster.linearizable().await?;
        let name = snapshot_name::name_for_volume(&view, volume, at);
        let wanted = wanted(name.map_err(|e| Error::invalid("config.snapshots.pattern", e))?);
        match propose(call, &wanted).await {
            Ok(()) => return Ok(wanted),
            Err(Error::Conflict(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Err(Error::Unavailable("all generated snapshot names were already taken: specify a name".into()))
}

async fn put(call: Call, Segment(place): Segment<Place>, Json(body): Json<wire::SnapshotPut>) -> Reply {
    let body = wire::SnapshotPut {
        description: Some(body.description.unwrap_or_default()),
        expires_at: Some(body.expires_at.unwrap_or_default()),
    };
    update(call, &place, body).await
}

async fn patch(call: Call, Segment(place): Segment<Place>, Json(body): Json<wire::SnapshotPut>) -> Reply {
    update(call, &place, body).await
}

async fn update(call: Call, place: &Place, body: wire::SnapshotPut) -> Reply {
    let volume = find::custom(&call, place)?;
    let found = existing(&call, &volume, &place.snapshot)?;
    etag::check(&call.headers, || tag(&found))?;
    let expires_at = body.expires_at.map(|text| clock::parse(&text).map_err(|e| Error::invalid("expires_at", e)));
    let update = VolumeCommand::UpdateSnapshot {
        volume: volume.id,
        id: found.id,
        name: found.name.clone(),
        description: body.description.unwrap_or(found.description),
        expires_at: expires_at.transpose()?.unwrap_or(found.expires_at),
    };
    call.propose(Command::Volume(update)).await?;
    happened(&call, "storage-volume-snapshot-updated", &volume, &found.name);
    reply::empty()
}

/// Renames a snapshot, or sends it to another server.
async fn rename(call: Call, Segment(place): Segment<Place>, request: Request) -> Reply {
    let (parts, body) = request.into_parts();
    let bytes = read_bytes(body, MAX_JSON).await?;
    let body: wire::SnapshotChange = parse_json(&bytes)?;
    if body.migration || body.target.is_some() {
        let request = Request::from_parts(parts, Body::from(bytes));
        return migrate::send(call, &place, request, (body.target, true)).await;
    }
    let volume = find::custom(&call, &place)?;
    let found = existing(&call, &volume, &place.snapshot)?;
    let name = SnapshotName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let rename = VolumeCommand::UpdateSnapshot {
        volume: volume.id,
        id: found.id,
        name: name.clone(),
        description: found.description,
        expires_at: found.expires_at,
    };
    call.propose(Command::Volume(rename)).await?;
    happened(&call, "storage-volume-snapshot-renamed", &volume, &name);
    let new = operation_of(&call, "Renaming storage volume snapshot", &volume, &name);
    let operation = call.api.start_operation(new, |_| async { Ok(Map::new()) });
    reply::operation(&operation)
}

async fn delete(call: Call, Segment(place): Segment<Place>) -> Reply {
    let volume = find::custom(&call, &place)?;
    let found = existing(&call, &volume, &place.snapshot)?;
    if let Some(lost) = wait::volume::lost_home(&call.view, &volume) {
        return Err(lost.into());
    }
    let delete = VolumeCommand::DeleteSnapshot { volume: volume.id, id: found.id };
    call.propose(Command::Volume(delete)).await?;
    let new = operation_of(&call, "Deleting storage volume snapshot", &volume, &found.name);
    let api = call.api.clone();
    let operation = api.start_operation(new, |_| async move {
        wait::volume::snapshot_gone(&call.api.tasks, volume.id, found.id).await?;
        happened(&call, "storage-volume-snapshot-deleted", &volume, &found.name);
        Ok(Map::new())
    });
    reply::operation(&operation)
}
