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
    if let Some(work) = source.job_in_progress_description() {
        return Err(Rejected::Busy(format!("instance {} {work}", source.name)));
    }
    let find_ready_snapshot = |id: &SnapshotId| {
        let snapshot = state.snapshots.get(&(source.id, *id)).filter(|s| s.is_ready());
        snapshot.ok_or_else(|| not_found("snapshot", id))
    };
    // `source_snapshot` is the snapshot whose content is copied, if it is not the current content.
    if let Some(source_snapshot) = &copy.source_snapshot {
        find_ready_snapshot(source_snapshot)?;
    }
    let mut incoming_snapshots: Vec<Snapshot> = Vec::new();
    for (source_id, target_id) in &copy.snapshot_id_pairs {
        let snapshot = find_ready_snapshot(source_id)?;
        if incoming_snapshots.iter().any(|s| s.id == *target_id || s.name == snapshot.name) {
            return Err(invalid("source.snapshots", format!("{target_id} comes twice")));
        }
        incoming_snapshots.push(Snapshot {
            id: *target_id,
            volume: instance.id.into(),
            stage: Stage::Receiving,
            ..snapshot.clone()
        });
    }
    Ok(incoming_snapshots)
}

/// Records the incoming snapshots of a new instance. If the instance is a copy, also protects its source from removal.
pub(super) fn begin(state: &mut ClusterState, new_instance: &Instance, incoming_snapshots: Vec<Snapshot>) {
    if let Origin::Copy(copy) = &new_instance.spec.origin {
        state.instance_copy_sources.insert(new_instance.id, copy.source);
    }
    for snapshot in incoming_snapshots {
        state.snapshots.insert((new_instance.id, snapshot.id), snapshot);
    }
}

/// Ends the source's protection from removal, when the copy `id` has completed or failed. On success, the copied
/// snapshots become ready.
pub(super) fn end(state: &mut ClusterState, id: InstanceId, has_succeeded: bool) {
    // The entry may already be gone: a copy that failed has removed it, and may still be completed by a retry.
    state.instance_copy_sources.remove(&id);
    if has_succeeded {
        snapshot_stage::update_stages(state, id.into(), |_, stage| {
            Some(if stage == Stage::Receiving { Stage::Ready } else { stage })
        });
    }
}
