//! Snapshots of storage volumes.

use std::collections::BTreeSet;

use crate::apply::lookup::find_available_volume;
use crate::apply::snapshot_stage::check_name_free;
use crate::apply::{Outcome, already_exists, invalid, not_found};
use crate::snapshot::{Snapshot, Stage, VolumeSpec};
use crate::{ClusterState, Rejected, SnapshotId, SnapshotName, Timestamp, VolumeId};

type Key = (VolumeId, SnapshotId);

/// Requests a snapshot. It gets the configuration that the volume has now.
pub(super) fn add(state: &mut ClusterState, snapshot_request: &Snapshot<VolumeSpec>) -> Outcome {
    let key = (snapshot_request.volume, snapshot_request.id);
    if let Some(existing_snapshot) = state.volume_snapshots.get(&key) {
        // The same creation time means that this command is a retry after a lost reply, which must succeed.
        return if existing_snapshot.created_at == snapshot_request.created_at {
            Ok(())
        } else {
            Err(already_exists("snapshot id", snapshot_request.id))
        };
    }
    let volume = find_available_volume(state, snapshot_request.volume)?;
    check_new(state, snapshot_request)?;
    let spec = VolumeSpec { config: volume.config, ..snapshot_request.spec.clone() };
    let new_snapshot = Snapshot { spec, stage: Stage::Pending, size: 0, ..snapshot_request.clone() };
    state.volume_snapshots.insert(key, new_snapshot);
    Ok(())
}

/// Checks that the snapshot's id is new, and that its name is free. A tombstone records a recently removed snapshot.
fn check_new(state: &ClusterState, snapshot: &Snapshot<VolumeSpec>) -> Outcome {
    let id = snapshot.id;
    if state.snapshot_tombstones.contains_key(&id) {
        return Err(Rejected::Stale(format!("snapshot {id} was created before, and is deleted")));
    }
    if state.volume_snapshots.contains_key(&(snapshot.volume, id)) {
        return Err(already_exists("snapshot id", id));
    }
    check_name_free(state, snapshot.volume, &snapshot.name)
}

fn find_snapshot_mut(state: &mut ClusterState, key: Key) -> Result<&mut Snapshot<VolumeSpec>, Rejected> {
    state.volume_snapshots.get_mut(&key).ok_or_else(|| not_found("snapshot", key.1))
}

pub(super) fn update(
    state: &mut ClusterState,
    key: Key,
    name: &SnapshotName,
    description: &str,
    expires_at: Timestamp,
) -> Outcome {
    let old_snapshot = find_snapshot_mut(state, key)?;
    if !old_snapshot.is_ready() {
        return Err(Rejected::Busy(format!("snapshot {} is not ready", old_snapshot.name)));
    }
    if old_snapshot.name != *name {
        // A refresh marks the snapshots that it is going to remove as `Obsolete`. If the refresh fails, they are kept,
        // so a rename must not take their names meanwhile. Custom volumes have such snapshots only from feature level
        // 11.
        if state.snapshots_of_volume(key.0).any(|snapshot| snapshot.stage == Stage::Obsolete) {
            return Err(Rejected::Busy("the storage volume is being refreshed".into()));
        }
        check_name_free(state, key.0, name)?;
    }
    let snapshot = find_snapshot_mut(state, key)?;
    snapshot.name = name.clone();
    snapshot.spec.description = description.to_owned();
    snapshot.expires_at = expires_at;
    Ok(())
}

/// Validates the snapshots that will be received with the content of a volume, and returns their records.
pub(super) fn incoming_snapshots(
    state: &ClusterState,
    volume: VolumeId,
    snapshots: &[Snapshot<VolumeSpec>],
) -> Result<Vec<Snapshot<VolumeSpec>>, Rejected> {
    let mut ids = BTreeSet::new();
    let mut names = BTreeSet::new();
    let mut records = Vec::new();
    for snapshot in snapshots {
        if snapshot.volume != volume || !ids.insert(snapshot.id) || !names.insert(&snapshot.name) {
            return Err(invalid("snapshots", format!("{} comes twice, or is of another volume", snapshot.name)));
        }
        check_new(state, snapshot)?;
        records.push(Snapshot { stage: Stage::Receiving, ..snapshot.clone() });
    }
    Ok(records)
}

pub(super) fn insert(state: &mut ClusterState, snapshots: Vec<Snapshot<VolumeSpec>>) {
    for snapshot in snapshots {
        state.volume_snapshots.insert((snapshot.volume, snapshot.id), snapshot);
    }
}
