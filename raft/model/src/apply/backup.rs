//! Applies the commands for backups of instances and storage volumes. A backup is a hidden snapshot on the volume's
//! owner. A tombstone records the id of a recently removed snapshot or backup, so that a repeated command for that id
//! is recognised. The subject of a backup is the configuration of its instance or volume at the time of the backup.

use std::collections::BTreeSet;

use super::lookup::{add_tombstone, find_active_instance, find_available_volume};
use super::{Outcome, already_exists, invalid, not_found, snapshot_group};
use crate::backup::{Backup, Options, Subject};
use crate::change::{Change, ProjectObject, Scope};
use crate::command::BackupCommand;
use crate::level::{LEVEL_9, LEVEL_10};
use crate::snapshot::Stage;
use crate::{BackupName, ClusterState, InstanceId, ProjectName, Rejected, SnapshotId, VolumeId};

/// Key of a backup or snapshot: the id of the volume, and its own id.
pub(super) type Key = (VolumeId, SnapshotId);

impl Change for BackupCommand {
    fn apply(&self, state: &mut ClusterState) -> Outcome {
        // A root volume has the id of its instance. For a custom volume, the id matches no instance.
        state.instances.mark_changed(InstanceId(self.volume().0));
        match self {
            BackupCommand::Create { .. } => create(state, self),
            BackupCommand::Rename { volume, id, name } => rename(state, (*volume, *id), name),
            BackupCommand::Delete { volume, id } => delete(state, (*volume, *id)),
        }
    }

    fn feature_level(&self) -> u32 {
        if matches!(self, BackupCommand::Create { options, .. } if options.with_volumes) { LEVEL_10 } else { LEVEL_9 }
    }

    /// Returns the projects whose limits the command could violate. Only a creation can violate any.
    fn scope(&self, state: &ClusterState) -> Scope {
        let BackupCommand::Create { volume, .. } = self else { return Scope::Nothing };
        Scope::of_volume_data(state, *volume)
    }

    /// Lists the objects of this kind that a project has. Backups belong to volumes instead, so there are none.
    fn project_objects(_: &ClusterState, _: &ProjectName) -> Vec<ProjectObject<Self>> {
        Vec::new()
    }

    fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
        let mut names = BTreeSet::new();
        for (key, backup) in state.backups.iter() {
            let name = &backup.name;
            if *key != (backup.volume, backup.id) || state.snapshot_tombstones.contains_key(&backup.id) {
                violations.push(format!("backup {name} is kept under another id, or said to be gone"));
            }
            let has_volume = match &backup.subject {
                Subject::Instance(_) => state.instances.contains_key(&InstanceId(backup.volume.0)),
                Subject::Volume { .. } => state.volumes.contains_key(&backup.volume),
            };
            if !has_volume {
                violations.push(format!("backup {name} is of a volume that does not exist"));
            }
            if holds_name(backup) && !names.insert((backup.volume, name)) {
                violations.push(format!("two backups of one volume are called {name}"));
            }
            // These stages are for snapshots that arrive or become obsolete when a volume's content is replaced.
            if matches!(backup.stage, Stage::Receiving | Stage::Obsolete) {
                violations.push(format!("backup {name} comes or goes with a volume, and backups never do"));
            }
        }
    }
}

/// Whether the backup reserves its name, so that no other backup of the volume can use it.
fn holds_name(backup: &Backup) -> bool {
    backup.stage.is_ready_or_being_created()
}

fn check_name_free(state: &ClusterState, volume: VolumeId, name: &BackupName) -> Outcome {
    if state.backups_of(volume).any(|backup| holds_name(backup) && backup.name == *name) {
        Err(already_exists("backup", name))
    } else {
        Ok(())
    }
}

