//! Applies the commands for snapshots of instances.

use super::lookup::{find_active_instance, find_at_epoch};
use super::snapshot_stage::{self, check_name_free};
use super::{Outcome, already_exists, not_found};
use crate::change::{Change, ProjectObject, Scope};
use crate::command::{SnapshotCommand, VolumeCommand};
use crate::instance::Phase;
use crate::keys::instance::{VOLATILE_LAST_STATE_MEMORY, VOLATILE_QUIESCED};
use crate::level::{LEVEL_9, LEVEL_10};
use crate::snapshot::{Snapshot, Stage, VolumeSpec};
use crate::{ClusterState, Epoch, InstanceId, ProjectName, Rejected, SnapshotId, SnapshotName, VolumeId};

impl Change for SnapshotCommand {
    fn apply(&self, state: &mut ClusterState) -> Outcome {
        state.instances.mark_changed(self.instance());
        match self {
            SnapshotCommand::Create { .. }
            | SnapshotCommand::CreateWithMemory { .. }
            | SnapshotCommand::CreateWithVolumes { .. } => create(state, self),
            SnapshotCommand::Rename { instance, id, name } => rename(state, *instance, *id, name),
            SnapshotCommand::Update { instance, id, expires_at } => {
                find_snapshot_mut(state, *instance, *id)?.expires_at = *expires_at;
                Ok(())
            }
            SnapshotCommand::Delete { instance, id } => {
                snapshot_stage::request_deletion(state, ((*instance).into(), *id))
            }
            // `find_at_epoch` refuses a report from a former owner of the instance.
            SnapshotCommand::Taken { instance, id, epoch, size } => {
                find_at_epoch(state, *instance, *epoch)?;
                record_result(state, *instance, *id, Stage::Ready, *size)
            }
            SnapshotCommand::Failed { instance, id, epoch, reason } => {
                find_at_epoch(state, *instance, *epoch)?;
                record_result(state, *instance, *id, Stage::Failed { reason: reason.clone() }, 0)
            }
            // `Forget`: the owner has removed a snapshot that was being deleted.
            SnapshotCommand::Forget { instance, id, epoch } => remove_deleted(state, *instance, *id, *epoch),
            // `Quiesced`: the guest's file systems were frozen while the owner took the snapshot.
            SnapshotCommand::Quiesced { instance, id, epoch } => {
                find_at_epoch(state, *instance, *epoch)?;
                let snapshot = find_snapshot_mut(state, *instance, *id)?;
                snapshot.spec.config.insert(VOLATILE_QUIESCED.to_string(), true.to_string());
                Ok(())
            }
        }
    }

    fn feature_level(&self) -> u32 {
        match self {
            SnapshotCommand::Create { .. }
            | SnapshotCommand::Rename { .. }
            | SnapshotCommand::Update { .. }
            | SnapshotCommand::Delete { .. }
            | SnapshotCommand::Taken { .. }
            | SnapshotCommand::Failed { .. }
            | SnapshotCommand::Forget { .. } => 2,
            SnapshotCommand::CreateWithMemory { .. } | SnapshotCommand::Quiesced { .. } => LEVEL_9,
            SnapshotCommand::CreateWithVolumes { .. } => LEVEL_10,
        }
    }

    /// Returns the projects whose limits the command could violate. Only a new snapshot can violate any.
    fn scope(&self, state: &ClusterState) -> Scope {
        let (SnapshotCommand::Create { instance, .. }
        | SnapshotCommand::CreateWithMemory { instance, .. }
        | SnapshotCommand::CreateWithVolumes { instance, .. }) = self
        else {
            return Scope::Nothing;
        };
        Scope::of_volume_data(state, *instance)
    }

    /// Snapshots belong to their instances, so none belongs directly to a project.
    fn project_objects(_: &ClusterState, _: &ProjectName) -> Vec<ProjectObject<Self>> {
        Vec::new()
    }

    fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
        snapshot_stage::check_invariants(state, violations);
        for (copy, _) in state.instance_copy_sources.iter() {
            if !state.instances.contains_key(copy) {
                violations.push(format!("copy {copy} is being made, and is not there"));
            }
        }
    }
}

fn find_snapshot_mut(
    state: &mut ClusterState,
    instance: InstanceId,
    id: SnapshotId,
) -> Result<&mut Snapshot, Rejected> {
    state.snapshots.get_mut(&(instance, id)).ok_or_else(|| not_found("snapshot", id))
}

