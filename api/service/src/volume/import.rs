//! Imports a volume from a backup file of Basalt, LXD or Incus. Nothing in the file is trusted, and settings that this
//! cluster does not accept are omitted. The file's `Index` describes the volume and its snapshots.

use basalt_model::keys::{self, volume};
use basalt_model::pool::Pool;
use basalt_model::snapshot::{Snapshot, VolumeSpec};
use basalt_model::volume::{Content, CustomVolume, DEFAULT_DISK_SIZE, Origin};
use basalt_model::{SnapshotId, StateView, Timestamp, snapshot};
use basalt_port::backups::BackupFile;
use basalt_port::clock;
use basalt_types::backup_file::Index;

use super::{config, edit, record};
use crate::backup::progress::ReceivedBytes;
use crate::backup::restore::{Restore, RestoredRecord};
use crate::backup::{omission_warnings, parse_time_or_never};
use crate::call::Call;
use crate::error::Error;
use crate::migration::sanitize_snapshot_name;
use crate::outcome::{self, Outcome};
use crate::spec;

/// A new volume, its snapshots, and warnings about what was left out.
pub(crate) type Records = (CustomVolume, Vec<Snapshot<VolumeSpec>>, Vec<String>);

pub async fn restore(
    call: Call,
    pool: &Pool,
    name: String,
    file: Box<dyn BackupFile>,
    received_bytes: ReceivedBytes,
) -> Outcome {
    // As in Incus, if the request chooses a member with `target=`, the new volume may have the same name as a volume
    // on another member.
    let may_share_name = call.target().is_some();
    let (restore, warnings) = plan_restore(&call, pool, &name, file, may_share_name)?;
    outcome::with_warnings(restore.start_and_wait(call, received_bytes).await, warnings)
}

/// Validates the restore of a backup as a new volume. Also returns warnings about omitted and ineffective settings.
pub(crate) fn plan_restore(
    call: &Call,
    pool: &Pool,
    name: &str,
    file: Box<dyn BackupFile>,
    may_share_name: bool,
) -> Result<(Restore, Vec<String>), Error> {
    let (volume, snapshots, mut warnings) = build_records(call, pool, name, file.index())?;
    if !may_share_name {
        check_name_free(&call.view, &volume)?;
    }
    warnings.extend(edit::unenforced_size_warning(call, &volume));
    Ok((Restore { record: RestoredRecord::Volume(Box::new(volume), snapshots), file }, warnings))
}

/// Refuses the new volume if a volume on any member has the same name, pool and project. Disk devices refer to volumes
/// by name, and would become ambiguous.
fn check_name_free(view: &StateView, volume: &CustomVolume) -> Result<(), Error> {
    let Some(existing_volume) = view.volumes_named(&volume.pool, &volume.project, &volume.name).next() else {
        return Ok(());
    };
    let member = view.members.get(&existing_volume.owner).map_or("another member", |member| member.name.as_str());
    Err(Error::AlreadyExists(format!(
        "Storage volume {:?} already exists on {member}: specify a new name, or rename or delete that volume \
         first",
        volume.name.as_str()
    )))
}

/// Returns the records of the volume and its snapshots, and what was left out.
pub(crate) fn build_records(call: &Call, pool: &Pool, name: &str, index: &Index) -> Result<Records, Error> {
    index.check_size_limits().map_err(|why| Error::invalid("snapshots", format!("the index {why}")))?;
    let saved_volume = if index.config.container.is_none() { index.config.volume.as_ref() } else { None };
    let Some(saved_volume) = saved_volume else {
        let why = "Backup file is missing required information: it contains an instance, not a storage volume. Import it \
             with `basalt import FILE`";
        return Err(Error::Refused(why.into()));
    };
    let content = match saved_volume.content_type.as_str() {
        "" | "filesystem" => Content::Files,
        "block" => Content::Block,
        "iso" => Content::Iso,
        other => return Err(Error::invalid("content_type", format!("{other:?} is not one of filesystem, block, iso"))),
    };
    let mut omitted_settings = Vec::new();
    let mut accepted_config = accepted_keys(&call.view, &saved_volume.config, &mut omitted_settings);
    if content == Content::Block {
        // A volume without a size had the default size of the server that wrote the backup. Set the size explicitly,
        // because this pool's default size may be smaller.
        accepted_config.entry(volume::SIZE.to_string()).or_insert_with(|| DEFAULT_DISK_SIZE.to_string());
    }
    let old_name = if saved_volume.name.is_empty() { &index.name } else { &saved_volume.name };
    let name = if name.is_empty() { old_name.as_str() } else { name };
    let config = config::for_new_volume(&call.view, pool, content, accepted_config)?;
    let new_record = record::new_volume(call, &pool.name, name, content, Origin::External, config)?;
    let volume = CustomVolume { description: saved_volume.description.clone(), ..new_record };
    let now = clock::now();
    let mut snapshots = Vec::new();
    for saved_name in &index.snapshots {
        let saved_snapshot = index.config.volume_snapshots.iter().find(|snapshot| snapshot.name == *saved_name);
        let created_at = saved_snapshot.map_or(now, |saved_snapshot| parse_time_or_never(&saved_snapshot.created_at));
        let expires_at = saved_snapshot.and_then(|saved_snapshot| saved_snapshot.expires_at.as_deref());
        snapshots.push(Snapshot {
            id: SnapshotId(uuid::Uuid::now_v7()),
            volume: volume.id,
            name: sanitize_snapshot_name(saved_name)?,
            spec: VolumeSpec {
                description: saved_snapshot
                    .map(|saved_snapshot| saved_snapshot.description.clone())
                    .unwrap_or_default(),
                config: accepted_keys(
                    &call.view,
                    saved_snapshot.map_or(&saved_volume.config, |saved_snapshot| &saved_snapshot.config),
                    &mut omitted_settings,
                ),
            },
            created_at: if created_at == Timestamp::NEVER { now } else { created_at },
            expires_at: expires_at.map_or(Timestamp::NEVER, parse_time_or_never),
            stage: snapshot::Stage::Receiving,
            size: 0,
        });
    }
    Ok((volume, snapshots, omission_warnings(omitted_settings)))
}

/// Returns the keys of `saved_config` that all members accept, and adds the reason for each other key to
/// `omitted_settings`.
fn accepted_keys(
    view: &StateView,
    saved_config: &basalt_types::Map,
    omitted_settings: &mut Vec<String>,
) -> basalt_types::Map {
    let mut config = saved_config.clone();
    config.retain(|key, value| !value.is_empty() && keys::instance::VOLATILE.wildcard_part(key).is_none());
    config.retain(|key, value| {
        let error = spec::check_config(view, volume::TABLE, &[(key.clone(), value.clone())].into()).err();
        let is_accepted = error.is_none();
        omitted_settings.extend(error.map(|why| why.to_string()));
        is_accepted
    });
    config
}
