//! Requests about the snapshots of storage volumes. The snapshots of an instance's root volume can only be read here;
//! they are changed through the instance.

use basalt_model::command::VolumeCommand;
use basalt_model::snapshot::{Snapshot, Stage, VolumeSpec};
use basalt_model::volume::{CustomVolume, Volume};
use basalt_model::{Command, SnapshotName};
use basalt_port::clock;
use basalt_types::volume as wire;

use super::{Kind, VolumeParams, find, migrate};
use crate::call::Call;
use crate::error::Error;
use crate::etag;
use crate::outcome::{self, ObjectResult, Outcome};
use crate::snapshot::{self, NewSnapshot};

/// Converts a snapshot for a response about that snapshot alone, in which `expires_at` is always present.
pub fn to_wire(volume: &CustomVolume, snapshot: &Snapshot<VolumeSpec>) -> wire::Snapshot {
    wire::Snapshot {
        name: snapshot.name.to_string(),
        description: snapshot.spec.description.clone(),
        content_type: volume.content.as_str().into(),
        config: snapshot.spec.config.clone(),
        created_at: clock::to_rfc3339(snapshot.created_at),
        expires_at: Some(clock::to_rfc3339(snapshot.expires_at)),
    }
}

/// Converts a snapshot of an instance into the API's form of a snapshot of its root volume.
pub fn root_snapshot_to_wire(snapshot: &Snapshot) -> wire::Snapshot {
    wire::Snapshot {
        name: snapshot.name.to_string(),
        created_at: clock::to_rfc3339(snapshot.created_at),
        expires_at: Some(clock::to_rfc3339(snapshot.expires_at)),
        ..wire::Snapshot::default()
    }
}

pub async fn get(call: Call, params: VolumeParams, name: String) -> ObjectResult<wire::Snapshot> {
    if let Kind::Root(kind) = params.kind()? {
        let instance = find::instance_of_root(&call, &params, kind)?;
        let parsed_name = SnapshotName::new(name.as_str()).ok();
        let record = parsed_name.and_then(|name| call.view.snapshot_named(instance.id, &name));
        let record = record.ok_or_else(|| Error::NotFound(format!("Snapshot {name:?}")))?;
        return outcome::without_etag(root_snapshot_to_wire(record));
    }
    let volume = find::custom_volume(&call, &params)?;
    let record = snapshot::find_in_custom_volume(&call.view, &volume, &name)?;
    outcome::with_etag(to_wire(&volume, &record), &compute_etag(&record))
}

/// Returns the ETag, which covers the fields that `PUT` may change.
fn compute_etag(snapshot: &Snapshot<VolumeSpec>) -> String {
    etag::of(&(&snapshot.name, &snapshot.spec.description, snapshot.expires_at))
}

pub async fn create(call: Call, params: VolumeParams, body: wire::SnapshotPost) -> Outcome {
    let volume = find::custom_volume(&call, &params)?;
    let build_command = |NewSnapshot { id, name, created_at, expires_at }| {
        let spec = VolumeSpec { description: body.description.clone(), config: volume.config.clone() };
        let volume = volume.id;
        let stage = Stage::Pending;
        let snapshot = Snapshot { id, volume, name, created_at, expires_at, stage, size: 0, spec };
        Command::Volume(VolumeCommand::AddSnapshot(Box::new(snapshot)))
    };
    snapshot::create(&call, Volume::custom(&call.view, &volume), &body.name, body.expires_at.as_deref(), build_command)
        .await
}

pub async fn put(call: Call, params: VolumeParams, name: String, body: wire::SnapshotPut) -> Outcome {
    let body = wire::SnapshotPut {
        description: Some(body.description.unwrap_or_default()),
        expires_at: Some(body.expires_at.unwrap_or_default()),
    };
    patch(call, params, name, body).await
}

pub async fn patch(call: Call, params: VolumeParams, name: String, body: wire::SnapshotPut) -> Outcome {
    let volume = find::custom_volume(&call, &params)?;
    let record = snapshot::find_in_custom_volume(&call.view, &volume, &name)?;
    call.check_etag(|| compute_etag(&record))?;
    let expires_at = body.expires_at.map(|text| clock::parse(&text).map_err(|e| Error::invalid("expires_at", e)));
    let update = VolumeCommand::UpdateSnapshot {
        volume: volume.id,
        id: record.id,
        name: record.name.clone(),
        description: body.description.unwrap_or(record.spec.description),
        expires_at: expires_at.transpose()?.unwrap_or(record.expires_at),
    };
    call.propose(Command::Volume(update)).await?;
    let event = snapshot::prepare_event(&call, Volume::custom(&call.view, &volume), "snapshot-updated", &record.name);
    call.tasks.events.publish_lifecycle(event);
    outcome::done()
}

/// Renames a snapshot, or sends it to another server.
pub async fn rename(call: Call, params: VolumeParams, name: String, body: wire::SnapshotChange) -> Outcome {
    if body.migration || body.target.is_some() {
        // `body.target` is the receiving server, if this server has to connect to it (push mode).
        let without_other_snapshots = true;
        return migrate::send(call, &params, Some(&name), without_other_snapshots, body.target).await;
    }
    let volume = find::custom_volume(&call, &params)?;
    snapshot::rename(&call, Volume::custom(&call.view, &volume), &name, body.name).await
}

pub async fn delete(call: Call, params: VolumeParams, name: String) -> Outcome {
    let volume = find::custom_volume(&call, &params)?;
    snapshot::delete(&call, Volume::custom(&call.view, &volume), &name).await
}
