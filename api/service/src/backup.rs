//! Backups of instances and storage volumes, and the files that are made of them.
//!
//! ```text
//!  POST …/backups       a record and a hidden snapshot ---.
//!  GET  …/{b}/export    the file: made of it on the way to the client, so it takes no space here
//!  POST …               [`receive`], [`restore`]: a file becomes an instance or a volume on the way in
//! ```

pub(crate) mod addresses;
pub(crate) mod index;
pub mod progress;
pub(crate) mod restore;
mod size;

use basalt_model::backup::{Backup, Options};
use basalt_model::command::BackupCommand;
use basalt_model::image::Compression;
use basalt_model::pool::Pool;
use basalt_model::volume::{Record, Volume};
use basalt_model::{BackupName, Command, SnapshotId, StateView, Timestamp, VolumeId, keys, restriction};
use basalt_port::backups::{ChunkStream, Export};
use basalt_port::clock;
use basalt_types::backup as wire;
use basalt_types::backup_file::{AttachedVolume, Index};
use basalt_types::operation::Operation;
use futures_util::StreamExt;
use serde_json::Map;

use crate::call::Call;
use crate::error::{Error, fail_if_some};
use crate::event::LifecycleEvent;
use crate::operation::OperationSpec;
use crate::outcome::{self, ObjectResult, Outcome};
use crate::{host_access, render, saved_disks, volume_resource, wait};

/// Number of generated names to try if other requests take them first.
const MAX_NAME_ATTEMPTS: usize = 20;

/// Maximum number of omitted items that a response lists, and the maximum length of each. They are sent as headers, and
/// a backup file may contain any number of them.
const MAX_LISTED_OMISSIONS: usize = 20;

const MAX_OMISSION_CHARS: usize = 300;

/// Metadata key in which clients look for progress.
const PROGRESS_KEY: &str = "create_backup_progress";

fn find_pool(volume: Volume<'_>) -> Result<&Pool, Error> {
    volume.pool().ok_or_else(|| Error::NotFound("Storage pool".into()))
}

fn operation_spec(call: &Call, description: &'static str, volume: Volume<'_>, name: &BackupName) -> OperationSpec {
    let mut new = volume_resource::operation_spec(call, description, volume);
    // Clients take the name of the new backup from here.
    new.resources.push(("backups", format!("/1.0/backups/{name}")));
    new
}

fn prepare_event(call: &Call, volume: Volume<'_>, action: &str, name: &BackupName) -> LifecycleEvent {
    volume_resource::prepare_event(call, volume, action, format!("{}/backups/{name}", volume.path()))
}

/// Returns the index that describes a backup's instance or volume for a restore; `None` if that was deleted.
pub fn describe(view: &StateView, backup: &Backup) -> Option<Index> {
    let volume = view.volume(backup.volume)?;
    let mut index = index::build_index(view, volume, backup, volume.pool()?).0;
    index.volumes = attached_volumes(view, backup.volume, backup.id)?;
    index.project_created_at = view.projects.get(volume.project()).map(|project| clock::text(project.created_at));
    // The location distinguishes volumes of the same name, even after they are deleted.
    if let (Record::Custom(found), Some(described)) = (volume.record, &mut index.config.volume)
        && let Some(member) = view.members.get(&found.owner)
    {
        described.location = member.name.to_string();
    }
    Some(index)
}

fn find(view: &StateView, volume: VolumeId, name: &str) -> Result<Backup, Error> {
    let mut ready = view.backups_of(volume).filter(|backup| backup.is_ready() && !view.is_in_transit_to_target(backup));
    let found = ready.find(|backup| backup.name.as_str() == name);
    found.cloned().ok_or_else(|| Error::NotFound(format!("Backup {name:?}")))
}

pub fn get(call: &Call, volume: Volume<'_>, name: &str) -> ObjectResult<wire::Backup> {
    outcome::without_etag(render::backup(&find(&call.view, volume.id, name)?))
}

