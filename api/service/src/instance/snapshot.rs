//! Snapshots of an instance.

use basalt_model::command::SnapshotCommand;
use basalt_model::instance::Instance;
use basalt_model::snapshot::Snapshot;
use basalt_model::volume::Volume;
use basalt_model::{Command, SnapshotName};
use basalt_port::clock;
use basalt_types::instance::{Rename, SnapshotPost, SnapshotPut};
use serde_json::Map;

use super::find_snapshot::find;
use super::memory;
use super::migrate::send;
use crate::call::Call;
use crate::error::{Error, refuse};
use crate::new_snapshot::{self, NewSnapshot};
use crate::operation::New;
use crate::outcome::{self, Outcome, Shown};
use crate::{backup, etag, render, saved_disks, wait};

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
    outcome::tagged(call.redacted(&instance.project, render::snapshot(&call.view, &instance, &found)), &tag(&found))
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
    let command = |NewSnapshot { id, name, at, expires_at }| {
        let instance = instance.id;
        Command::Snapshot(if body.with_volumes {
            SnapshotCommand::CreateWithVolumes { instance, id, name, at, expires_at }
        } else if body.stateful {
            SnapshotCommand::CreateWithMemory { instance, id, name, at, expires_at }
        } else {
            SnapshotCommand::Create { instance, id, name, at, expires_at }
        })
    };
    let root = Volume::root(&call.view, &instance);
    let NewSnapshot { id, name, .. } =
        new_snapshot::propose(&call, root, &body.name, body.expires_at.as_deref(), command).await?;
    let new = operation_of(&call, "Snapshotting instance", &instance, &name);
    let url = url(&instance, &name);
    let left_out = backup::omission_warnings(saved_disks::left_out(&call.view, &instance, body.with_volumes));
    let started = call.start(new, |call, _| async move {
        wait::snapshot::taken(&call.tasks, instance.id.into(), id).await?;
        call.publish_event("instance-snapshot-created", url, Some(&instance.project));
        Ok(Map::new())
    });
    outcome::warned(started, left_out)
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
        call.publish_event("instance-snapshot-updated", url(&instance, &found.name), Some(&instance.project));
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
    call.publish_event("instance-snapshot-renamed", url(&instance, &to), Some(&instance.project));
    let new = operation_of(&call, "Renaming snapshot", &instance, &to);
    call.finished(new)
}

pub async fn delete(call: Call, name: String, snapshot: String) -> Outcome {
    let instance = call.instance(&name)?;
    let found = find(&call, &instance, &snapshot)?;
    refuse(wait::lost_owner(&call.view, instance.id))?;
    let delete = SnapshotCommand::Delete { instance: instance.id, id: found.id };
    call.propose(Command::Snapshot(delete)).await?;
    let new = operation_of(&call, "Deleting snapshot", &instance, &found.name);
    let url = url(&instance, &found.name);
    call.start(new, |call, _| async move {
        wait::snapshot::gone(&call.tasks, instance.id.into(), found.id).await?;
        call.publish_event("instance-snapshot-deleted", url, Some(&instance.project));
        Ok(Map::new())
    })
}
