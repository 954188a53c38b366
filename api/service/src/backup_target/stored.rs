//! Requests that create, list, restore and delete the backups in a backup target. A series consists of the backups of
//! one instance or volume. The module `visible` finds the targets and backups that the caller may list and restore.
//!
//! The `Index` of a backup describes what the backup contains. Its field `config.container` holds the saved instance,
//! even if that is a VM, and is `None` in the backup of a storage volume.

use basalt_model::command::BackupTargetCommand;
use basalt_model::{BackupTargetName, Command, InstanceId, SnapshotId, StateView, Timestamp, VolumeId};
use basalt_port::backup_targets::{StoredBackup, StoredSeries};
use basalt_port::clock;
use basalt_scheduler::calendar::MINUTE_MICROS;
use basalt_types::backup_file::Index;
use basalt_types::backup_target as wire;
use serde_json::Map;

use super::{COLLECTION_URL, find, series, url, visible, volumes};
use crate::backup::omission_warnings;
use crate::call::Call;
use crate::error::{Error, fail_if_some};
use crate::instance::import::{self, Purpose, owner};
use crate::instance::new_instance;
use crate::operation::OperationSpec;
use crate::outcome::{self, ListResult, Outcome};
use crate::volume::find::by_name;
use crate::volume::import::plan_restore;
use crate::{saved_disks, volume_resource, wait};

/// Returns the name of the member that owns the storage volume of a series, or else owned it at the last backup. The
/// name is empty for the series of an instance, and if the backup records no member.
fn owner_member_name(view: &StateView, series: &StoredSeries) -> String {
    let mut source_volumes =
        view.backup_series.iter().filter(|(_, record)| record.id == series.id).map(|((volume, _), _)| volume);
    let volume = view.volumes.get(source_volumes.next().unwrap_or(&series.id));
    let current_owner = volume.and_then(|volume| view.members.get(&volume.owner)).map(|member| member.name.to_string());
    let saved_owner = || series.index.config.volume.as_ref().map(|volume| volume.location.clone());
    current_owner.or_else(|| saved_owner().filter(|member| member != "none")).unwrap_or_default()
}

/// Returns the backups of a series in their API form, each with its creation time.
fn backups_to_wire(
    view: &StateView,
    target: &BackupTargetName,
    series: &StoredSeries,
) -> Vec<(Timestamp, wire::StoredBackup)> {
    let Index { name, pool, kind, .. } = &series.index;
    let location = owner_member_name(view, series);
    let series_record =
        view.backup_series.iter().find(|((_, target_name), record)| target_name == target && record.id == series.id);
    // A backup counts as verified at the time of the last successful trial restore of its series.
    let verified_at =
        series_record.and_then(|(_, record)| record.last_trial_success_at).map(clock::to_rfc3339).unwrap_or_default();
    let to_wire = |backup: &StoredBackup| wire::StoredBackup {
        id: backup.id.clone(),
        series: series.id.to_string(),
        location: location.clone(),
        name: name.clone(),
        project: series.index.project().to_owned(),
        kind: kind.clone(),
        pool: pool.clone(),
        created_at: clock::to_rfc3339(backup.created_at),
        size: backup.size,
        incremental: backup.incremental,
        damaged: backup.damaged,
        volumes: backup.volumes.clone(),
        verified_at: verified_at.clone(),
    };
    series.backups.iter().map(|backup| (backup.created_at, to_wire(backup))).collect()
}

pub async fn list(call: Call, name: String) -> ListResult<wire::StoredBackup> {
    let backup_target = visible::find_target(&call, &name)?;
    let all_series = visible::list(&call, &backup_target).await?;
    let mut backups: Vec<(Timestamp, wire::StoredBackup)> =
        all_series.iter().flat_map(|series| backups_to_wire(&call.view, &backup_target, series)).collect();
    backups.sort_by_key(|(created_at, _)| *created_at);
    Ok(backups
        .into_iter()
        .map(|(_, backup)| (format!("{COLLECTION_URL}/{name}/backups/{}", backup.id), backup))
        .collect())
}

/// Returns the volume id and the URL of the instance or custom volume that the request names.
fn find_backup_source(call: &Call, body: &wire::StartBackupPost) -> Result<(VolumeId, String), Error> {
    if body.pool.is_empty() {
        let instance = call.find_instance(&body.name)?;
        return Ok((instance.id.into(), format!("/1.0/instances/{}", instance.name)));
    }
    // Fails if `target=` names an unknown member.
    call.remote_target_member()?;
    let pool = call.find_pool(&body.pool)?;
    let project = call.project()?;
    let volume = by_name(&call.view, &pool.name, &project, &body.name, call.target())?;
    Ok((volume.id, volume_resource::url(volume)))
}