fn create(state: &mut ClusterState, command: &BackupCommand) -> Outcome {
    let BackupCommand::Create { volume, id, name, options, at: created_at, expires_at } = command else {
        return Ok(());
    };
    let volume = *volume;
    let id = *id;
    if let Some(existing_backup) = state.backups.get(&(volume, id)) {
        // The same creation time shows that the proposer has repeated the command, because the first reply was lost.
        return if existing_backup.created_at == *created_at { Ok(()) } else { Err(already_exists("backup id", id)) };
    }
    if state.snapshot_tombstones.contains_key(&id) {
        return Err(Rejected::Stale(format!("backup {id} was created before, and is deleted")));
    }
    let subject = capture_subject(state, volume)?;
    check_name_free(state, volume, name)?;
    if options.with_volumes {
        // Each `part` is the backup of one of the instance's storage volumes, which is created with the instance's own.
        snapshot_group::begin(state, InstanceId(volume.0), id, |state, part| {
            let (volume, id) = part.key();
            let name = BackupName::new(id.to_string()).map_err(|error| invalid("name", error.why))?;
            let options = Options { with_volumes: false, uses_native_stream: false, ..*options };
            create(
                state,
                &BackupCommand::Create { volume, id, name, options, at: *created_at, expires_at: *expires_at },
            )
        })?;
    }
    let backup = Backup {
        id,
        volume,
        name: name.clone(),
        created_at: *created_at,
        expires_at: *expires_at,
        options: *options,
        subject,
        // A backup without a snapshot is ready at once: the volume itself is read during the download.
        stage: if options.reads_without_snapshot { Stage::Ready } else { Stage::Pending },
    };
    state.backups.insert((volume, id), backup);
    Ok(())
}

/// Returns the current configuration of the instance or custom volume, or refuses if it cannot be backed up now.
fn capture_subject(state: &ClusterState, volume: VolumeId) -> Result<Subject, Rejected> {
    if !state.instances.contains_key(&InstanceId(volume.0)) {
        let custom_volume = find_available_volume(state, volume)?;
        return Ok(Subject::Volume { description: custom_volume.description, config: custom_volume.config });
    }
    let instance = find_active_instance(state, InstanceId(volume.0))?;
    if !instance.has_root_volume() {
        return Err(Rejected::Busy(format!("instance {} has no root file system yet", instance.name)));
    }
    match instance.pending_restore() {
        Some(_) => Err(Rejected::Busy(format!("instance {} is being restored", instance.name))),
        None => Ok(Subject::Instance(Box::new(instance.spec))),
    }
}

fn rename(state: &mut ClusterState, key: Key, name: &BackupName) -> Outcome {
    let ready_backup = state.backups.get(&key).filter(|backup| backup.is_ready());
    let old_backup = ready_backup.ok_or_else(|| not_found("backup", key.1))?;
    if old_backup.name != *name {
        check_name_free(state, key.0, name)?;
    }
    if let Some(backup) = state.backups.get_mut(&key) {
        backup.name = name.clone();
    }
    Ok(())
}

fn delete(state: &mut ClusterState, key: Key) -> Outcome {
    match state.backups.get_mut(&key) {
        Some(backup) => backup.stage = Stage::Deleting,
        None if state.snapshot_tombstones.contains_key(&key.1) => {}
        None => return Err(not_found("backup", key.1)),
    }
    Ok(())
}

/// Marks all backups of a volume for deletion. A move or a replacement of the volume does not preserve the snapshots
/// that they consist of. The owner removes any remaining data.
pub(super) fn delete_all(state: &mut ClusterState, volume: VolumeId) {
    for id in backup_ids(state, volume) {
        if let Some(backup) = state.backups.get_mut(&(volume, id)) {
            backup.stage = Stage::Deleting;
        }
    }
}

/// Drops the backup records of a deleted volume, and its series (its backup state for each backup target). Backups that
/// are stored in backup targets remain.
pub(super) fn remove_all_records(state: &mut ClusterState, volume: VolumeId) {
    for id in backup_ids(state, volume) {
        state.backups.remove(&(volume, id));
    }
    state.backup_series.retain(|(series_volume, _), _| *series_volume != volume);
}

fn backup_ids(state: &ClusterState, volume: VolumeId) -> Vec<SnapshotId> {
    state.backups_of(volume).map(|backup| backup.id).collect()
}

/// Records the owner's result for a requested snapshot, if the snapshot is a backup, and returns whether it is. A
/// backup that was marked for deletion in the meantime stays marked.
pub(super) fn record_result(state: &mut ClusterState, key: Key, stage: &Stage) -> bool {
    let Some(backup) = state.backups.get_mut(&key) else { return false };
    if backup.stage == Stage::Pending {
        backup.stage = stage.clone();
    }
    true
}

/// Drops the record of a backup whose snapshot the owner has removed. Returns whether it was a backup.
pub(super) fn remove_deleted_record(state: &mut ClusterState, key: Key) -> bool {
    let Some(backup) = state.backups.get(&key) else { return false };
    if backup.stage == Stage::Deleting {
        state.backups.remove(&key);
        // `removed_snapshot_count` counts all removals, and so orders the tombstones.
        add_tombstone(&mut state.snapshot_tombstones, &mut state.removed_snapshot_count, key.1);
    }
    true
}
