//! Removes an instance with its addresses and backups.

use super::lookup::add_tombstone;
use crate::{ClusterState, InstanceId};

/// Removes an instance permanently.
pub(super) fn remove(state: &mut ClusterState, id: InstanceId) {
    let Some(instance) = state.instances.get(&id).cloned() else { return };
    state.instance_names.remove(&(instance.project, instance.name));
    state.instances.remove(&id);
    state.instance_copy_sources.remove(&id);
    state.standby_members.remove(&id);
    super::address::release(state, id);
    super::backup::remove_all_records(state, id.into());
    let snapshots: Vec<_> = state.snapshots_of_instance(id).map(|s| s.id).collect();
    for snapshot in snapshots {
        state.snapshots.remove(&(id, snapshot));
    }
    // A tombstone records the id of a recently deleted instance, so that a repeated command cannot create the instance
    // again. `removed_instance_count` counts all removals, and gives each tombstone its sequence number.
    add_tombstone(&mut state.instance_tombstones, &mut state.removed_instance_count, id);
}
