//! Snapshots of an instance.

use super::find_snapshot::find;
use axum::body::Body;
use axum::extract::Request;
use basalt_model::command::SnapshotCommand;
use basalt_model::instance::Instance;
use basalt_model::snapshot::Snapshot;
use basalt_model::{Command, SnapshotId, SnapshotName, Timestamp, keys, restriction};
use basalt_port::clock;
use basalt_scheduler::snapshot_name;
use basalt_service::operation::New;
use basalt_service::wait;
use basalt_types::instance::{Rename, SnapshotPost, SnapshotPut};
use serde_json::Map;

use crate::body::{Json, MAX_JSON, parse_json, read_bytes};
use crate::call::{Call, Segment};
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, Route};
use crate::routes::instance::{memory, migrate};
use crate::{etag, render};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/{name}/snapshots", Access::Projects, list, "Snapshots of an instance.")
            .lists::<basalt_types::instance::Snapshot>(),
        Route::post("/{name}/snapshots", Access::Projects, create, "Creates a snapshot.")
            .takes::<SnapshotPost>()
            .starts_operation(),
        Route::get("/{name}/snapshots/{snapshot}", Access::Projects, get, "A snapshot.")
            .returns_editable::<basalt_types::instance::Snapshot>(),
        Route::put("/{name}/snapshots/{snapshot}", Access::Projects, put, "Sets the expiry of a snapshot.")
            .takes::<SnapshotPut>()
            .edits_in_operation(),
        Route::patch("/{name}/snapshots/{snapshot}", Access::Projects, patch, "Changes the expiry of a snapshot.")
            .takes::<SnapshotPut>()
            .edits_in_operation(),
        Route::post(
            "/{name}/snapshots/{snapshot}",
            Access::Projects,
            rename,
            "Renames a snapshot, or sends it to another server.",
        )
        .takes::<Rename>()
        .starts_operation(),
        Route::delete("/{name}/snapshots/{snapshot}", Access::Projects, delete, "Deletes a snapshot.")
            .starts_operation(),
    ]
}

/// Number of generated names to try if other requests take them first.
const NAME_TRIES: usize = 20;

fn url(instance: &Instance, name: &SnapshotName) -> String {
    format!("/1.0/instances/{}/snapshots/{name}", instance.name)
}

fn operation_of(call: &Call, description: &'static str, instance: &Instance, name: &SnapshotName) -> New {
    let mut new = call.instance_operation(description, instance);
    new.resources.push(("instances_snapshots", url(instance, name)));
    new
}

async fn list(call: Call, Segment(name): Segment<String>) -> Reply {
    let instance = call.instance(&name)?;
    let all = render::snapshots(&call.view, &instance);
    let root = call.path.split('/').nth(2).unwrap_or("instances");
    let suffix = instance.project.suffix();
    match call.recursion() {
        0 => {
            let url = |s: &basalt_types::instance::Snapshot| format!("/1.0/{root}/{name}/snapshots/{}{suffix}", s.name);
            reply::sync(all.iter().map(url).collect::<Vec<_>>())
        }
        _ => reply::sync(all),
    }
}

async fn get(call: Call, Segment((name, snapshot)): Segment<(String, String)>) -> Reply {
    let instance = call.instance(&name)?;
    let found = find(&call, &instance, &snapshot)?;
    reply::sync_etag(render::snapshot(&call.view, &instance, &found), &tag(&found))
}

/// Returns the ETag, which covers the fields that `PUT` may change.
fn tag(snapshot: &Snapshot) -> String {
    etag::of(&(snapshot.name.clone(), snapshot.expires_at))
}

async fn create(call: Call, Segment(name): Segment<String>, Json(body): Json<SnapshotPost>) -> Reply {
    let instance = call.instance(&name)?;
    if body.stateful {
        memory::check(&call.view, &instance)?;
    }
    let project = call.view.projects.get(&instance.project);
    let key = &keys::project::RESTRICTED_SNAPSHOTS;
    if project.is_some_and(|p| restriction::blocks(p, key)) {
        let project = instance.project.as_str();
        return Err(Error::Forbidden(format!("{key}: project {project:?} does not allow snapshots")));
    }
    if let Some(lost) = wait::lost_home(&call.view, &instance) {
        return Err(lost.into());
    }
    let at = clock::now();
    let expires_at = expiry(&call, &instance, &body, at)?;
    let id = SnapshotId(uuid::Uuid::now_v7());
    let name = if body.name.is_empty() {
        named(&call, &instance, id, (at, expires_at), body.stateful).await?
    } else {
        let name = SnapshotName::new(body.name).map_err(|e| Error::invalid("name", e))?;
        propose(&call, &instance, (id, &name), (at, expires_at), body.stateful).await?;
        name
    };
    let new = operation_of(&call, "Snapshotting instance", &instance, &name);
    let (url, api) = (url(&instance, &name), call.api.clone());
    let operation = api.start_operation(new, |_| async move {
        wait::snapshot_taken(&call.api.tasks, instance.id, id).await?;
        call.happened("instance-snapshot-created", url, Some(&instance.project));
        Ok(Map::new())
    });
    reply::operation(&operation)
}

