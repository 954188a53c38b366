//! Snapshots of instances.

use std::collections::BTreeSet;

use super::lookup::{add_tombstone, alive, owned};
use super::{Outcome, backup, exists, not_found};
use crate::change::{Change, Held, Scope};
use crate::command::{SnapshotCommand, VolumeCommand};
use crate::instance::{Phase, Restore};
use crate::keys::instance::{VOLATILE_LAST_STATE_MEMORY, VOLATILE_QUIESCED};
use crate::level::{LEVEL_9, LEVEL_10};
use crate::snapshot::{Snapshot, Stage};
use crate::volume::VolumeSnapshot;
use crate::{ClusterState, InstanceId, ProjectName, Rejected, SnapshotId, SnapshotName};

impl Change for SnapshotCommand {
    fn apply(&self, state: &mut ClusterState) -> Outcome {
        state.instances.touch(self.instance());
        match self {
            SnapshotCommand::Create { .. }
            | SnapshotCommand::CreateWithMemory { .. }
            | SnapshotCommand::CreateWithVolumes { .. } => create(state, self),
            SnapshotCommand::Rename { instance, id, name } => rename(state, *instance, *id, name),
            SnapshotCommand::Update { instance, id, expires_at } => {
                find(state, *instance, *id)?.expires_at = *expires_at;
                Ok(())
            }
            SnapshotCommand::Delete { instance, id } => delete(state, *instance, *id),
            SnapshotCommand::Taken { instance, id, epoch, size } => {
                owned(state, *instance, *epoch)?;
                if backup::settle(state, ((*instance).into(), *id), &Stage::Ready) {
                    return Ok(());
                }
                let snapshot = find(state, *instance, *id)?;
                // If the snapshot was marked for deletion in the meantime, it stays marked: its owner removes it next.
                if snapshot.stage == Stage::Pending {
                    snapshot.stage = Stage::Ready;
                    snapshot.size = *size;
                }
                Ok(())
            }
            SnapshotCommand::Failed { instance, id, epoch, reason } => {
                owned(state, *instance, *epoch)?;
                let failed = Stage::Failed { reason: reason.clone() };
                if backup::settle(state, ((*instance).into(), *id), &failed) {
                    return Ok(());
                }
                let snapshot = find(state, *instance, *id)?;
                if snapshot.stage == Stage::Pending {
                    snapshot.stage = failed;
                }
                Ok(())
            }
            SnapshotCommand::Forget { instance, id, epoch } => {
                if state.backups.contains_key(&((*instance).into(), *id)) {
                    owned(state, *instance, *epoch)?;
                    backup::forget(state, ((*instance).into(), *id));
                    return Ok(());
                }
                if !state.snapshots.contains_key(&(*instance, *id)) {
                    return Ok(());
                }
                owned(state, *instance, *epoch)?;
                let snapshot = find(state, *instance, *id)?;
                if snapshot.stage != Stage::Deleting {
                    return Err(Rejected::Busy(format!("snapshot {} is not being deleted", snapshot.name)));
                }
                state.snapshots.remove(&(*instance, *id));
                add_tombstone(&mut state.snapshot_tombstones, &mut state.snapshots_removed, *id);
                Ok(())
            }
            SnapshotCommand::Quiesced { instance, id, epoch } => {
                owned(state, *instance, *epoch)?;
                let snapshot = find(state, *instance, *id)?;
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

    fn scope(&self, state: &ClusterState) -> Scope {
        let (SnapshotCommand::Create { instance, .. }
        | SnapshotCommand::CreateWithMemory { instance, .. }
        | SnapshotCommand::CreateWithVolumes { instance, .. }) = self
        else {
            return Scope::Nothing;
        };
        Scope::stored(state, *instance)
    }

    fn held(_: &ClusterState, _: &ProjectName) -> Vec<Held<Self>> {
        Vec::new()
    }

    fn broken(state: &ClusterState, broken: &mut Vec<String>) {
        let mut names = BTreeSet::new();
        for (key, snapshot) in state.snapshots.iter() {
            let name = &snapshot.name;
            if *key != (snapshot.instance, snapshot.id) {
                broken.push(format!("snapshot {name} is not found by its id"));
            }
            if !state.instances.contains_key(&snapshot.instance) {
                broken.push(format!("snapshot {name} is of an instance that does not exist"));
            }
            if state.snapshot_tombstones.contains_key(&snapshot.id) {
                broken.push(format!("snapshot {name} is said to be gone"));
            }
            if snapshot.holds_name() && !names.insert((snapshot.instance, name.clone())) {
                broken.push(format!("two snapshots of one instance are called {name}"));
            }
        }
        for (copy, _) in state.copies.iter() {
            if !state.instances.contains_key(copy) {
                broken.push(format!("copy {copy} is being made, and is not there"));
            }
        }
        let incoming = |s: &&Snapshot| matches!(s.stage, Stage::Receiving | Stage::Former);
        let stuck =
            |s: &&Snapshot| state.instances.get(&s.instance).is_some_and(|i| i.made() && i.pending.refresh.is_none());
        if let Some(snapshot) = state.snapshots.values().filter(incoming).find(stuck) {
            broken.push(format!("snapshot {} still comes or goes with an instance that is made", snapshot.name));
        }
        for instance in state.instances.values() {
            let lost = |r: &Restore| !state.snapshots.get(&(instance.id, r.snapshot)).is_some_and(Snapshot::is_ready);
            if instance.pending_restore().as_ref().is_some_and(lost) {
                broken.push(format!("instance {} is to go back to a snapshot that is not there", instance.name));
            }
        }
    }
}

fn find(state: &mut ClusterState, instance: InstanceId, id: SnapshotId) -> Result<&mut Snapshot, Rejected> {
    state.snapshots.get_mut(&(instance, id)).ok_or_else(|| not_found("snapshot", id))
}

fn free_name(state: &ClusterState, instance: InstanceId, name: &SnapshotName) -> Outcome {
    if state.snapshots_of(instance).any(|s| s.holds_name() && s.name == *name) {
        Err(exists("snapshot", name))
    } else {
        Ok(())
    }
}

fn create(state: &mut ClusterState, command: &SnapshotCommand) -> Outcome {
    let (SnapshotCommand::Create { instance, id, name, at, expires_at }
    | SnapshotCommand::CreateWithMemory { instance, id, name, at, expires_at }
    | SnapshotCommand::CreateWithVolumes { instance, id, name, at, expires_at }) = command
    else {
        return Ok(());
    };
    if let Some(same) = state.snapshots.get(&(*instance, *id)) {
        // The proposer retries because the first reply was lost.
        return if same.created_at == *at { Ok(()) } else { Err(exists("snapshot id", id)) };
    }
    if state.snapshot_tombstones.contains_key(id) {
        return Err(Rejected::Stale(format!("snapshot {id} was created before, and is deleted")));
    }
    let found = alive(state, *instance)?;
    if !found.made() {
        return Err(Rejected::Busy(format!("instance {} has no root file system yet", found.name)));
    }
    if let Some(work) = found.content_work() {
        return Err(Rejected::Busy(format!("instance {} {work}", found.name)));
    }
    free_name(state, *instance, name)?;
    let has_memory = matches!(command, SnapshotCommand::CreateWithMemory { .. });
    if has_memory && found.phase() != Some(Phase::Running) {
        return Err(Rejected::Busy(format!(
            "instance {} is not running: only then can its memory be saved",
            found.name
        )));
    }
    if matches!(command, SnapshotCommand::CreateWithVolumes { .. }) {
        super::snapshot_group::begin(state, (*instance, *id), |state, part| {
            let snapshot = VolumeSnapshot {
                id: part.snapshot,
                volume: part.volume,
                name: name.clone(),
                description: format!("Taken with instance {}", found.name),
                config: Default::default(),
                created_at: *at,
                expires_at: *expires_at,
                stage: Stage::Pending,
                size: 0,
            };
            let is_taken =
                state.snapshots_of_volume(part.volume).any(|other| other.holds_name() && other.name == *name);
            if let Some(volume) = state.volumes.get(&part.volume).filter(|_| is_taken) {
                let why =
                    format!("storage volume {} has a snapshot {name}: delete it, or choose another name", volume.name);
                return Err(super::invalid("name", why));
            }
            VolumeCommand::AddSnapshot(Box::new(snapshot)).apply(state)
        })?;
    }
    let mut spec = found.spec;
    if has_memory {
        spec.config.insert(VOLATILE_LAST_STATE_MEMORY.to_string(), id.to_string());
    }
    let snapshot = Snapshot {
        id: *id,
        instance: *instance,
        name: name.clone(),
        created_at: *at,
        expires_at: *expires_at,
        spec,
        stage: Stage::Pending,
        size: 0,
    };
    state.snapshots.insert((*instance, *id), snapshot);
    Ok(())
}

fn rename(state: &mut ClusterState, instance: InstanceId, id: SnapshotId, name: &SnapshotName) -> Outcome {
    let found = find(state, instance, id)?;
    if !found.is_ready() {
        return Err(Rejected::Busy(format!("snapshot {} is not ready", found.name)));
    }
    if state.instances.get(&instance).is_some_and(|i| i.pending.refresh.is_some()) {
        // If that fails, the snapshots that it was to replace need their names again.
        return Err(Rejected::Busy("the instance is being refreshed".into()));
    }
    free_name(state, instance, name)?;
    find(state, instance, id)?.name = name.clone();
    Ok(())
}

fn delete(state: &mut ClusterState, instance: InstanceId, id: SnapshotId) -> Outcome {
    let restoring = state.instances.get(&instance).and_then(|i| i.pending_restore());
    super::copy::not_a_source(state, instance, Some(id))?;
    let snapshot = find(state, instance, id)?;
    if restoring.is_some_and(|restore| restore.snapshot == id) {
        return Err(Rejected::Busy(format!("snapshot {} is being restored", snapshot.name)));
    }
    if snapshot.stage == Stage::Receiving {
        return Err(Rejected::Busy(format!("snapshot {} is still being copied", snapshot.name)));
    }
    snapshot.stage = Stage::Deleting;
    Ok(())
}