fn create(state: &mut ClusterState, command: &SnapshotCommand) -> Outcome {
    let (SnapshotCommand::Create { instance, id, name, at: created_at, expires_at }
    | SnapshotCommand::CreateWithMemory { instance, id, name, at: created_at, expires_at }
    | SnapshotCommand::CreateWithVolumes { instance, id, name, at: created_at, expires_at }) = command
    else {
        return Ok(());
    };
    if let Some(existing_snapshot) = state.snapshots.get(&(*instance, *id)) {
        // The same creation time means that this command is a retry after a lost reply, which must succeed.
        return if existing_snapshot.created_at == *created_at {
            Ok(())
        } else {
            Err(already_exists("snapshot id", id))
        };
    }
    // A tombstone records a recently removed snapshot.
    if state.snapshot_tombstones.contains_key(id) {
        return Err(Rejected::Stale(format!("snapshot {id} was created before, and is deleted")));
    }
    let source_instance = find_active_instance(state, *instance)?;
    if !source_instance.has_root_volume() {
        return Err(Rejected::Busy(format!("instance {} has no root file system yet", source_instance.name)));
    }
    if let Some(job) = source_instance.job_in_progress_description() {
        return Err(Rejected::Busy(format!("instance {} {job}", source_instance.name)));
    }
    check_name_free(state, (*instance).into(), name)?;
    let has_memory = matches!(command, SnapshotCommand::CreateWithMemory { .. });
    if has_memory && source_instance.phase() != Some(Phase::Running) {
        return Err(Rejected::Busy(format!(
            "instance {} is not running: only then can its memory be saved",
            source_instance.name
        )));
    }
    if matches!(command, SnapshotCommand::CreateWithVolumes { .. }) {
        // Add a snapshot of each storage volume of the instance. If one is refused, the state stays unchanged.
        super::snapshot_group::begin(state, *instance, *id, |state, included| {
            let snapshot = Snapshot {
                id: included.snapshot,
                volume: included.volume,
                name: name.clone(),
                spec: VolumeSpec {
                    description: format!("Taken with instance {}", source_instance.name),
                    config: Default::default(),
                },
                created_at: *created_at,
                expires_at: *expires_at,
                stage: Stage::Pending,
                size: 0,
            };
            let is_name_in_use = state
                .snapshots_of_volume(included.volume)
                .any(|other| other.is_ready_or_being_created() && other.name == *name);
            if is_name_in_use && let Some(volume) = state.volumes.get(&included.volume) {
                let why =
                    format!("storage volume {} has a snapshot {name}: delete it, or choose another name", volume.name);
                return Err(super::invalid("name", why));
            }
            VolumeCommand::AddSnapshot(Box::new(snapshot)).apply(state)
        })?;
    }
    let mut spec = source_instance.spec.clone();
    if has_memory {
        crate::quota::record_memory_size(state, &source_instance, &mut spec.config);
        // This key identifies the saved memory to resume from. The memory is saved under the snapshot's id.
        spec.config.insert(VOLATILE_LAST_STATE_MEMORY.to_string(), id.to_string());
    }
    let snapshot = Snapshot {
        id: *id,
        volume: VolumeId::from(*instance),
        name: name.clone(),
        created_at: *created_at,
        expires_at: *expires_at,
        spec,
        stage: Stage::Pending,
        size: 0,
    };
    state.snapshots.insert((*instance, *id), snapshot);
    Ok(())
}

fn rename(state: &mut ClusterState, instance: InstanceId, id: SnapshotId, name: &SnapshotName) -> Outcome {
    let snapshot = find_snapshot_mut(state, instance, id)?;
    if !snapshot.is_ready() {
        return Err(Rejected::Busy(format!("snapshot {} is not ready", snapshot.name)));
    }
    if state.instances.get(&instance).is_some_and(|i| i.pending.refresh.is_some()) {
        // If the refresh fails, the snapshots that it was going to replace are kept, so a rename must not take their
        // names meanwhile.
        return Err(Rejected::Busy("the instance is being refreshed".into()));
    }
    check_name_free(state, instance.into(), name)?;
    find_snapshot_mut(state, instance, id)?.name = name.clone();
    Ok(())
}

fn record_result(state: &mut ClusterState, instance: InstanceId, id: SnapshotId, stage: Stage, size: u64) -> Outcome {
    let key = (instance.into(), id);
    // The owner also uses `Taken` and `Failed` for the snapshot from which a backup is made. Such a snapshot is
    // recorded in `state.backups`, and not in `state.snapshots`.
    if !state.backups.contains_key(&key) {
        find_snapshot_mut(state, instance, id)?;
    }
    snapshot_stage::record_result(state, key, stage, size);
    Ok(())
}

fn remove_deleted(state: &mut ClusterState, instance: InstanceId, id: SnapshotId, epoch: Epoch) -> Outcome {
    let key = (instance.into(), id);
    if !state.backups.contains_key(&key) && state.snapshot(key).is_none() {
        return Ok(());
    }
    find_at_epoch(state, instance, epoch)?;
    if let Some(snapshot) = state.snapshot(key).filter(|snapshot| snapshot.stage != Stage::Deleting) {
        return Err(Rejected::Busy(format!("snapshot {} is not being deleted", snapshot.name)));
    }
    snapshot_stage::remove_deleted(state, key);
    Ok(())
}
