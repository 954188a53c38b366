//! Renames a volume, moves it to another pool, project or member, or sends it to another server. Devices that refer to
//! a moved volume are updated.

use basalt_model::command::VolumeCommand;
use basalt_model::volume::{CopyOf, CustomVolume, JobRecord, Origin, Stage, Volume};
use basalt_model::{Command, Epoch, Generation, NodeId, VolumeId, VolumeName};
use basalt_types::volume::Change;
use serde_json::Map;

use super::{VolumeParams, copy, edit, find, migrate, owner};
use crate::call::Call;
use crate::error::{Error, fail_if_some};
use crate::outcome::{self, Outcome};
use crate::volume_resource::{operation_spec, url};
use crate::wait;

/// Handles a POST to a volume, which is a rename, a move within the cluster, or a transfer to another server.
pub async fn post(call: Call, params: VolumeParams, body: Change) -> Outcome {
    let new_owner = destination_member(&call, &body)?;
    // `body.target` is the receiving server in push mode; the query parameter `target=` names a member.
    if new_owner.is_none() && (body.migration || body.target.is_some()) {
        let snapshot_name = None;
        return migrate::send(call, &params, snapshot_name, body.volume_only, body.target).await;
    }
    let volume = match new_owner {
        // A server that is not clustered reports the location of its volumes as "none", which names no member.
        Some(_) => {
            find::custom_volume_on_member(&call, &params, source_location(&body).filter(|member| *member != "none"))?
        }
        None => find::custom_volume(&call, &params)?,
    };
    let owner = new_owner.unwrap_or(volume.owner);
    let pool = if body.pool.is_empty() { volume.pool.clone() } else { call.find_pool(&body.pool)?.name };
    let project = if body.project.is_empty() { call.project()? } else { call.project_named(&body.project)? };
    // If the destination is the request's own project, the volume stays in the project that stores it. That is the
    // default project if the request's project has no volumes of its own.
    let project = if project == call.project()? { volume.project.clone() } else { project };
    let name = match body.name.as_str() {
        "" => volume.name.clone(),
        text => VolumeName::new(text).map_err(|e| Error::invalid("name", e))?,
    };
    let stays_in_shared_pool = (&pool, &project) == (&volume.pool, &volume.project) && call.view.is_shared_pool(&pool);
    if stays_in_shared_pool && new_owner.is_some() && name == volume.name {
        return Err(Error::Refused(format!(
            "pool {pool} is shared, so any member can use storage volume {name}: attach it"
        )));
    }
    if stays_in_shared_pool || (&pool, &project, owner) == (&volume.pool, &volume.project, volume.owner) {
        return rename(&call, volume, name).await;
    }
    let moved_volume = CustomVolume { owner, pool, project, name, ..volume.clone() };
    let pool_may_not_enforce_size =
        call.view.pools.get(&moved_volume.pool).is_some_and(|pool| !pool.kind.enforces_file_system_size());
    if pool_may_not_enforce_size
        && moved_volume.pool != volume.pool
        && moved_volume.size().is_some()
        && call.view.is_online(owner)
    {
        // Only the new owner knows whether the file system of its pool has quotas, which enforce the size.
        call.forward_unless_local(owner)?;
        edit::check_size_enforced(&call, &moved_volume)?;
    }
    relocate(call, volume, moved_volume).await
}

/// Returns the member that has the volume, if the request names it.
fn source_location(body: &Change) -> Option<&str> {
    body.source.as_ref().map(|source| source.location.as_str()).filter(|location| !location.is_empty())
}

/// Returns the destination member of a move between members; `None` for any other request. The query parameter
/// `target=` names the destination only if the body names the member that has the volume. In other requests, `target=`
/// names the member that has the volume.
fn destination_member(call: &Call, body: &Change) -> Result<Option<NodeId>, Error> {
    if !body.migration || body.target.is_some() || source_location(body).is_none() || call.target().is_none() {
        return Ok(None);
    }
    let owner = call.remote_target_member()?.unwrap_or_else(|| call.local_member_id());
    owner::check_may_choose_member(call, owner)?;
    if call.view.is_online(owner) {
        Ok(Some(owner))
    } else {
        Err(Error::Unavailable("the member in target= is offline".into()))
    }
}

async fn rename(call: &Call, volume: CustomVolume, name: VolumeName) -> Outcome {
    call.propose(Command::Volume(VolumeCommand::Rename { id: volume.id, name: name.clone() })).await?;
    let url = url(&CustomVolume { name, ..volume.clone() });
    call.publish_event("storage-volume-renamed", url.clone(), Some(&volume.project));
    outcome::created(&url)
}

/// Moves a volume by making a copy that replaces the volume once it is complete. All snapshots are copied too, as in
/// LXD and Incus. The volume cannot be written to during the move.
async fn relocate(call: Call, volume: CustomVolume, moved_volume: CustomVolume) -> Outcome {
    fail_if_some(wait::owner_offline_error(&call.view, volume.id))?;
    let id = VolumeId(uuid::Uuid::now_v7());
    let source_snapshot = None;
    // `copy` names the source volume and the snapshots to copy; `snapshots` are the records of the new snapshots.
    let (copy, snapshots) =
        copy::plan_copy(volume.id, source_snapshot, copy::copied_snapshots(&call.view, &volume, id));
    let moved_volume = CustomVolume {
        id,
        epoch: Epoch(1),
        origin: Origin::Copy(Box::new(CopyOf { replaces_source: true, ..copy })),
        generation: Generation(1),
        stage: Stage::Pending,
        job: JobRecord::default(),
        ..moved_volume
    };
    let url = url(&moved_volume);
    let project = moved_volume.project.clone();
    let spec = operation_spec(&call, "Moving storage volume", Volume::custom(&call.view, &moved_volume));
    call.propose(Command::Volume(VolumeCommand::Create { volume: Box::new(moved_volume), snapshots })).await?;
    call.continue_in_operation(spec, |call, handle| async move {
        wait::volume::created_or_delete(&call.tasks, id, &handle).await?;
        call.publish_event("storage-volume-renamed", url, Some(&project));
        Ok(Map::new())
    })
}