async fn propose(
    call: &Call,
    instance: &Instance,
    (id, name): (SnapshotId, &SnapshotName),
    (at, expires_at): (Timestamp, Timestamp),
    stateful: bool,
) -> Result<(), Error> {
    let (instance, name) = (instance.id, name.clone());
    let create = if stateful {
        SnapshotCommand::CreateWithMemory { instance, id, name, at, expires_at }
    } else {
        SnapshotCommand::Create { instance, id, name, at, expires_at }
    };
    call.propose(Command::Snapshot(create)).await.map(|_| ())
}

/// Proposes the snapshot under the next free name of `snapshots.pattern`.
async fn named(
    call: &Call,
    instance: &Instance,
    id: SnapshotId,
    (at, expires_at): (Timestamp, Timestamp),
    stateful: bool,
) -> Result<SnapshotName, Error> {
    for _ in 0..NAME_TRIES {
        let view = call.api.tasks.cluster.linearizable().await?;
        let name = snapshot_name::name(&view, instance, at);
        let name = name.map_err(|e| Error::invalid("config.snapshots.pattern", e))?;
        match propose(call, instance, (id, &name), (at, expires_at), stateful).await {
            Ok(()) => return Ok(name),
            Err(Error::Conflict(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Err(Error::Unavailable("all generated snapshot names were already taken: specify a name".into()))
}

/// Returns the expiry in the request, or else the one that the instance's configuration sets.
fn expiry(call: &Call, instance: &Instance, body: &SnapshotPost, at: Timestamp) -> Result<Timestamp, Error> {
    if let Some(text) = &body.expires_at {
        return clock::parse(text).map_err(|e| Error::invalid("expires_at", e));
    }
    let given = snapshot_name::expiry(&call.view, instance, at);
    given.map_err(|e| Error::invalid("config.snapshots.expiry", e))
}

async fn put(call: Call, Segment((name, snapshot)): Segment<(String, String)>, Json(body): Json<SnapshotPut>) -> Reply {
    let expires_at = body.expires_at.unwrap_or_default();
    update(call, (name, snapshot), Some(expires_at)).await
}

async fn patch(
    call: Call,
    Segment((name, snapshot)): Segment<(String, String)>,
    Json(body): Json<SnapshotPut>,
) -> Reply {
    update(call, (name, snapshot), body.expires_at).await
}

async fn update(call: Call, (name, snapshot): (String, String), expires_at: Option<String>) -> Reply {
    let instance = call.instance(&name)?;
    let found = find(&call, &instance, &snapshot)?;
    etag::check(&call.headers, || tag(&found))?;
    if let Some(text) = expires_at {
        let expires_at = clock::parse(&text).map_err(|e| Error::invalid("expires_at", e))?;
        let update = SnapshotCommand::Update { instance: instance.id, id: found.id, expires_at };
        call.propose(Command::Snapshot(update)).await?;
        call.happened("instance-snapshot-updated", url(&instance, &found.name), Some(&instance.project));
    }
    let new = operation_of(&call, "Updating snapshot", &instance, &found.name);
    let operation = call.api.start_operation(new, |_| async { Ok(Map::new()) });
    reply::operation(&operation)
}

/// Renames a snapshot, or sends it to another server.
async fn rename(call: Call, Segment((name, snapshot)): Segment<(String, String)>, request: Request) -> Reply {
    let (parts, body) = request.into_parts();
    let bytes = read_bytes(body, MAX_JSON).await?;
    let body: Rename = parse_json(&bytes)?;
    if body.migration || body.target.is_some() {
        let request = Request::from_parts(parts, Body::from(bytes));
        return migrate::send::snapshot(call, (&name, &snapshot), request, body).await;
    }
    let instance = call.instance(&name)?;
    let found = find(&call, &instance, &snapshot)?;
    let to = SnapshotName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let rename = SnapshotCommand::Rename { instance: instance.id, id: found.id, name: to.clone() };
    call.propose(Command::Snapshot(rename)).await?;
    call.happened("instance-snapshot-renamed", url(&instance, &to), Some(&instance.project));
    let new = operation_of(&call, "Renaming snapshot", &instance, &to);
    let operation = call.api.start_operation(new, |_| async { Ok(Map::new()) });
    reply::operation(&operation)
}

async fn delete(call: Call, Segment((name, snapshot)): Segment<(String, String)>) -> Reply {
    let instance = call.instance(&name)?;
    let found = find(&call, &instance, &snapshot)?;
    if let Some(lost) = wait::lost_home(&call.view, &instance) {
        return Err(lost.into());
    }
    let delete = SnapshotCommand::Delete { instance: instance.id, id: found.id };
    call.propose(Command::Snapshot(delete)).await?;
    let new = operation_of(&call, "Deleting snapshot", &instance, &found.name);
    let (url, api) = (url(&instance, &found.name), call.api.clone());
    let operation = api.start_operation(new, |_| async move {
        wait::snapshot_gone(&call.api.tasks, instance.id, found.id).await?;
        call.happened("instance-snapshot-deleted", url, Some(&instance.project));
        Ok(Map::new())
    });
    reply::operation(&operation)
}
