//! Changes, restores and deletes volumes.

use std::time::Duration;

use basalt_model::access::Need;
use basalt_model::command::VolumeCommand;
use basalt_model::keys::volume::{SIZE, ZFS_RESERVE_SPACE, ZFS_USE_REFQUOTA};
use basalt_model::volume::{Content, CustomVolume, Stage, Work};
use basalt_model::{Command, Fingerprint, PoolName, VolumeId, instance};
use basalt_types::volume::Put;
use tokio::time::timeout;

use super::{Kind, VolumeParams, compute_etag, config, find, notes};
use crate::call::Call;
use crate::error::{Error, fail_if_some};
use crate::incomplete_copies;
use crate::outcome::{self, Outcome};
use crate::volume_resource::url;
use crate::{snapshot, spec, wait};

/// How long the response to a deletion waits for the owner to remove the volume's data. The volume's name can be reused
/// at once.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);

pub async fn put(call: Call, params: VolumeParams, body: Put) -> Outcome {
    let is_put = true;
    update_volume(call, &params, body, is_put).await
}

pub async fn patch(call: Call, params: VolumeParams, body: Put) -> Outcome {
    let is_put = false;
    update_volume(call, &params, body, is_put).await
}

/// Updates a volume on its owner, which alone knows how full the volume is and which limits its pool supports. While
/// the owner is offline, any member accepts the change.
async fn update_volume(mut call: Call, params: &VolumeParams, body: Put, is_put: bool) -> Outcome {
    if let Kind::Root(kind) = params.kind()?
        && body.restore.as_deref().is_none_or(str::is_empty)
    {
        let instance = find::instance_of_root(&call, params, kind)?;
        // The command that changes a root volume carries no expected generation, so the state machine cannot detect
        // concurrent changes. All changes are therefore merged on one member: the owner, if it is online.
        if let Some((owner, _)) = instance.placement.owner().filter(|(owner, _)| call.view.is_online(*owner)) {
            call.forward_unless_local(owner)?;
        }
        // The editable fields of a root volume, its description and `user.*` keys, are called its notes.
        return notes::update(call, &instance, body, is_put).await;
    }
    let volume = find::custom_volume_or_forward(&mut call, params).await?;

    if let Some(name) = body.restore.as_deref().filter(|name| !name.is_empty()) {
        return restore(&call, &volume, name).await;
    }
    call.require_right(Need::Edit, &volume.project)?;
    call.check_etag(|| compute_etag(&volume))?;
    let requested_config = body.config.unwrap_or_default();
    let requested_config =
        if is_put { requested_config } else { spec::config_after_patch(&volume.config, requested_config) };
    let default_description = || if is_put { String::new() } else { volume.description.clone() };
    let mut new_volume = CustomVolume {
        config: config::for_update(&call.view, requested_config, &volume.config)?,
        description: body.description.unwrap_or_else(default_description),
        ..volume.clone()
    };
    let size_warning = keep_disk_size(&volume, &mut new_volume);
    let is_resized = new_volume.size() != volume.size();
    // With a `refquota`, ZFS does not count snapshots towards the size.
    let starts_counting_snapshots = ZFS_USE_REFQUOTA.of(&volume.config) && !ZFS_USE_REFQUOTA.of(&new_volume.config);
    if is_resized {
        check_size_enforced(&call, &new_volume)?;
    }
    if is_resized || starts_counting_snapshots {
        check_content_fits(&call, &new_volume).await?;
    }
    check_reservation(&call, &volume, &new_volume).await?;
    let update = VolumeCommand::Update {
        id: volume.id,
        expected_generation: call.expected_generation(volume.generation),
        description: new_volume.description,
        config: new_volume.config,
    };
    call.propose(Command::Volume(update)).await?;
    call.publish_event("storage-volume-updated", url(&volume), Some(&volume.project));
    outcome::with_warnings(outcome::done(), size_warning)
}

/// If a request unsets the `size` of a block volume, keeps the current size and returns a warning. Otherwise the volume
/// would grow to the default size, and could not shrink again.
fn keep_disk_size(current_volume: &CustomVolume, new_volume: &mut CustomVolume) -> Option<String> {
    let is_unset = SIZE.of(&new_volume.config).is_none_or(|size| size == 0);
    let would_grow = current_volume.content == Content::Block && is_unset && new_volume.size() > current_volume.size();
    if !would_grow {
        return None;
    }
    let size = SIZE.text(&current_volume.config)?;
    new_volume.config.insert(SIZE.to_string(), size.to_owned());
    Some(format!("storage volume {} keeps its size of {size}: a disk always has one", current_volume.name))
}

