//! Requests that create, list, export and delete the backups of instances and storage volumes.
//!
//! ```text
//!  POST …/backups       creates a backup record and a hidden snapshot
//!  GET  …/{b}/export    generates the file from the snapshot while it is sent, so it takes no space here
//!  POST …               [`restore`]: unpacks an uploaded file into an instance or a volume while it arrives
//! ```
//!
//! The index of a backup file (`backup/index.yaml`) describes the instance or volume in it. An instance's backup may
//! include its attached storage volumes. Each of them then has its own backup record, and all form a "snapshot group".

// Preserves an instance's assigned IPv4 addresses across a backup and restore.
pub(crate) mod addresses;
pub(crate) mod index;
pub mod progress;
pub(crate) mod restore;
// Records the larger size of a restored volume whose content did not fit.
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

/// Maximum number of omitted items that a response lists. They are sent as headers, and a backup file may contain any
/// number of them.
const MAX_LISTED_OMISSIONS: usize = 20;

/// Maximum length of the description of one omitted item.
const MAX_OMISSION_CHARS: usize = 300;

/// Metadata key in which clients look for progress.
const PROGRESS_KEY: &str = "create_backup_progress";

fn find_pool(volume: Volume<'_>) -> Result<&Pool, Error> {
    volume.pool().ok_or_else(|| Error::NotFound("Storage pool".into()))
}

fn operation_spec(call: &Call, description: &'static str, volume: Volume<'_>, name: &BackupName) -> OperationSpec {
    let mut spec = volume_resource::operation_spec(call, description, volume);
    // Clients read the name of the new backup from this resource.
    spec.resources.push(("backups", format!("/1.0/backups/{name}")));
    spec
}

fn prepare_event(call: &Call, volume: Volume<'_>, action: &str, name: &BackupName) -> LifecycleEvent {
    volume_resource::prepare_event(call, volume, action, format!("{}/backups/{name}", volume.path()))
}

/// Returns the index that describes a backup's instance or volume for a restore; `None` if the instance or volume was
/// deleted.
pub fn index_of_backup(view: &StateView, backup: &Backup) -> Option<Index> {
    let volume = view.volume(backup.volume)?;
    let (mut index, _snapshot_ids) = index::build_index(view, volume, backup, volume.pool()?);
    index.volumes = attached_volumes(view, backup.volume, backup.id)?;
    index.project_created_at = view.projects.get(volume.project()).map(|project| clock::to_rfc3339(project.created_at));
    // The location distinguishes volumes of the same name, even after they are deleted.
    if let (Record::Custom(custom_volume), Some(wire_volume)) = (volume.record, &mut index.config.volume)
        && let Some(member) = view.members.get(&custom_volume.owner)
    {
        wire_volume.location = member.name.to_string();
    }
    Some(index)
}

fn find(view: &StateView, volume: VolumeId, name: &str) -> Result<Backup, Error> {
    let mut ready_backups =
        view.backups_of(volume).filter(|backup| backup.is_ready() && !view.is_being_sent_to_backup_target(backup));
    let matching_backup = ready_backups.find(|backup| backup.name.as_str() == name);
    matching_backup.cloned().ok_or_else(|| Error::NotFound(format!("Backup {name:?}")))
}

pub fn get(call: &Call, volume: Volume<'_>, name: &str) -> ObjectResult<wire::Backup> {
    outcome::without_etag(render::backup(&find(&call.view, volume.id, name)?))
}