pub async fn create(call: &Call, volume: Volume<'_>, body: wire::Post) -> Outcome {
    let project = call.view.projects.get(volume.project());
    let key = &keys::project::RESTRICTED_BACKUPS;
    if project.is_some_and(|project| restriction::blocks(project, key)) {
        let project = volume.project().as_str();
        return Err(Error::restricted(key.name(), &format!("project {project:?} does not allow backups")));
    }
    fail_if_some(wait::owner_offline_error(&call.view, volume.id))?;
    let pool = find_pool(volume)?.kind;
    let mut left_out = Vec::new();
    if body.with_volumes && body.without_volumes {
        return Err(Error::invalid("without_volumes", "cannot be combined with with_volumes"));
    }
    let mut with_volumes = body.with_volumes;
    if let Some(instance) = volume.instance() {
        with_volumes |= !body.without_volumes && !call.view.volumes_to_back_up(instance).is_empty();
        if with_volumes {
            saved_disks::check_allowed(&call.view, instance, &keys::project::RESTRICTED_BACKUPS)?;
        }
        // Volumes that the client has excluded explicitly need no warning.
        left_out = omission_warnings(saved_disks::describe_omitted_disks(&call.view, instance, true));
    }
    let may_be_written = volume.users().iter().any(|user| user.may_run());
    let options = Options {
        with_volumes,
        alone: body.instance_only || body.container_only || body.volume_only,
        // LXD and Incus store custom volumes as directories, and cannot read an optimized stream of one.
        optimized: body.optimized_storage && volume.instance().is_some() && pool.has_common_streams(),
        // Clients that give no name download the file at once.
        in_place: body.name.is_empty() && !with_volumes && !pool.has_instant_clones() && !may_be_written,
        compression: choose_compression(call, volume, &body.compression_algorithm)?,
    };
    left_out.extend(saved_memory_warning(volume, options.alone));
    let expires_at = clock::parse(body.expires_at.as_deref().unwrap_or_default());
    let expires_at = expires_at.map_err(|why| Error::invalid("expires_at", why))?;
    let id = SnapshotId(uuid::Uuid::now_v7());
    let at = clock::now();
    let volume_id = volume.id;
    let planned =
        |name| Command::Backup(BackupCommand::Create { volume: volume_id, id, name, options, at, expires_at });
    let name = if body.name.is_empty() {
        propose_with_generated_name(call, volume_id, planned).await?
    } else {
        let name = BackupName::new(body.name).map_err(|why| Error::invalid("name", why))?;
        call.propose(planned(name.clone())).await?;
        name
    };
    let created = prepare_event(call, volume, "backup-created", &name);
    let started =
        call.continue_in_operation(operation_spec(call, "Backing up", volume, &name), |call, handle| async move {
            handle.set_progress(PROGRESS_KEY, "Taking a snapshot");
            wait::backup::created_or_delete(&call.tasks, volume_id, id).await?;
            call.tasks.events.publish_lifecycle(created);
            if options.with_volumes {
                let volumes = attached_volumes(&call.latest_view(), volume_id, id).ok_or_else(volume_deleted_error)?;
                handle.set_metadata("volumes", serde_json::json!(volumes));
            }
            Ok(Map::new())
        });
    let warning = (body.optimized_storage && !options.optimized)
        .then(|| "the file is not optimized: only instances in Btrfs pools have an optimized format".to_owned());
    outcome::with_warnings(started, warning.into_iter().chain(left_out))
}

/// Returns a warning if the instance or one of the snapshots in its backup has saved memory.
fn saved_memory_warning(volume: Volume<'_>, alone: bool) -> Option<String> {
    let instance = volume.instance()?;
    let snapshots = volume.state.snapshots_of(instance.id).filter(|snapshot| !alone && snapshot.is_ready());
    let mut specs = snapshots.map(|snapshot| &snapshot.spec).chain([&instance.spec]);
    let why = "saved memory is not included: after an import, the VM and its snapshots boot from their disks";
    specs.any(|spec| spec.saved_memory().is_some()).then(|| why.to_owned())
}

/// Describes the storage volumes in the backup of an instance, with the name of each one's backup as its id. `None` if one
/// is gone.
fn attached_volumes(view: &StateView, root: VolumeId, id: SnapshotId) -> Option<Vec<AttachedVolume>> {
    let described = view.group_volumes(root, id).iter().map(|part| {
        let volume = view.volumes.get(&part.volume)?;
        let backup = view.backups.get(&part.key())?;
        let pool = volume.pool.to_string();
        let name = volume.name.to_string();
        Some(AttachedVolume { id: backup.name.to_string(), pool, name, devices: part.devices.clone() })
    });
    described.collect()
}

