//! Snapshots of volumes. Those of root volumes belong to the instances: here they are only listed.

use basalt_model::command::VolumeCommand;
use basalt_model::snapshot::{Snapshot, Stage, VolumeSpec};
use basalt_model::volume::{CustomVolume, Volume};
use basalt_model::{Command, SnapshotName};
use basalt_port::clock;
use basalt_types::volume as wire;

use super::{Kind, Place, find, migrate};
use crate::call::Call;
use crate::error::Error;
use crate::etag;
use crate::outcome::{self, Outcome, Shown};
use crate::snapshot::{self, NewSnapshot};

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

pub async fn get(call: Call, place: Place, name: String) -> Shown<wire::Snapshot> {
    if let Kind::Root(kind) = place.kind()? {
        let instance = find::owner(&call, &place, kind)?;
        let valid = SnapshotName::new(name.as_str()).ok();
        let found = valid.and_then(|name| call.view.snapshot_named(instance.id, &name));
        let found = found.ok_or_else(|| Error::NotFound(format!("Snapshot {name:?}")))?;
        return outcome::shown(of_root(found));
    }
    let volume = find::custom(&call, &place)?;
    let found = snapshot::find_of_custom(&call.view, &volume, &name)?;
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
        let stage = Stage::Pending;
        let snapshot = Snapshot { id, volume, name, created_at: at, expires_at, stage, size: 0, spec };
        Command::Volume(VolumeCommand::AddSnapshot(Box::new(snapshot)))
    };
    snapshot::create(&call, Volume::custom(&call.view, &volume), &body.name, body.expires_at.as_deref(), command).await
}

pub async fn put(call: Call, place: Place, name: String, body: wire::SnapshotPut) -> Outcome {
    let body = wire::SnapshotPut {
        description: Some(body.description.unwrap_or_default()),
        expires_at: Some(body.expires_at.unwrap_or_default()),
    };
    patch(call, place, name, body).await
}

pub async fn patch(call: Call, place: Place, name: String, body: wire::SnapshotPut) -> Outcome {
    let volume = find::custom(&call, &place)?;
    let found = snapshot::find_of_custom(&call.view, &volume, &name)?;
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
    let updated = snapshot::event(&call, Volume::custom(&call.view, &volume), "snapshot-updated", &found.name);
    call.tasks.events.lifecycle(updated);
    outcome::done()
}

/// Renames a snapshot, or sends it to another server.
pub async fn rename(call: Call, place: Place, name: String, body: wire::SnapshotChange) -> Outcome {
    if body.migration || body.target.is_some() {
        return migrate::send(call, &place, Some(&name), true, body.target).await;
    }
    let volume = find::custom(&call, &place)?;
    snapshot::rename(&call, Volume::custom(&call.view, &volume), &name, body.name).await
}

pub async fn delete(call: Call, place: Place, name: String) -> Outcome {
    let volume = find::custom(&call, &place)?;
    snapshot::delete(&call, Volume::custom(&call.view, &volume), &name).await
}
