//! Copies of instances. The source must not be removed until the copy is complete or has failed.

use super::{invalid, lookup, not_found, snapshot_stage};
use crate::instance::{CopyOf, Instance, Origin};
use crate::snapshot::{Snapshot, Stage};
use crate::{ClusterState, InstanceId, Rejected, SnapshotId};

/// Checks that `instance` can be created as a copy, and returns the snapshots to copy with it.
pub(super) fn check(state: &ClusterState, instance: &Instance, copy: &CopyOf) -> Result<Vec<Snapshot>, Rejected> {
    let source = lookup::find_active_instance(state, copy.source)?;
    if source.spec.kind != instance.spec.kind {
        return Err(invalid("type", format!("the source is a {}", source.spec.kind.as_str())));
    }
    if !source.has_root_volume() {
        return Err(Rejected::Busy(format!("instance {} has no root file system yet", source.name)));
    }
    if let Some(work) = source.content_job_description() {
        return Err(Rejected::Busy(format!("instance {} {work}", source.name)));
    }
    let find_ready_snapshot = |id: &SnapshotId| {
        let found = state.snapshots.get(&(source.id, *id)).filter(|s| s.is_ready());
        found.ok_or_else(|| not_found("snapshot", id))
    };
    if let Some(point) = &copy.point {
        find_ready_snapshot(point)?;
    }
    let mut incoming: Vec<Snapshot> = Vec::new();
    for (old, new) in &copy.snapshots {
        let found = find_ready_snapshot(old)?;
        if incoming.iter().any(|s| s.id == *new || s.name == found.name) {
            return Err(invalid("source.snapshots", format!("{new} comes twice")));
        }
        incoming.push(Snapshot { id: *new, volume: instance.id.into(), stage: Stage::Receiving, ..found.clone() });
    }
    Ok(incoming)
}

/// Registers a new instance. If it is a copy, its source is protected from now on.
pub(super) fn begin(state: &mut ClusterState, new_instance: &Instance, incoming: Vec<Snapshot>) {
    if let Origin::Copy(copy) = &new_instance.spec.origin {
        state.copies.insert(new_instance.id, copy.source);
    }
    for snapshot in incoming {
        state.snapshots.insert((new_instance.id, snapshot.id), snapshot);
    }
}

/// Releases the source of a copy that has completed or failed. On success, the copied snapshots become ready.
pub(super) fn end(state: &mut ClusterState, id: InstanceId, has_succeeded: bool) {
    // A copy that failed, and released its source then, may still be completed by a retry.
    state.copies.remove(&id);
    if has_succeeded {
        snapshot_stage::update_stages(state, id.into(), |_, stage| {
            Some(if stage == Stage::Receiving { Stage::Ready } else { stage })
        });
    }
}
