//! Finds, takes, renames and deletes the snapshots of any volume. `instance::snapshot` and `volume::snapshot` have the
//! parts in which the requests of the two kinds differ: their bodies, responses and ETags.

use basalt_model::command::{SnapshotCommand, VolumeCommand};
use basalt_model::instance::Instance;
use basalt_model::snapshot::{AnySnapshot, Snapshot, VolumeSpec};
use basalt_model::volume::{CustomVolume, Record, Volume};
use basalt_model::{ClusterState, Command, SnapshotId, SnapshotName, Timestamp};
use basalt_port::clock;
use basalt_scheduler::snapshot_name;
use serde_json::Map;

use crate::call::Call;
use crate::error::{Error, fail_if_some};
use crate::event::LifecycleEvent;
use crate::operation::OperationSpec;
use crate::outcome::Outcome;
use crate::{volume_resource, wait};

/// Number of generated names to try if other requests take them first.
const MAX_NAME_ATTEMPTS: usize = 20;

#[derive(Clone)]
pub(crate) struct NewSnapshot {
    pub(crate) id: SnapshotId,
    pub(crate) name: SnapshotName,
    pub(crate) created_at: Timestamp,
    pub(crate) expires_at: Timestamp,
}

/// Returns the snapshot with this name, if it is ready for use.
pub fn find<'a>(volume: Volume<'a>, name: &str) -> Result<&'a AnySnapshot, Error> {
    find_among(volume, volume.state.snapshots_of_any_volume(volume.id), name)
}

/// Like [`find`], for an instance. The result includes the instance configuration that is saved in the snapshot.
pub(crate) fn find_of_instance(state: &ClusterState, instance: &Instance, name: &str) -> Result<Snapshot, Error> {
    find_among(Volume::root(state, instance), state.snapshots_of_instance(instance.id), name).cloned()
}

/// Like [`find`], for a custom volume. The result includes the volume configuration that is saved in the snapshot.
pub(crate) fn find_in_custom_volume(
    state: &ClusterState,
    volume: &CustomVolume,
    name: &str,
) -> Result<Snapshot<VolumeSpec>, Error> {
    find_among(Volume::custom(state, volume), state.snapshots_of_volume(volume.id), name).cloned()
}

fn find_among<'a, S: ?Sized + 'a>(
    volume: Volume<'_>,
    mut snapshots: impl Iterator<Item = &'a Snapshot<S>>,
    name: &str,
) -> Result<&'a Snapshot<S>, Error> {
    snapshots.find(|snapshot| snapshot.is_ready() && snapshot.name.as_str() == name).ok_or_else(|| {
        Error::NotFound(match volume.record {
            Record::Root(instance) => format!("Snapshot {name:?} of instance {:?}", instance.name.as_str()),
            Record::Custom(custom_volume) => {
                format!("Snapshot {name:?} of storage volume {:?}", custom_volume.name.as_str())
            }
        })
    })
}

fn url(volume: Volume<'_>, name: &SnapshotName) -> String {
    format!("{}/snapshots/{name}", volume.path())
}

pub(crate) fn operation_spec(
    call: &Call,
    description: &'static str,
    volume: Volume<'_>,
    name: &SnapshotName,
) -> OperationSpec {
    let resource_kind = if volume.instance().is_some() { "instances_snapshots" } else { "storage_volume_snapshots" };
    let mut spec = volume_resource::operation_spec(call, description, volume);
    spec.resources.push((resource_kind, url(volume, name)));
    spec
}

pub(crate) fn prepare_event(call: &Call, volume: Volume<'_>, action: &str, name: &SnapshotName) -> LifecycleEvent {
    volume_resource::prepare_event(call, volume, action, url(volume, name))
}

/// Requests a snapshot with the command that `build_command` returns, and starts the operation that waits for it.
pub(crate) async fn create(
    call: &Call,
    volume: Volume<'_>,
    name: &str,
    expires_at: Option<&str>,
    build_command: impl Fn(NewSnapshot) -> Command,
) -> Outcome {
    let NewSnapshot { id, name, .. } = propose_snapshot(call, volume, name, expires_at, build_command).await?;
    let description =
        if volume.instance().is_some() { "Snapshotting instance" } else { "Creating storage volume snapshot" };
    let created_event = prepare_event(call, volume, "snapshot-created", &name);
    let volume_id = volume.id;
    call.continue_in_operation(operation_spec(call, description, volume, &name), |call, _| async move {
        // Wait until the snapshot is taken. If the owner reports a failure, this deletes the snapshot's record.
        wait::snapshot::taken_or_delete(&call.tasks, volume_id, id).await?;
        call.tasks.events.publish_lifecycle(created_event);
        Ok(Map::new())
    })
}

