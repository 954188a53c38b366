//! Changes, restores and deletes volumes.

use std::time::Duration;

use basalt_model::access::Need;
use basalt_model::command::VolumeCommand;
use basalt_model::keys::volume::{SIZE, ZFS_RESERVE_SPACE, ZFS_USE_REFQUOTA};
use basalt_model::volume::{Content, CustomVolume, Work};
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

/// How long the response to a deletion waits until the space is free again. The name is free at once.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);

pub async fn put(call: Call, params: VolumeParams, body: Put) -> Outcome {
    update_volume(call, &params, body, true).await
}

pub async fn patch(call: Call, params: VolumeParams, body: Put) -> Outcome {
    update_volume(call, &params, body, false).await
}

/// Updates a volume on its owner, which alone knows how full the volume is and which limits its pool supports. While
/// the owner is offline, any member accepts the change.
async fn update_volume(mut call: Call, params: &VolumeParams, body: Put, is_put: bool) -> Outcome {
    if let Kind::Root(kind) = params.kind()?
        && body.restore.as_deref().is_none_or(str::is_empty)
    {
        let instance = find::instance_of_root(&call, params, kind)?;
        // The command has no expected generation, so all changes are merged on one member.
        if let Some((owner, _)) = instance.placement.owner().filter(|(owner, _)| call.view.is_online(*owner)) {
            call.forward_unless_local(owner)?;
        }
        return notes::update(call, &instance, body, is_put).await;
    }
    let volume = find::custom_or_forward(&mut call, params).await?;

    if let Some(name) = body.restore.as_deref().filter(|name| !name.is_empty()) {
        return restore(&call, &volume, name).await;
    }
    call.require_right(Need::Edit, &volume.project)?;
    call.check_etag(|| compute_etag(&volume))?;
    let given = body.config.unwrap_or_default();
    let given = if is_put { given } else { spec::config_after_patch(&volume.config, given) };
    let default_description = || if is_put { String::new() } else { volume.description.clone() };
    let mut changed = CustomVolume {
        config: config::for_update(&call.view, given, &volume.config)?,
        description: body.description.unwrap_or_else(default_description),
        ..volume.clone()
    };
    let size_warning = keep_disk_size(&volume, &mut changed);
    let is_resized = changed.size() != volume.size();
    let starts_counting_snapshots = ZFS_USE_REFQUOTA.of(&volume.config) && !ZFS_USE_REFQUOTA.of(&changed.config);
    if is_resized {
        check_size_enforced(&call, &changed)?;
    }
    if is_resized || starts_counting_snapshots {
        check_content_fits(&call, &changed).await?;
    }
    check_reservation(&call, &volume, &changed).await?;
    let update = VolumeCommand::Update {
        id: volume.id,
        expect: call.expected_generation(volume.generation),
        description: changed.description,
        config: changed.config,
    };
    call.propose(Command::Volume(update)).await?;
    call.publish_event("storage-volume-updated", url(&volume), Some(&volume.project));
    outcome::with_warnings(outcome::done(), size_warning)
}

/// Keeps the size of a disk whose `size` is unset, and returns a warning. It would grow to the default, and never shrink again.
fn keep_disk_size(current: &CustomVolume, updated: &mut CustomVolume) -> Option<String> {
    let is_unset = SIZE.of(&updated.config).is_none_or(|size| size == 0);
    let would_grow = current.content == Content::Block && is_unset && updated.size() > current.size();
    if !would_grow {
        return None;
    }
    let size = SIZE.text(&current.config)?;
    updated.config.insert(SIZE.to_string(), size.to_owned());
    Some(format!("storage volume {} keeps its size of {size}: a disk always has one", current.name))
}

/// Whether a file system volume on this member has a size that its pool cannot enforce.
pub(super) fn has_unenforced_size(call: &Call, volume: &CustomVolume) -> bool {
    let has_limit = volume.content == Content::Files && volume.size().is_some();
    has_limit && volume.owner == call.local_member_id() && !call.ports.volumes.can_limit_files(&volume.pool)
}

/// Refuses a size that would limit nothing.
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
async fn check_content_fits(call: &Call, updated: &CustomVolume) -> Result<(), Error> {
    let volumes = &call.ports.volumes;
    if updated.content != Content::Files || updated.owner != call.local_member_id() {
        return Ok(());
    }
    let Some(size) = updated.size() else {
        return Ok(());
    };
    if !volumes.can_limit_files(&updated.pool) {
        return Ok(());
    }
    match volumes.usage(updated.id).await? {
        Some(usage) if usage.used > size => {
            let why = format!("is less than the {} bytes that the volume already contains", usage.used);
            Err(Error::invalid("config.size", why))
        }
        Some(_) | None => Ok(()),
    }
}

/// Refuses to reserve more space than the pool has.
async fn check_reservation(call: &Call, current: &CustomVolume, updated: &CustomVolume) -> Result<(), Error> {
    let reserved =
        |volume: &CustomVolume| if ZFS_RESERVE_SPACE.of(&volume.config) { volume.size().unwrap_or(0) } else { 0 };
    let can_reserve = call.view.pools.get(&updated.pool).is_some_and(|pool| pool.kind.can_reserve_space());
    if !can_reserve || updated.owner != call.local_member_id() || reserved(updated) <= reserved(current) {
        return Ok(());
    }
    let used = call.ports.volumes.usage(updated.id).await?.map_or(0, |usage| usage.used);
    let missing = reserved(updated).saturating_sub(reserved(current).max(used));
    match call.ports.telemetry.pool_space().get(updated.pool.as_str()) {
        Some((free, _)) if missing > *free => {
            let why = format!("needs {missing} more bytes, and pool {} has {free} left", updated.pool);
            Err(Error::invalid(format!("config.{ZFS_RESERVE_SPACE}"), why))
        }
        Some(_) | None => Ok(()),
    }
}

