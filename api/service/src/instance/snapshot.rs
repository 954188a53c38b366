//! Handles the requests for the snapshots of an instance. In each handler, `name` is the name of the instance.

use basalt_model::Command;
use basalt_model::command::SnapshotCommand;
use basalt_model::snapshot::Snapshot;
use basalt_model::volume::Volume;
use basalt_port::clock;
use basalt_types::instance::{Rename, SnapshotPost, SnapshotPut};

use super::memory;
use super::migrate::send;
use crate::call::Call;
use crate::error::Error;
use crate::outcome::{self, ObjectResult, Outcome};
use crate::snapshot::{self, NewSnapshot};
use crate::{backup, etag, render, saved_disks};

pub async fn get(call: Call, name: String, snapshot: String) -> ObjectResult<basalt_types::instance::Snapshot> {
    let instance = call.find_instance(&name)?;
    let snapshot_record = snapshot::find_of_instance(&call.view, &instance, &snapshot)?;
    outcome::with_etag(
        call.redact_guest_secrets(&instance.project, render::snapshot(&call.view, &instance, &snapshot_record)),
        &compute_etag(&snapshot_record),
    )
}

/// Returns the ETag, which covers the fields that `PUT` may change.
fn compute_etag(snapshot: &Snapshot) -> String {
    etag::of(&(snapshot.name.clone(), snapshot.expires_at))
}

pub async fn create(call: Call, name: String, body: SnapshotPost) -> Outcome {
    let instance = call.find_instance(&name)?;
    if body.with_volumes {
        if body.stateful {
            return Err(Error::invalid("with_volumes", "cannot be combined with stateful"));
        }
        saved_disks::check_volume_project_restriction(
            &call.view,
            &instance,
            &basalt_model::keys::project::RESTRICTED_SNAPSHOTS,
        )?;
    }
    if body.stateful {
        memory::check_can_save(&call.view, &instance)?;
    }
    let build_command = |NewSnapshot { id, name, created_at, expires_at }| {
        let instance = instance.id;
        Command::Snapshot(if body.with_volumes {
            SnapshotCommand::CreateWithVolumes { instance, id, name, at: created_at, expires_at }
        } else if body.stateful {
            SnapshotCommand::CreateWithMemory { instance, id, name, at: created_at, expires_at }
        } else {
            SnapshotCommand::Create { instance, id, name, at: created_at, expires_at }
        })
    };
    let root = Volume::root(&call.view, &instance);
    let operation = snapshot::create(&call, root, &body.name, body.expires_at.as_deref(), build_command).await;
    outcome::with_warnings(
        operation,
        backup::omission_warnings(saved_disks::describe_omitted_disks(&call.view, &instance, body.with_volumes)),
    )
}

pub async fn put(call: Call, name: String, snapshot: String, body: SnapshotPut) -> Outcome {
    let expires_at = body.expires_at.unwrap_or_default();
    update(call, &name, &snapshot, Some(expires_at)).await
}

pub async fn patch(call: Call, name: String, snapshot: String, body: SnapshotPut) -> Outcome {
    update(call, &name, &snapshot, body.expires_at).await
}

async fn update(call: Call, name: &str, snapshot: &str, expires_at: Option<String>) -> Outcome {
    let instance = call.find_instance(name)?;
    let root = Volume::root(&call.view, &instance);
    let snapshot_record = snapshot::find_of_instance(&call.view, &instance, snapshot)?;
    call.check_etag(|| compute_etag(&snapshot_record))?;
    if let Some(text) = expires_at {
        let expires_at = clock::parse(&text).map_err(|e| Error::invalid("expires_at", e))?;
        let update = SnapshotCommand::Update { instance: instance.id, id: snapshot_record.id, expires_at };
        call.propose(Command::Snapshot(update)).await?;
        call.tasks.events.publish_lifecycle(snapshot::prepare_event(
            &call,
            root,
            "snapshot-updated",
            &snapshot_record.name,
        ));
    }
    call.completed_operation(snapshot::operation_spec(&call, "Updating snapshot", root, &snapshot_record.name))
}

/// Renames a snapshot, or sends it to another server.
pub async fn rename(call: Call, name: String, snapshot: String, body: Rename) -> Outcome {
    if body.migration || body.target.is_some() {
        return send::snapshot(call, &name, &snapshot, body).await;
    }
    let instance = call.find_instance(&name)?;
    snapshot::rename(&call, Volume::root(&call.view, &instance), &snapshot, body.name).await
}

pub async fn delete(call: Call, name: String, snapshot: String) -> Outcome {
    let instance = call.find_instance(&name)?;
    snapshot::delete(&call, Volume::root(&call.view, &instance), &snapshot).await
}
