//! Snapshots of an instance.

use basalt_model::command::SnapshotCommand;
use basalt_model::instance::Instance;
use basalt_model::snapshot::Snapshot;
use basalt_model::{Command, SnapshotId, SnapshotName, Timestamp};
use basalt_port::clock;
use basalt_scheduler::snapshot_name;
use basalt_types::instance::{Rename, SnapshotPost, SnapshotPut};
use serde_json::Map;

use super::find_snapshot::find;
use super::memory;
use super::migrate::send;
use crate::call::Call;
use crate::error::{Error, refuse};
use crate::operation::New;
use crate::outcome::{self, Outcome, Shown};
use crate::{backup, etag, render, saved_disks, wait};

/// Number of generated names to try if other requests take them first.
const NAME_TRIES: usize = 20;

pub fn url(instance: &Instance, name: &SnapshotName) -> String {
    format!("/1.0/instances/{}/snapshots/{name}", instance.name)
}

fn operation_of(call: &Call, description: &'static str, instance: &Instance, name: &SnapshotName) -> New {
    let mut new = call.instance_operation(description, instance);
    new.resources.push(("instances_snapshots", url(instance, name)));
    new
}

pub async fn get(call: Call, name: String, snapshot: String) -> Shown<basalt_types::instance::Snapshot> {
    let instance = call.instance(&name)?;
    let found = find(&call, &instance, &snapshot)?;
    outcome::tagged(render::snapshot(&call.view, &instance, &found), &tag(&found))
}

/// Returns the ETag, which covers the fields that `PUT` may change.
fn tag(snapshot: &Snapshot) -> String {
    etag::of(&(snapshot.name.clone(), snapshot.expires_at))
}

pub async fn create(call: Call, name: String, body: SnapshotPost) -> Outcome {
    let instance = call.instance(&name)?;
    if body.with_volumes {
        if body.stateful {
            return Err(Error::invalid("with_volumes", "cannot be combined with stateful"));
        }
        saved_disks::check_allowed(&call.view, &instance, &basalt_model::keys::project::RESTRICTED_SNAPSHOTS)?;
    }
    if body.stateful {
        memory::check(&call.view, &instance)?;
    }
    refuse(wait::lost_owner(&call.view, &instance))?;
    let at = clock::now();
    let expires_at = expiry(&call, &instance, &body, at)?;
    let id = SnapshotId(uuid::Uuid::now_v7());
    let name = if body.name.is_empty() {
        named(&call, &instance, id, (at, expires_at), &body).await?
    } else {
        let name = SnapshotName::new(body.name.as_str()).map_err(|e| Error::invalid("name", e))?;
        propose(&call, &instance, (id, &name), (at, expires_at), &body).await?;
        name
    };
    let new = operation_of(&call, "Snapshotting instance", &instance, &name);
    let url = url(&instance, &name);
    let left_out = backup::reported(saved_disks::left_out(&call.view, &instance, body.with_volumes));
    let started = call.start(new, |call, _| async move {
        wait::snapshot_taken(&call.tasks, instance.id, id).await?;
        call.happened("instance-snapshot-created", url, Some(&instance.project));
        Ok(Map::new())
    });
    outcome::warned(started, left_out)
}

async fn propose(
    call: &Call,
    instance: &Instance,
    (id, name): (SnapshotId, &SnapshotName),
    (at, expires_at): (Timestamp, Timestamp),
    body: &SnapshotPost,
) -> Result<(), Error> {
    let (instance, name) = (instance.id, name.clone());
    let create = if body.with_volumes {
        SnapshotCommand::CreateWithVolumes { instance, id, name, at, expires_at }
    } else if body.stateful {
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
    body: &SnapshotPost,
) -> Result<SnapshotName, Error> {
    for _ in 0..NAME_TRIES {
        let view = call.tasks.cluster.linearizable().await?;
        let name = snapshot_name::name(&view, instance, at);
        let name = name.map_err(|e| Error::invalid("config.snapshots.pattern", e))?;
        match propose(call, instance, (id, &name), (at, expires_at), body).await {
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

pub async fn put(call: Call, name: String, snapshot: String, body: SnapshotPut) -> Outcome {
    let expires_at = body.expires_at.unwrap_or_default();
    update(call, &name, &snapshot, Some(expires_at)).await
}

pub async fn patch(call: Call, name: String, snapshot: String, body: SnapshotPut) -> Outcome {
    update(call, &name, &snapshot, body.expires_at).await
}

async fn update(call: Call, name: &str, snapshot: &str, expires_at: Option<String>) -> Outcome {
    let instance = call.instance(name)?;
    let found = find(&call, &instance, snapshot)?;
    call.check_tag(|| tag(&found))?;
    if let Some(text) = expires_at {
        let expires_at = clock::parse(&text).map_err(|e| Error::invalid("expires_at", e))?;
        let update = SnapshotCommand::Update { instance: instance.id, id: found.id, expires_at };
        call.propose(Command::Snapshot(update)).await?;
        call.happened("instance-snapshot-updated", url(&instance, &found.name), Some(&instance.project));
    }
    let new = operation_of(&call, "Updating snapshot", &instance, &found.name);
    call.finished(new)
}

/// Renames a snapshot, or sends it to another server.
pub async fn rename(call: Call, name: String, snapshot: String, body: Rename) -> Outcome {
    if body.migration || body.target.is_some() {
        return send::snapshot(call, &name, &snapshot, body).await;
    }
    let instance = call.instance(&name)?;
    let found = find(&call, &instance, &snapshot)?;
    let to = SnapshotName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let rename = SnapshotCommand::Rename { instance: instance.id, id: found.id, name: to.clone() };
    call.propose(Command::Snapshot(rename)).await?;
    call.happened("instance-snapshot-renamed", url(&instance, &to), Some(&instance.project));
    let new = operation_of(&call, "Renaming snapshot", &instance, &to);
    call.finished(new)
}

pub async fn delete(call: Call, name: String, snapshot: String) -> Outcome {
    let instance = call.instance(&name)?;
    let found = find(&call, &instance, &snapshot)?;
    refuse(wait::lost_owner(&call.view, &instance))?;
    let delete = SnapshotCommand::Delete { instance: instance.id, id: found.id };
    call.propose(Command::Snapshot(delete)).await?;
    let new = operation_of(&call, "Deleting snapshot", &instance, &found.name);
    let url = url(&instance, &found.name);
    call.start(new, |call, _| async move {
        wait::snapshot_gone(&call.tasks, instance.id, found.id).await?;
        call.happened("instance-snapshot-deleted", url, Some(&instance.project));
        Ok(Map::new())
    })
}