/// Gives a volume the content of one of its snapshots. The response follows once that is done. All snapshots stay.
async fn restore(call: &Call, volume: &CustomVolume, name: &str) -> Outcome {
    let short = name.strip_prefix(&format!("{}/", volume.name)).unwrap_or(name);
    let restored = snapshot::find_of_custom(&call.view, volume, short)?;
    fail_if_some(wait::owner_offline_error(&call.view, volume.id))?;
    let begin = VolumeCommand::Begin {
        id: volume.id,
        work: Work::Restore(restored.id),
        snapshots: Vec::new(),
        obsolete: Vec::new(),
    };
    let job = begin_job(call, volume, begin).await?;
    wait::job::ended(&call.tasks, volume.id, job).await?;
    call.publish_event("storage-volume-restored", url(volume), Some(&volume.project));
    outcome::done()
}

/// Proposes work on the content of a volume, and returns its number.
pub(crate) async fn begin_job(call: &Call, volume: &CustomVolume, begin: VolumeCommand) -> Result<u64, Error> {
    call.propose(Command::Volume(begin)).await?;
    // The proposal is already applied here. The job may have ended by now, and another one may have begun.
    Ok(call.latest_view().volumes.get(&volume.id).map_or(0, |volume| volume.job.number))
}

pub async fn delete(call: Call, params: VolumeParams) -> Outcome {
    if params.kind()? == Kind::Image {
        return delete_image(call, &params).await;
    }
    let volume = find::custom(&call, &params)?;
    fail_if_some(wait::owner_offline_error(&call.view, volume.id))?;
    check_released(&call, &volume).await?;
    incomplete_copies::check_deletion(&call, volume.id).await?;
    call.propose(Command::Volume(VolumeCommand::Delete { id: volume.id }))
        .await
        .map_err(|error| add_users_to_error(&call, volume.id, error))?;
    // The owner removes the volume even if this wait times out.
    let _ = timeout(REMOVAL_TIMEOUT, wait::volume::gone(&call.tasks, volume.id)).await;
    call.publish_event("storage-volume-deleted", url(&volume), Some(&volume.project));
    outcome::done()
}

/// Refuses to delete a detached volume that a running VM still writes to, which only its owner knows. The state machine
/// refuses attached volumes.
async fn check_released(call: &Call, volume: &CustomVolume) -> Result<(), Error> {
    let has_vms =
        call.view.undeleted_instances_on(volume.owner).any(|one| one.spec.kind == instance::Kind::VirtualMachine);
    if !has_vms || call.view.instances_using(volume).next().is_some() {
        return Ok(());
    }
    call.forward_unless_local(volume.owner)?;
    call.ports.volumes.in_use_reason(volume.id).await.map_or(Ok(()), |why| Err(Error::Refused(why)))
}

/// Adds the users of a volume to the refusal of its deletion. The state machine cannot name them, because it does not
/// know which projects the caller may see.
fn add_users_to_error(call: &Call, id: VolumeId, error: Error) -> Error {
    let Error::Refused(why) = &error else { return error };
    let name = |url: &String| {
        let named = url.replace("/1.0/instances/", "instance ").replace("/1.0/profiles/", "profile ");
        named.replace("?project=", " of project ")
    };
    let users: Vec<String> = call.visible_urls(call.latest_view().volume_users(id)).iter().map(name).collect();
    if users.is_empty() { error } else { Error::Refused(format!("{why}: detach it from {}", users.join(", "))) }
}

/// Waits until the deleted volumes of a pool are gone, except on offline members. Until then, the pool is in use.
pub(crate) async fn wait_for_removals(call: &Call, pool: &PoolName) {
    let view = call.latest_view();
    let deleted = view.volumes.values().filter(|volume| volume.pool == *pool && !volume.holds_name());
    let deleted: Vec<VolumeId> = deleted.map(|volume| volume.id).collect();
    let gone = async {
        for id in deleted {
            // If the volume remains, the pool's deletion is refused with the reason.
            let _ = wait::volume::gone(&call.tasks, id).await;
        }
    };
    let _ = timeout(REMOVAL_TIMEOUT, gone).await;
}

/// Removes an unpacked image from a member's part of the pool. The image itself stays.
async fn delete_image(call: Call, params: &VolumeParams) -> Outcome {
    let pool = call.find_pool(&params.pool_name)?;
    call.forward_to_target()?;
    let missing = || Error::NotFound(format!("Storage volume {:?}", params.volume));
    let fingerprint = Fingerprint::new(params.volume.as_str()).map_err(|_| missing())?;
    let project = call.image_project()?;
    if !call.may_change_images_of(&project) {
        return Err(Error::Forbidden("not allowed to modify images of this project".into()));
    }
    if !call.view.images.contains_key(&call.view.image_key(&project, &fingerprint)) {
        return Err(missing());
    }
    let volumes = &call.ports.volumes;
    if !volumes.unpacked_images(&pool.name).await.contains(&fingerprint) {
        return Err(missing());
    }
    volumes.remove_image(&pool.name, &fingerprint).await?;
    outcome::done()
}