/// Returns the timestamp for a manual backup. It is never a whole minute, because the retention rules take a
/// backup with such a timestamp for a scheduled one.
fn manual_backup_time(now: Timestamp) -> Timestamp {
    Timestamp(now.0 + u64::from(now.0.is_multiple_of(MINUTE_MICROS)))
}

pub async fn start_backup(call: Call, name: String, body: wire::StartBackupPost) -> Outcome {
    let backup_target = find(&call, &name)?.name;
    let (volume, source) = find_backup_source(&call, &body)?;
    fail_if_some(wait::owner_offline_error(&call.view, volume))?;
    let id = SnapshotId(uuid::Uuid::now_v7());
    let requested_at = manual_backup_time(clock::now());
    call.propose(Command::BackupTarget(BackupTargetCommand::Begin {
        backup_target: backup_target.clone(),
        volume,
        id,
        at: requested_at,
    }))
    .await?;
    call.audit_action("backup-requested", source.clone(), &call.project()?);
    let spec = OperationSpec {
        description: "Backing up",
        project: call.project().ok(),
        resources: vec![("backup_targets", url(&backup_target)), ("sources", source)],
        ..OperationSpec::default()
    };
    let instance = call.view.instances.get(&InstanceId(volume.0));
    let includes_volumes = true;
    let omitted_disks = instance
        .map(|instance| saved_disks::describe_omitted_disks(&call.view, instance, includes_volumes))
        .unwrap_or_default();
    let response = call.continue_in_operation(spec, |call, _| async move {
        wait::backup_target::until_backup_stored(&call.tasks, volume, &backup_target, id).await?;
        Ok(Map::new())
    });
    outcome::with_warnings(
        response,
        omission_warnings(omitted_disks)
            .into_iter()
            .chain(instance.and_then(|instance| saved_disks::long_pause_warning(&call.view, instance))),
    )
}

/// Restores a backup as a new instance or volume. The request is forwarded to the member that is chosen as its owner.
pub async fn restore(call: Call, name: String, backup_id: String, body: wire::RestorePost) -> Outcome {
    let backup_target = visible::find_target(&call, &name)?;
    let project = call.project()?;
    // The placement target is the member or the group of members that the request names, if any.
    let placement_target = new_instance::allowed_placement_target(&call, &project)?;
    let owner = owner::choose(&call, &project, &placement_target)?;
    call.forward_unless_local(owner)?;
    let wire::RestorePost { name, share_disks, pool, instance_only } = body;
    let verifies_content = false;
    let file = visible::open(&call, &backup_target, &backup_id, verifies_content).await?;
    let mut index = file.index().clone();
    let all_series = visible::list(&call, &backup_target).await?;
    if let Some(stored_series) = all_series
        .iter()
        .find(|stored_series| stored_series.backups.iter().any(|stored_backup| stored_backup.id == backup_id))
    {
        series::set_name_in_index(&mut index, &stored_series.index.name);
    }
    if index.config.container.is_some() {
        if instance_only {
            index.volumes.clear();
        }
        let options =
            import::ImportOptions { project, placement_target, name, pool, purpose: Purpose::Restore, share_disks };
        let restore_plan =
            volumes::plan_volume_restores(&call, &backup_target, verifies_content, &options, index).await?;
        let (instance, snapshots, warnings) = restore_plan.instance_records(&options)?;
        let received_bytes_counter = None;
        let operation = Box::pin(restore_plan.start((instance, snapshots, file), call, received_bytes_counter)).await?;
        return outcome::with_warnings(outcome::started(&operation), warnings);
    }
    let pool = import::choose_pool(&call.view, &project, &pool, &index)?;
    let name = if name.is_empty() { &index.name } else { &name };
    let may_reuse_existing_name = false;
    let (restore, warnings) =
        plan_restore(&call, &call.find_pool(pool.as_str())?, name, file, may_reuse_existing_name)?;
    let received_bytes_counter = None;
    outcome::with_warnings(outcome::started(&restore.start(call, received_bytes_counter).await?), warnings)
}

pub async fn delete(call: Call, name: String, backup_id: String) -> Outcome {
    let backup_target = find(&call, &name)?;
    // The backup is opened only for the audit record. A damaged backup cannot be opened, and must still be removed.
    let verifies_content = false;
    let open_result = call.ports.backup_targets.open(&backup_target.name, &backup_id, verifies_content).await;
    let index = open_result.map(|file| file.index().clone());
    call.ports.backup_targets.remove(&backup_target.name, &backup_id).await?;
    if let Ok(index) = index {
        call.audit_backup_action("backup-deleted", &index);
    }
    outcome::done()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manual_backup_is_never_dated_to_a_whole_minute() {
        let times =
            [MINUTE_MICROS - 1, MINUTE_MICROS, MINUTE_MICROS + 1].map(|now| manual_backup_time(Timestamp(now)).0);
        assert_eq!(times, [MINUTE_MICROS - 1, MINUTE_MICROS + 1, MINUTE_MICROS + 1]);
    }
}