pub async fn create(call: &Call, volume: Volume<'_>, body: wire::Post) -> Outcome {
    let project = call.view.projects.get(volume.project());
    let key = &keys::project::RESTRICTED_BACKUPS;
    if project.is_some_and(|project| restriction::is_blocked_by_restriction(project, key)) {
        let project = volume.project().as_str();
        return Err(Error::restricted(key.name(), &format!("project {project:?} does not allow backups")));
    }
    fail_if_some(wait::owner_offline_error(&call.view, volume.id))?;
    let pool_kind = find_pool(volume)?.kind;
    let mut warnings = Vec::new();
    if body.with_volumes && body.without_volumes {
        return Err(Error::invalid("without_volumes", "cannot be combined with with_volumes"));
    }
    let mut with_volumes = body.with_volumes;
    if let Some(instance) = volume.instance() {
        with_volumes |= !body.without_volumes && !call.view.volumes_to_back_up(instance).is_empty();
        if with_volumes {
            saved_disks::check_volume_project_restriction(&call.view, instance, &keys::project::RESTRICTED_BACKUPS)?;
        }
        // The attached volumes that a backup includes by default can be missing only if the client has excluded them,
        // which needs no warning. They therefore count as included even if `with_volumes` is false.
        let counts_volumes_as_included = true;
        let omitted_disks = saved_disks::describe_omitted_disks(&call.view, instance, counts_volumes_as_included);
        warnings = omission_warnings(omitted_disks);
    }
    let may_be_written = volume.users().iter().any(|instance| instance.is_running_or_starting());
    let options = Options {
        with_volumes,
        omits_snapshots: body.instance_only || body.container_only || body.volume_only,
        // A native ("optimized") stream is the send format of the pool's file system. LXD and Incus store custom
        // volumes as directories, and cannot read a native stream of a custom volume.
        uses_native_stream: body.optimized_storage
            && volume.instance().is_some()
            && pool_kind.has_lxd_compatible_streams(),
        // Read the volume itself (`reads_without_snapshot`) instead of a snapshot only if the client gives no name:
        // such clients download the file at once.
        reads_without_snapshot: body.name.is_empty()
            && !with_volumes
            && !pool_kind.has_instant_clones()
            && !may_be_written,
        compression: choose_compression(call, volume, &body.compression_algorithm)?,
    };
    warnings.extend(saved_memory_warning(volume, options.omits_snapshots));
    let expires_at = clock::parse(body.expires_at.as_deref().unwrap_or_default());
    let expires_at = expires_at.map_err(|why| Error::invalid("expires_at", why))?;
    let id = SnapshotId(uuid::Uuid::now_v7());
    let created_at = clock::now();
    let volume_id = volume.id;
    let create_command = |name| {
        Command::Backup(BackupCommand::Create { volume: volume_id, id, name, options, at: created_at, expires_at })
    };
    let name = if body.name.is_empty() {
        propose_with_generated_name(call, volume_id, create_command).await?
    } else {
        let name = BackupName::new(body.name).map_err(|why| Error::invalid("name", why))?;
        call.propose(create_command(name.clone())).await?;
        name
    };
    let created_event = prepare_event(call, volume, "backup-created", &name);
    let response =
        call.continue_in_operation(operation_spec(call, "Backing up", volume, &name), |call, handle| async move {
            handle.set_progress(PROGRESS_KEY, "Taking a snapshot");
            wait::backup::created_or_delete(&call.tasks, volume_id, id).await?;
            call.tasks.events.publish_lifecycle(created_event);
            if options.with_volumes {
                let volumes = attached_volumes(&call.latest_view(), volume_id, id).ok_or_else(volume_deleted_error)?;
                handle.set_metadata("volumes", serde_json::json!(volumes));
            }
            Ok(Map::new())
        });
    let warning = (body.optimized_storage && !options.uses_native_stream)
        .then(|| "the file is not optimized: only instances in Btrfs pools have an optimized format".to_owned());
    outcome::with_warnings(response, warning.into_iter().chain(warnings))
}

/// Returns a warning if the instance or one of the snapshots in its backup has saved memory.
fn saved_memory_warning(volume: Volume<'_>, excludes_snapshots: bool) -> Option<String> {
    let instance = volume.instance()?;
    let snapshots =
        volume.state.snapshots_of_instance(instance.id).filter(|snapshot| !excludes_snapshots && snapshot.is_ready());
    let mut specs = snapshots.map(|snapshot| &snapshot.spec).chain([&instance.spec]);
    let why = "saved memory is not included: after an import, the VM and its snapshots boot from their disks";
    specs.any(|spec| spec.saved_memory_id().is_some()).then(|| why.to_owned())
}

