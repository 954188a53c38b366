//! Snapshots of storage volumes.

use std::collections::BTreeSet;

use super::copy_source;
use crate::apply::lookup::{add_tombstone, available};
use crate::apply::{Outcome, backup, exists, invalid, not_found};
use crate::snapshot::Stage;
use crate::volume::{self, VolumeSnapshot, Work};
use crate::{ClusterState, Rejected, SnapshotId, SnapshotName, Timestamp, VolumeId};

type Key = (VolumeId, SnapshotId);

/// Requests a snapshot. It gets the configuration that the volume has now.
pub(super) fn add(state: &mut ClusterState, wanted: &VolumeSnapshot) -> Outcome {
    let key = (wanted.volume, wanted.id);
    if let Some(same) = state.volume_snapshots.get(&key) {
        // The proposer retries because the first reply was lost.
        return if same.created_at == wanted.created_at { Ok(()) } else { Err(exists("snapshot id", wanted.id)) };
    }
    let volume = available(state, wanted.volume)?;
    fresh(state, wanted)?;
    let fresh = VolumeSnapshot { config: volume.config, stage: Stage::Pending, size: 0, ..wanted.clone() };
    state.volume_snapshots.insert(key, fresh);
    Ok(())
}

/// Checks that the id is new, and the name free.
fn fresh(state: &ClusterState, wanted: &VolumeSnapshot) -> Outcome {
    let id = wanted.id;
    if state.snapshot_tombstones.contains_key(&id) {
        return Err(Rejected::Stale(format!("snapshot {id} was created before, and is deleted")));
    }
    if state.volume_snapshots.contains_key(&(wanted.volume, id)) {
        return Err(exists("snapshot id", id));
    }
    free_name(state, wanted.volume, &wanted.name)
}

fn free_name(state: &ClusterState, volume: VolumeId, name: &SnapshotName) -> Outcome {
    if state.snapshots_of_volume(volume).any(|s| s.holds_name() && s.name == *name) {
        Err(exists("snapshot", name))
    } else {
        Ok(())
    }
}

fn find(state: &mut ClusterState, key: Key) -> Result<&mut VolumeSnapshot, Rejected> {
    state.volume_snapshots.get_mut(&key).ok_or_else(|| not_found("snapshot", key.1))
}

pub(super) fn update(
    state: &mut ClusterState,
    key: Key,
    name: &SnapshotName,
    (description, expires_at): (&String, Timestamp),
) -> Outcome {
    let found = find(state, key)?;
    if !found.is_ready() {
        return Err(Rejected::Busy(format!("snapshot {} is not ready", found.name)));
    }
    if found.name != *name {
        free_name(state, key.0, name)?;
    }
    let found = find(state, key)?;
    found.name = name.clone();
    found.description = description.clone();
    found.expires_at = expires_at;
    Ok(())
}

pub(super) fn delete(state: &mut ClusterState, key: Key) -> Outcome {
    if state.snapshot_tombstones.contains_key(&key.1) {
        return Ok(());
    }
    let restores = Some(Work::Restore(key.1));
    let is_restored = state.volumes.get(&key.0).is_some_and(|volume| volume.job.work == restores);
    copy_source::not_a_source(state, key.0, Some(key.1))?;
    if let Some(mover) = state.moving_with(key.0) {
        return Err(Rejected::Busy(format!("its storage volume is being moved with instance {}", mover.name)));
    }
    let snapshot = find(state, key)?;
    if is_restored {
        return Err(Rejected::Busy(format!("snapshot {} is being restored", snapshot.name)));
    }
    if snapshot.stage == Stage::Receiving {
        return Err(Rejected::Busy(format!("snapshot {} is still being copied", snapshot.name)));
    }
    snapshot.stage = Stage::Deleting;
    Ok(())
}