/// Whether a file system volume on this member has a size that its pool cannot enforce.
pub(super) fn has_unenforced_size(call: &Call, volume: &CustomVolume) -> bool {
    let has_limit = volume.content == Content::Files && volume.size().is_some();
    has_limit && volume.owner == call.local_member_id() && !call.ports.volumes.can_limit_files(&volume.pool)
}

/// Refuses a size that the volume's pool cannot enforce.
pub(super) fn check_size_enforced(call: &Call, volume: &CustomVolume) -> Result<(), Error> {
    if !has_unenforced_size(call, volume) {
        return Ok(());
    }
    let why = format!(
        "pool {} cannot limit files on this member: unset the key, use a ZFS or Btrfs pool, or mount the pool's file \
         system with prjquota",
        volume.pool
    );
    Err(Error::invalid(format!("config.{SIZE}"), why))
}

/// Returns a warning if a copied or restored volume has a size that cannot be enforced.
pub(crate) fn unenforced_size_warning(call: &Call, volume: &CustomVolume) -> Option<String> {
    let CustomVolume { name, pool, .. } = volume;
    has_unenforced_size(call, volume).then(|| {
        format!("the size of storage volume {name} is not enforced: pool {pool} cannot limit files on this member")
    })
}

/// Refuses a limit that the files of a volume exceed already.
async fn check_content_fits(call: &Call, new_volume: &CustomVolume) -> Result<(), Error> {
    let volumes = &call.ports.volumes;
    if new_volume.content != Content::Files || new_volume.owner != call.local_member_id() {
        return Ok(());
    }
    let Some(size) = new_volume.size() else {
        return Ok(());
    };
    if !volumes.can_limit_files(&new_volume.pool) {
        return Ok(());
    }
    match volumes.usage(new_volume.id).await? {
        Some(usage) if usage.used_bytes > size => {
            let why = format!("is less than the {} bytes that the volume already contains", usage.used_bytes);
            Err(Error::invalid("config.size", why))
        }
        Some(_) | None => Ok(()),
    }
}

/// Refuses to reserve more space than the pool has.
async fn check_reservation(call: &Call, current_volume: &CustomVolume, new_volume: &CustomVolume) -> Result<(), Error> {
    let reserved_bytes =
        |volume: &CustomVolume| if ZFS_RESERVE_SPACE.of(&volume.config) { volume.size().unwrap_or(0) } else { 0 };
    let can_reserve = call.view.pools.get(&new_volume.pool).is_some_and(|pool| pool.kind.can_reserve_space());
    if !can_reserve
        || new_volume.owner != call.local_member_id()
        || reserved_bytes(new_volume) <= reserved_bytes(current_volume)
    {
        return Ok(());
    }
    let used_bytes = call.ports.volumes.usage(new_volume.id).await?.map_or(0, |usage| usage.used_bytes);
    let missing_bytes = reserved_bytes(new_volume).saturating_sub(reserved_bytes(current_volume).max(used_bytes));
    match call.ports.telemetry.pool_space().get(new_volume.pool.as_str()) {
        Some((free_bytes, _)) if missing_bytes > *free_bytes => {
            let why = format!("needs {missing_bytes} more bytes, and pool {} has {free_bytes} left", new_volume.pool);
            Err(Error::invalid(format!("config.{ZFS_RESERVE_SPACE}"), why))
        }
        Some(_) | None => Ok(()),
    }
}

/// Gives a volume the content of one of its snapshots. The response follows once that is done. All snapshots stay.
async fn restore(call: &Call, volume: &CustomVolume, name: &str) -> Outcome {
    let snapshot_name = name.strip_prefix(&format!("{}/", volume.name)).unwrap_or(name);
    let restored_snapshot = snapshot::find_in_custom_volume(&call.view, volume, snapshot_name)?;
    fail_if_some(wait::owner_offline_error(&call.view, volume.id))?;
    let command = VolumeCommand::BeginJob {
        id: volume.id,
        work: Work::Restore(restored_snapshot.id),
        snapshots: Vec::new(),
        obsolete_snapshots: Vec::new(),
    };
    let job_number = begin_job(call, volume, command).await?;
    wait::job::ended(&call.tasks, volume.id, job_number).await?;
    call.publish_event("storage-volume-restored", url(volume), Some(&volume.project));
    outcome::done()
}