/// Describes the storage volumes in the backup `id` of the instance whose root volume is `root`. The id of each entry
/// is the name of that volume's backup. `None` if a volume has been deleted.
fn attached_volumes(view: &StateView, root: VolumeId, id: SnapshotId) -> Option<Vec<AttachedVolume>> {
    let entries = view.snapshot_group_volumes(root, id).iter().map(|group_volume| {
        let volume = view.volumes.get(&group_volume.volume)?;
        let backup = view.backups.get(&group_volume.key())?;
        let pool = volume.pool.to_string();
        let name = volume.name.to_string();
        Some(AttachedVolume { id: backup.name.to_string(), pool, name, devices: group_volume.devices.clone() })
    });
    entries.collect()
}

fn volume_deleted_error() -> Error {
    Error::Refused("one of its volumes was deleted meanwhile".into())
}

/// Returns the compression in the request, or else that of the project, or else that of the cluster.
fn choose_compression(call: &Call, volume: Volume<'_>, requested_algorithm: &str) -> Result<Compression, Error> {
    let project = call.view.projects.get(volume.project());
    let project_algorithm =
        project.and_then(|project| keys::project::BACKUPS_COMPRESSION_ALGORITHM.of(&project.config));
    let default_algorithm =
        || project_algorithm.unwrap_or_else(|| keys::cluster::BACKUPS_COMPRESSION_ALGORITHM.of(&call.view.config));
    let algorithm = if requested_algorithm.is_empty() { default_algorithm() } else { requested_algorithm };
    algorithm.parse().map_err(|why| Error::invalid("compression_algorithm", format!("{algorithm:?} {why}")))
}

