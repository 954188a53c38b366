//! Snapshots of volumes. Those of root volumes belong to the instances: here they are only listed.

use basalt_model::command::VolumeCommand;
use basalt_model::snapshot::{Snapshot, VolumeSpec};
use basalt_model::volume::{CustomVolume, Volume};
use basalt_model::{Command, SnapshotName, snapshot};
use basalt_port::clock;
use basalt_types::volume as wire;
use serde_json::Map;

use super::find::{self, snapshot_named};
use super::{Kind, Place, migrate};
use crate::call::Call;
use crate::error::{Error, refuse};
use crate::new_snapshot::{self, NewSnapshot};
use crate::operation::New;
use crate::outcome::{self, Outcome, Shown};
use crate::volume_resource::{operation, url};
use crate::{etag, wait};

fn snapshot_url(volume: &CustomVolume, name: &SnapshotName) -> String {
    format!("{}/snapshots/{name}", url(volume))
}

fn operation_of(call: &Call, description: &'static str, volume: &CustomVolume, name: &SnapshotName) -> New {
    let mut new = operation(call, description, volume);
    new.resources.push(("storage_volume_snapshots", snapshot_url(volume, name)));
    new
}

fn publish_snapshot_event(call: &Call, action: &str, volume: &CustomVolume, name: &SnapshotName) {
    call.publish_event(action, snapshot_url(volume, name), Some(&volume.project));
}

/// Converts a snapshot for a response about that snapshot alone, in which `expires_at` is always present.
pub fn shown(volume: &CustomVolume, snapshot: &Snapshot<VolumeSpec>) -> wire::Snapshot {
    wire::Snapshot {
        name: snapshot.name.to_string(),
        description: snapshot.spec.description.clone(),
        content_type: volume.content.as_str().into(),
        config: snapshot.spec.config.clone(),
        created_at: clock::text(snapshot.created_at),
        expires_at: Some(clock::text(snapshot.expires_at)),
    }
}

/// Converts a snapshot of an instance.
pub fn of_root(snapshot: &Snapshot) -> wire::Snapshot {
    wire::Snapshot {
        name: snapshot.name.to_string(),
        created_at: clock::text(snapshot.created_at),
        expires_at: Some(clock::text(snapshot.expires_at)),
        ..wire::Snapshot::default()
    }
}

pub async fn get(call: Call, place: Place) -> Shown<wire::Snapshot> {
    if let Kind::Root(kind) = place.kind()? {
        let instance = find::owner(&call, &place, kind)?;
        let name = SnapshotName::new(place.snapshot.as_str()).ok();
        let found = name.and_then(|name| call.view.snapshot_named(instance.id, &name));
        let found = found.ok_or_else(|| Error::NotFound(format!("Snapshot {:?}", place.snapshot)))?;
        return outcome::shown(of_root(found));
    }
    let volume = find::custom(&call, &place)?;
    let found = snapshot_named(&call, &volume, &place.snapshot)?;
    outcome::tagged(shown(&volume, &found), &tag(&found))
}

/// Returns the ETag, which covers the fields that `PUT` may change.
fn tag(snapshot: &Snapshot<VolumeSpec>) -> String {
    etag::of(&(&snapshot.name, &snapshot.spec.description, snapshot.expires_at))
}

pub async fn create(call: Call, place: Place, body: wire::SnapshotPost) -> Outcome {
    let volume = find::custom(&call, &place)?;
    let command = |NewSnapshot { id, name, at, expires_at }| {
        let spec = VolumeSpec { description: body.description.clone(), config: volume.config.clone() };
        let volume = volume.id;
        let stage = snapshot::Stage::Pending;
        let snapshot = Snapshot { id, volume, name, created_at: at, expires_at, stage, size: 0, spec };
        Command::Volume(VolumeCommand::AddSnapshot(Box::new(snapshot)))
    };
    let taken = new_snapshot::propose(
        &call,
        Volume::custom(&call.view, &volume),
        &body.name,
        body.expires_at.as_deref(),
        command,
    )
    .await?;
    let new = operation_of(&call, "Creating storage volume snapshot", &volume, &taken.name);
    call.start(new, |call, _| async move {
        wait::snapshot::taken(&call.tasks, volume.id, taken.id).await?;
        publish_snapshot_event(&call, "storage-volume-snapshot-created", &volume, &taken.name);
        Ok(Map::new())
    })
}

pub async fn put(call: Call, place: Place, body: wire::SnapshotPut) -> Outcome {
    let body = wire::SnapshotPut {
        description: Some(body.description.unwrap_or_default()),
        expires_at: Some(body.expires_at.unwrap_or_default()),
    };
    update(call, &place, body).await
}

pub async fn patch(call: Call, place: Place, body: wire::SnapshotPut) -> Outcome {
    update(call, &place, body).await
}

async fn update(call: Call, place: &Place, body: wire::SnapshotPut) -> Outcome {
    let volume = find::custom(&call, place)?;
    let found = snapshot_named(&call, &volume, &place.snapshot)?;
    call.check_tag(|| tag(&found))?;
    let expires_at = body.expires_at.map(|text| clock::parse(&text).map_err(|e| Error::invalid("expires_at", e)));
    let update = VolumeCommand::UpdateSnapshot {
        volume: volume.id,
        id: found.id,
        name: found.name.clone(),
        description: body.description.unwrap_or(found.spec.description),
        expires_at: expires_at.transpose()?.unwrap_or(found.expires_at),
    };
    call.propose(Command::Volume(update)).await?;
    publish_snapshot_event(&call, "storage-volume-snapshot-updated", &volume, &found.name);
    outcome::done()
}

/// Renames a snapshot, or sends it to another server.
pub async fn rename(call: Call, place: Place, body: wire::SnapshotChange) -> Outcome {
    if body.migration || body.target.is_some() {
        return migrate::send(call, &place, body.target, true).await;
    }
    let volume = find::custom(&call, &place)?;
    let found = snapshot_named(&call, &volume, &place.snapshot)?;
    let name = SnapshotName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let rename = VolumeCommand::UpdateSnapshot {
        volume: volume.id,
        id: found.id,
        name: name.clone(),
        description: found.spec.description,
        expires_at: found.expires_at,
    };
    call.propose(Command::Volume(rename)).await?;
    publish_snapshot_event(&call, "storage-volume-snapshot-renamed", &volume, &name);
    let new = operation_of(&call, "Renaming storage volume snapshot", &volume, &name);
    call.finished(new)
}

pub async fn delete(call: Call, place: Place) -> Outcome {
    let volume = find::custom(&call, &place)?;
    let found = snapshot_named(&call, &volume, &place.snapshot)?;
    refuse(wait::lost_owner(&call.view, volume.id))?;
    let delete = VolumeCommand::DeleteSnapshot { volume: volume.id, id: found.id };
    call.propose(Command::Volume(delete)).await?;
    let new = operation_of(&call, "Deleting storage volume snapshot", &volume, &found.name);
    call.start(new, |call, _| async move {
        wait::snapshot::gone(&call.tasks, volume.id, found.id).await?;
        publish_snapshot_event(&call, "storage-volume-snapshot-deleted", &volume, &found.name);
        Ok(Map::new())
    })
}