/// Proposes a job (a restore or a refresh) on the content of a volume, and returns the job's number.
pub(crate) async fn begin_job(call: &Call, volume: &CustomVolume, command: VolumeCommand) -> Result<u64, Error> {
    call.propose(Command::Volume(command)).await?;
    // This member has applied the command, so the latest view has the job's number. If the job has already ended and
    // another job has begun, the number is that of the later job.
    Ok(call.latest_view().volumes.get(&volume.id).map_or(0, |volume| volume.job.number))
}

pub async fn delete(call: Call, params: VolumeParams) -> Outcome {
    if params.kind()? == Kind::Image {
        return delete_image(call, &params).await;
    }
    let volume = find::custom_volume(&call, &params)?;
    fail_if_some(wait::owner_offline_error(&call.view, volume.id))?;
    check_not_open_in_vm(&call, &volume).await?;
    // If another server has just received a copy of the volume that lacks some content, such as hard links, the first
    // attempt to delete the original is refused.
    incomplete_copies::check_deletion(&call, volume.id).await?;
    call.propose(Command::Volume(VolumeCommand::Delete { id: volume.id }))
        .await
        .map_err(|error| add_users_to_error(&call, volume.id, error))?;
    // The owner removes the volume even if this wait times out.
    let _ = timeout(REMOVAL_TIMEOUT, wait::volume::gone(&call.tasks, volume.id)).await;
    call.publish_event("storage-volume-deleted", url(&volume), Some(&volume.project));
    outcome::done()
}

/// Refuses to delete a detached volume that a running VM still writes to. Only the volume's owner can detect this, so
/// the request is forwarded to it. Attached volumes need no check here: the state machine refuses to delete them.
async fn check_not_open_in_vm(call: &Call, volume: &CustomVolume) -> Result<(), Error> {
    let has_vms =
        call.view.undeleted_instances_on(volume.owner).any(|guest| guest.spec.kind == instance::Kind::VirtualMachine);
    if !has_vms || call.view.instances_using(volume).next().is_some() {
        return Ok(());
    }
    call.forward_unless_local(volume.owner)?;
    call.ports.volumes.in_use_reason(volume.id).await.map_or(Ok(()), |why| Err(Error::Refused(why)))
}

/// Adds the instances and profiles that use a volume to the refusal of its deletion. The state machine cannot name
/// them, because it does not know which projects the caller may see.
fn add_users_to_error(call: &Call, id: VolumeId, error: Error) -> Error {
    let Error::Refused(why) = &error else { return error };
    let describe_user = |url: &String| {
        let description = url.replace("/1.0/instances/", "instance ").replace("/1.0/profiles/", "profile ");
        description.replace("?project=", " of project ")
    };
    let users: Vec<String> =
        call.visible_urls(call.latest_view().volume_user_urls(id)).iter().map(describe_user).collect();
    if users.is_empty() { error } else { Error::Refused(format!("{why}: detach it from {}", users.join(", "))) }
}

/// Waits until the deleted volumes of a pool are gone, except on offline members. Until then, the pool is in use.
pub(crate) async fn wait_for_volume_removals(call: &Call, pool: &PoolName) {
    let view = call.latest_view();
    let deleted_volumes =
        view.volumes.values().filter(|volume| volume.pool == *pool && volume.stage == Stage::Deleting);
    let deleted_volumes: Vec<VolumeId> = deleted_volumes.map(|volume| volume.id).collect();
    let all_removals = async {
        for id in deleted_volumes {
            // If the volume remains, the pool's deletion is refused with the reason.
            let _ = wait::volume::gone(&call.tasks, id).await;
        }
    };
    let _ = timeout(REMOVAL_TIMEOUT, all_removals).await;
}

/// Removes an unpacked image from the pool on one member. The image itself stays in its project.
async fn delete_image(call: Call, params: &VolumeParams) -> Outcome {
    let pool = call.find_pool(&params.pool_name)?;
    call.forward_to_target()?;
    let not_found_error = || Error::NotFound(format!("Storage volume {:?}", params.volume));
    let fingerprint = Fingerprint::new(params.volume.as_str()).map_err(|_| not_found_error())?;
    let project = call.image_project()?;
    if !call.may_change_images_of(&project) {
        return Err(Error::Forbidden("not allowed to modify images of this project".into()));
    }
    if !call.view.images.contains_key(&call.view.image_key(&project, &fingerprint)) {
        return Err(not_found_error());
    }
    let volumes = &call.ports.volumes;
    if !volumes.unpacked_images(&pool.name).await.contains(&fingerprint) {
        return Err(not_found_error());
    }
    volumes.remove_image(&pool.name, &fingerprint).await?;
    outcome::done()
}