/// Proposes the command that takes a snapshot. If `name` is empty, a name is generated from `snapshots.pattern`. If
/// `expires_at` is `None`, the expiry follows from `snapshots.expiry`.
async fn propose_snapshot(
    call: &Call,
    volume: Volume<'_>,
    name: &str,
    expires_at: Option<&str>,
    build_command: impl Fn(NewSnapshot) -> Command,
) -> Result<NewSnapshot, Error> {
    fail_if_some(wait::owner_offline_error(&call.view, volume.id))?;
    let id = SnapshotId(uuid::Uuid::now_v7());
    let created_at = clock::now();
    let expires_at = match expires_at {
        Some(text) => clock::parse(text).map_err(|e| Error::invalid("expires_at", e))?,
        None => snapshot_name::expiry(volume, created_at).map_err(|e| Error::invalid("config.snapshots.expiry", e))?,
    };
    for _ in 0..MAX_NAME_ATTEMPTS {
        let chosen_name = if name.is_empty() {
            let view = call.tasks.cluster.linearizable().await?;
            let generated_name = snapshot_name::next_name(Volume { state: &view, ..volume }, created_at);
            generated_name.map_err(|e| Error::invalid("config.snapshots.pattern", e))?
        } else {
            SnapshotName::new(name).map_err(|e| Error::invalid("name", e))?
        };
        let new_snapshot = NewSnapshot { id, name: chosen_name, created_at, expires_at };
        match call.propose(build_command(new_snapshot.clone())).await {
            Err(Error::AlreadyExists(_)) if name.is_empty() => {}
            result => return result.map(|_| new_snapshot),
        }
    }
    Err(Error::Unavailable("all generated snapshot names were already taken: specify a name".into()))
}

pub(crate) async fn rename(call: &Call, volume: Volume<'_>, name: &str, new_name: String) -> Outcome {
    let id = find(volume, name)?.id;
    let new_name = SnapshotName::new(new_name).map_err(|e| Error::invalid("name", e))?;
    let command = match volume.record {
        Record::Root(instance) => {
            Command::Snapshot(SnapshotCommand::Rename { instance: instance.id, id, name: new_name.clone() })
        }
        Record::Custom(custom_volume) => {
            let Snapshot { spec, expires_at, .. } = find_in_custom_volume(volume.state, custom_volume, name)?;
            let name = new_name.clone();
            let description = spec.description;
            Command::Volume(VolumeCommand::UpdateSnapshot {
                volume: custom_volume.id,
                id,
                name,
                description,
                expires_at,
            })
        }
    };
    call.propose(command).await?;
    call.tasks.events.publish_lifecycle(prepare_event(call, volume, "snapshot-renamed", &new_name));
    let description =
        if volume.instance().is_some() { "Renaming snapshot" } else { "Renaming storage volume snapshot" };
    call.completed_operation(operation_spec(call, description, volume, &new_name))
}

pub(crate) async fn delete(call: &Call, volume: Volume<'_>, name: &str) -> Outcome {
    let snapshot = find(volume, name)?;
    fail_if_some(wait::owner_offline_error(&call.view, volume.id))?;
    call.propose(volume.delete_snapshot_command(snapshot.id)).await?;
    let description =
        if volume.instance().is_some() { "Deleting snapshot" } else { "Deleting storage volume snapshot" };
    let deleted_event = prepare_event(call, volume, "snapshot-deleted", &snapshot.name);
    let volume_id = volume.id;
    let id = snapshot.id;
    call.continue_in_operation(operation_spec(call, description, volume, &snapshot.name), |call, _| async move {
        wait::snapshot::gone(&call.tasks, volume_id, id).await?;
        call.tasks.events.publish_lifecycle(deleted_event);
        Ok(Map::new())
    })
}