fn volume_deleted_error() -> Error {
    Error::Refused("one of its volumes was deleted meanwhile".into())
}

/// Returns the compression in the request, or else that of the project, or else that of the cluster.
fn choose_compression(call: &Call, volume: Volume<'_>, given: &str) -> Result<Compression, Error> {
    let project = call.view.projects.get(volume.project());
    let of_project = project.and_then(|project| keys::project::BACKUPS_COMPRESSION_ALGORITHM.of(&project.config));
    let default_algorithm =
        || of_project.unwrap_or_else(|| keys::cluster::BACKUPS_COMPRESSION_ALGORITHM.of(&call.view.config));
    let chosen = if given.is_empty() { default_algorithm() } else { given };
    chosen.parse().map_err(|why| Error::invalid("compression_algorithm", format!("{chosen:?} {why}")))
}

/// Proposes the backup under the next free name.
async fn propose_with_generated_name(
    call: &Call,
    volume: VolumeId,
    planned: impl Fn(BackupName) -> Command,
) -> Result<BackupName, Error> {
    for _ in 0..MAX_NAME_ATTEMPTS {
        let view = call.tasks.cluster.linearizable().await?;
        let number = |backup: &Backup| backup.name.as_str().strip_prefix("backup")?.parse::<u32>().ok();
        let last = view.backups_of(volume).filter_map(number).max();
        let name = BackupName::new(format!("backup{}", last.map_or(0, |last| u64::from(last) + 1)));
        let name = name.map_err(|why| Error::invalid("name", why))?;
        match call.propose(planned(name.clone())).await {
            Ok(_) => return Ok(name),
            Err(Error::Conflict(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Err(Error::Unavailable("all generated backup names were already taken: specify a name".into()))
}

pub async fn rename(call: &Call, volume: Volume<'_>, name: &str, body: wire::Rename) -> Outcome {
    let found = find(&call.view, volume.id, name)?;
    let to = BackupName::new(body.name).map_err(|why| Error::invalid("name", why))?;
    let rename = BackupCommand::Rename { volume: found.volume, id: found.id, name: to.clone() };
    call.propose(Command::Backup(rename)).await?;
    call.tasks.events.publish_lifecycle(prepare_event(call, volume, "backup-renamed", &to));
    call.completed_operation(operation_spec(call, "Renaming backup", volume, &to))
}

pub async fn delete(call: &Call, volume: Volume<'_>, name: &str) -> Outcome {
    let found = find(&call.view, volume.id, name)?;
    fail_if_some(wait::owner_offline_error(&call.view, found.volume))?;
    call.propose(Command::Backup(BackupCommand::Delete { volume: found.volume, id: found.id })).await?;
    let new = operation_spec(call, "Deleting backup", volume, &found.name);
    let deleted = prepare_event(call, volume, "backup-deleted", &found.name);
    call.continue_in_operation(new, |call, _| async move {
        wait::backup::gone(&call.tasks, found.volume, found.id).await?;
        call.tasks.events.publish_lifecycle(deleted);
        Ok(Map::new())
    })
}

/// Returns a file name and the content of a backup. Must run on the volume's owner. An instance's file includes the
/// files of the storage volumes in its backup, unless `without_volumes` is set.
pub async fn export(
    mut call: Call,
    volume_id: VolumeId,
    name: &str,
    without_volumes: bool,
) -> Result<(String, ChunkStream), Error> {
    if find(&call.view, volume_id, name).is_err() {
        // The backup may just have been created through another member.
        call.refresh_with_quorum().await?;
    }
    let backup = find(&call.view, volume_id, name)?;
    let volume = call.view.volume(volume_id).ok_or_else(volume_deleted_error)?;
    let name = backup.name.clone();
    let mut planned = plan_export(&call.view, volume, backup)?;
    if !without_volumes {
        for part in call.view.group_volumes(planned.backup.volume, planned.backup.id) {
            let volume = call.view.volumes.get(&part.volume).ok_or_else(volume_deleted_error)?;
            host_access::check_volume(&call.caller, &call.view, volume)?;
            let mut backup = call.view.backups.get(&part.key()).ok_or_else(volume_deleted_error)?.clone();
            // The enclosing file is compressed as a whole.
            backup.options.compression = Compression::None;
            backup.options.optimized = false;
            let enclosed = plan_export(&call.view, Volume::custom(&call.view, volume), backup)?;
            planned.index.enclosed.push(enclosed.index.clone());
            planned.enclosed.push(enclosed);
        }
    }
    let suggested_name = file_name(&planned.index.name, planned.backup.options.compression);
    let file = call.ports.backups.export(planned).await?;
    call.tasks.events.publish_lifecycle(prepare_event(&call, volume, "backup-retrieved", &name));
    let new = operation_spec(&call, wire::EXPORT_DESCRIPTION, volume, &name);
    Ok((suggested_name, with_reported_failure(call, new, file)))
}

/// Describes the file of one backup.
fn plan_export(view: &StateView, volume: Volume<'_>, backup: Backup) -> Result<Export, Error> {
    let pool = find_pool(volume)?;
    let (mut index, snapshots) = index::build_index(view, volume, &backup, pool);
    index.volumes = attached_volumes(view, backup.volume, backup.id).ok_or_else(volume_deleted_error)?;
    if view.group_root((backup.volume, backup.id)).is_some() {
        index.backup_id = backup.name.to_string();
    }
    Ok(Export { backup, pool: pool.name.clone(), index, snapshots, enclosed: Vec::new() })
}

/// Records an error in the stream as a failed operation before the client sees it, because a response that has begun
/// can only be aborted.
fn with_reported_failure(call: Call, new: OperationSpec, file: ChunkStream) -> ChunkStream {
    let reported = file.then(move |piece| {
        let failed = piece.as_ref().err().map(|error| {
            let why = Error::Refused(error.to_string());
            (call.clone(), call.start_operation(new.clone(), |_| async { Err(why) }))
        });
        async move {
            if let Some((call, started)) = failed {
                wait_for_operation(&call, started).await;
            }
            piece
        }
    });
    reported.boxed()
}

/// Waits for the end of an operation of this member.
pub(crate) async fn wait_for_operation(call: &Call, started: Operation) -> Operation {
    match started.id.parse().ok().and_then(|id| call.tasks.operations.get(id)) {
        Some(handle) => handle.wait_until_done().await,
        None => started,
    }
}

/// Returns a safe file name for the backup of an instance or volume. Volume names may contain any character.
fn file_name(source_name: &str, compression: Compression) -> String {
    let is_safe = |char: char| char.is_ascii_alphanumeric() || "-_.".contains(char);
    let name: String = source_name.chars().map(|char| if is_safe(char) { char } else { '_' }).collect();
    let extension = match compression {
        Compression::None => "tar",
        Compression::Gzip => "tar.gz",
        Compression::Bzip2 => "tar.bz2",
        Compression::Zstd => "tar.zst",
        Compression::Xz => "tar.xz",
    };
    format!("{name}.{extension}")
}

/// Formats the omitted items as a limited number of warnings.
pub(crate) fn omission_warnings(mut left_out: Vec<String>) -> Vec<String> {
    left_out.sort();
    left_out.dedup();
    let more = left_out.len().saturating_sub(MAX_LISTED_OMISSIONS);
    left_out.truncate(MAX_LISTED_OMISSIONS);
    left_out.extend((more > 0).then(|| format!("{more} more")));
    let shown = |what: String| format!("left out: {}", what.chars().take(MAX_OMISSION_CHARS).collect::<String>());
    left_out.into_iter().map(shown).collect()
}

/// Parses a time from another server; `NEVER` if it is invalid.
pub(crate) fn parse_time_or_never(text: &str) -> Timestamp {
    clock::parse(text).unwrap_or(Timestamp::NEVER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_cannot_fill_the_headers_of_a_response() {
        assert_eq!(omission_warnings(vec!["b".into(), "a".into(), "b".into()]), ["left out: a", "left out: b"]);
        let many = omission_warnings((0..1000).map(|number| format!("{number:06}{}", "é".repeat(1000))).collect());
        assert_eq!((many.len(), many[MAX_LISTED_OMISSIONS].as_str()), (MAX_LISTED_OMISSIONS + 1, "left out: 980 more"));
        assert!(many.iter().all(|what| what.len() < 1000));
    }
}