/// Returns the snapshots that will arrive with the content of a volume.
pub(super) fn incoming(
    state: &ClusterState,
    volume: VolumeId,
    snapshots: &[VolumeSnapshot],
) -> Result<Vec<VolumeSnapshot>, Rejected> {
    let (mut ids, mut names) = (BTreeSet::new(), BTreeSet::new());
    let mut incoming = Vec::new();
    for snapshot in snapshots {
        if snapshot.volume != volume || !ids.insert(snapshot.id) || !names.insert(&snapshot.name) {
            return Err(invalid("snapshots", format!("{} comes twice, or is of another volume", snapshot.name)));
        }
        fresh(state, snapshot)?;
        incoming.push(VolumeSnapshot { stage: Stage::Receiving, ..snapshot.clone() });
    }
    Ok(incoming)
}

pub(super) fn insert(state: &mut ClusterState, incoming: Vec<VolumeSnapshot>) {
    for snapshot in incoming {
        state.volume_snapshots.insert((snapshot.volume, snapshot.id), snapshot);
    }
}

/// Makes the snapshots available that came with the content of a volume, or forgets them if it never came.
pub(super) fn arrive(state: &mut ClusterState, volume: VolumeId, is_complete: bool) {
    let incoming: Vec<_> =
        state.snapshots_of_volume(volume).filter(|s| s.stage == Stage::Receiving).map(|s| s.id).collect();
    for id in incoming {
        match state.volume_snapshots.get_mut(&(volume, id)).filter(|_| is_complete) {
            Some(snapshot) => snapshot.stage = Stage::Ready,
            None => bury(state, (volume, id)),
        }
    }
}

pub(super) fn bury(state: &mut ClusterState, key: Key) {
    state.volume_snapshots.remove(&key);
    add_tombstone(&mut state.snapshot_tombstones, &mut state.snapshots_removed, key.1);
}

/// Records the owner's result for a requested snapshot. If it was marked for deletion in the meantime, it stays marked.
pub(super) fn settle(state: &mut ClusterState, key: Key, stage: Stage, size: u64) {
    if backup::settle(state, key, &stage) {
        return;
    }
    if let Some(snapshot) = state.volume_snapshots.get_mut(&key).filter(|s| s.stage == Stage::Pending) {
        snapshot.stage = stage;
        snapshot.size = size;
    }
}

/// Removes a snapshot that its owner has deleted.
pub(super) fn forget(state: &mut ClusterState, key: Key) {
    if !backup::forget(state, key)
        && state.volume_snapshots.get(&key).is_some_and(|snapshot| snapshot.stage == Stage::Deleting)
    {
        bury(state, key);
    }
}

pub(super) fn check(state: &ClusterState, broken: &mut Vec<String>) {
    let mut names = BTreeSet::new();
    for (key, snapshot) in state.volume_snapshots.iter() {
        let name = &snapshot.name;
        if *key != (snapshot.volume, snapshot.id) || state.snapshot_tombstones.contains_key(&snapshot.id) {
            broken.push(format!("snapshot {name} is kept under another id, or said to be gone"));
        }
        let Some(volume) = state.volumes.get(&snapshot.volume) else {
            broken.push(format!("snapshot {name} is of a storage volume that does not exist"));
            continue;
        };
        if snapshot.holds_name() && !names.insert((snapshot.volume, name)) {
            broken.push(format!("two snapshots of storage volume {} are called {name}", volume.name));
        }
        if snapshot.stage == Stage::Receiving && volume.stage == volume::Stage::Ready && volume.job.work.is_none() {
            broken.push(format!("snapshot {name} still comes, and storage volume {} is complete", volume.name));
        }
        if snapshot.stage == Stage::Former {
            broken.push(format!("snapshot {name} is of a root file system, and that of a storage volume"));
        }
    }
    for volume in state.volumes.values() {
        if let Some(Work::Restore(wanted)) = &volume.job.work
            && volume.is_ready()
            && !state.volume_snapshots.get(&(volume.id, *wanted)).is_some_and(VolumeSnapshot::is_ready)
        {
            broken.push(format!("storage volume {} is to go back to a snapshot that is not there", volume.name));
        }
    }
}