/// Proposes the backup under the next free name.
async fn propose_with_generated_name(
    call: &Call,
    volume: VolumeId,
    create_command: impl Fn(BackupName) -> Command,
) -> Result<BackupName, Error> {
    for _ in 0..MAX_NAME_ATTEMPTS {
        let view = call.tasks.cluster.linearizable().await?;
        let backup_number = |backup: &Backup| backup.name.as_str().strip_prefix("backup")?.parse::<u32>().ok();
        let last_number = view.backups_of(volume).filter_map(backup_number).max();
        let name =
            BackupName::new(format!("backup{}", last_number.map_or(0, |last_number| u64::from(last_number) + 1)));
        let name = name.map_err(|why| Error::invalid("name", why))?;
        match call.propose(create_command(name.clone())).await {
            Ok(_) => return Ok(name),
            Err(Error::AlreadyExists(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Err(Error::Unavailable("all generated backup names were already taken: specify a name".into()))
}

pub async fn rename(call: &Call, volume: Volume<'_>, name: &str, body: wire::Rename) -> Outcome {
    let backup = find(&call.view, volume.id, name)?;
    let new_name = BackupName::new(body.name).map_err(|why| Error::invalid("name", why))?;
    let command = BackupCommand::Rename { volume: backup.volume, id: backup.id, name: new_name.clone() };
    call.propose(Command::Backup(command)).await?;
    call.tasks.events.publish_lifecycle(prepare_event(call, volume, "backup-renamed", &new_name));
    call.completed_operation(operation_spec(call, "Renaming backup", volume, &new_name))
}

pub async fn delete(call: &Call, volume: Volume<'_>, name: &str) -> Outcome {
    let backup = find(&call.view, volume.id, name)?;
    fail_if_some(wait::owner_offline_error(&call.view, backup.volume))?;
    call.propose(Command::Backup(BackupCommand::Delete { volume: backup.volume, id: backup.id })).await?;
    let spec = operation_spec(call, "Deleting backup", volume, &backup.name);
    let deleted_event = prepare_event(call, volume, "backup-deleted", &backup.name);
    call.continue_in_operation(spec, |call, _| async move {
        wait::backup::until_deleted(&call.tasks, backup.volume, backup.id).await?;
        call.tasks.events.publish_lifecycle(deleted_event);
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
    let mut export_plan = plan_export(&call.view, volume, backup)?;
    if !without_volumes {
        // The backups of the storage volumes that were made together with this one.
        for group_volume in call.view.snapshot_group_volumes(export_plan.backup.volume, export_plan.backup.id) {
            let volume = call.view.volumes.get(&group_volume.volume).ok_or_else(volume_deleted_error)?;
            host_access::check_volume(&call.caller, &call.view, volume)?;
            let mut backup = call.view.backups.get(&group_volume.key()).ok_or_else(volume_deleted_error)?.clone();
            // The enclosing file is compressed as a whole.
            backup.options.compression = Compression::None;
            backup.options.uses_native_stream = false;
            let volume_export = plan_export(&call.view, Volume::custom(&call.view, volume), backup)?;
            export_plan.index.enclosed_volume_indexes.push(volume_export.index.clone());
            export_plan.volume_exports.push(volume_export);
        }
    }
    let suggested_name = file_name(&export_plan.index.name, export_plan.backup.options.compression);
    let file = call.ports.backups.export(export_plan).await?;
    call.tasks.events.publish_lifecycle(prepare_event(&call, volume, "backup-retrieved", &name));
    let spec = operation_spec(&call, wire::EXPORT_DESCRIPTION, volume, &name);
    Ok((suggested_name, with_reported_failure(call, spec, file)))
}

/// Describes the file of one backup.
fn plan_export(view: &StateView, volume: Volume<'_>, backup: Backup) -> Result<Export, Error> {
    let pool = find_pool(volume)?;
    let (mut index, snapshots) = index::build_index(view, volume, &backup, pool);
    index.volumes = attached_volumes(view, backup.volume, backup.id).ok_or_else(volume_deleted_error)?;
    // This is the backup of a storage volume that is part of an instance's backup.
    if view.snapshot_group_root((backup.volume, backup.id)).is_some() {
        index.backup_id = backup.name.to_string();
    }
    Ok(Export { backup, pool: pool.name.clone(), index, snapshots, volume_exports: Vec::new() })
}

/// Records an error in the stream as a failed operation before the client sees it, because a response that has begun
/// can only be aborted, without a message.
fn with_reported_failure(call: Call, spec: OperationSpec, file: ChunkStream) -> ChunkStream {
    let reporting_stream = file.then(move |chunk| {
        let failure = chunk.as_ref().err().map(|error| {
            let why = Error::Refused(error.to_string());
            (call.clone(), call.start_operation(spec.clone(), |_| async { Err(why) }))
        });
        async move {
            if let Some((call, operation)) = failure {
                wait_for_operation(&call, operation).await;
            }
            chunk
        }
    });
    reporting_stream.boxed()
}

/// Waits for the end of an operation of this member.
pub(crate) async fn wait_for_operation(call: &Call, operation: Operation) -> Operation {
    match operation.id.parse().ok().and_then(|id| call.tasks.operations.get(id)) {
        Some(handle) => handle.wait_until_done().await,
        None => operation,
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
pub(crate) fn omission_warnings(mut omitted_items: Vec<String>) -> Vec<String> {
    omitted_items.sort();
    omitted_items.dedup();
    let unlisted_count = omitted_items.len().saturating_sub(MAX_LISTED_OMISSIONS);
    omitted_items.truncate(MAX_LISTED_OMISSIONS);
    omitted_items.extend((unlisted_count > 0).then(|| format!("{unlisted_count} more")));
    let format_warning =
        |item: String| format!("left out: {}", item.chars().take(MAX_OMISSION_CHARS).collect::<String>());
    omitted_items.into_iter().map(format_warning).collect()
}

/// Parses a time from another server; `NEVER` if it is invalid.
pub(crate) fn parse_time_or_never(text: &str) -> Timestamp {
    clock::parse(text).unwrap_or(Timestamp::NEVER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omission_warnings_are_limited_in_number_and_length() {
        assert_eq!(omission_warnings(vec!["b".into(), "a".into(), "b".into()]), ["left out: a", "left out: b"]);
        let many = omission_warnings((0..1000).map(|number| format!("{number:06}{}", "é".repeat(1000))).collect());
        assert_eq!((many.len(), many[MAX_LISTED_OMISSIONS].as_str()), (MAX_LISTED_OMISSIONS + 1, "left out: 980 more"));
        assert!(many.iter().all(|what| what.len() < 1000));
    }
}
