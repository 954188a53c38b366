//! Finds the records that commands refer to, and remembers those that were removed.

use super::{Outcome, not_found};
use crate::instance::{Instance, InstanceMut, Intent, Placement};
use crate::member::Duty;
use crate::volume::{CustomVolume, Stage};
use crate::{ClusterState, Epoch, InstanceId, NodeId, Rejected, Table, VolumeId};

/// Number of tombstones (records of removed ids) that are kept per kind of object. They stop a retried creation from
/// reviving a deleted object. The limit is high enough because a retry arrives within seconds, whereas deleting this
/// many objects takes far longer.
pub(super) const MAX_TOMBSTONES: u64 = 1024;

pub(super) fn find_instance_mut(state: &mut ClusterState, id: InstanceId) -> Result<InstanceMut<'_>, Rejected> {
    state.instances.get_mut(&id).ok_or_else(|| not_found("instance", id))
}

/// Returns the instance, if `epoch` is still its current one.
pub(super) fn find_at_epoch(
    state: &mut ClusterState,
    id: InstanceId,
    epoch: Epoch,
) -> Result<InstanceMut<'_>, Rejected> {
    let instance = find_instance_mut(state, id)?;
    match instance.placement.owner() {
        Some((_, current_epoch)) if current_epoch == epoch => Ok(instance),
        Some((_, current_epoch)) => {
            Err(Rejected::Stale(format!("instance {id} is at epoch {current_epoch}, not {epoch}")))
        }
        None => Err(Rejected::Stale(format!("instance {id} has no home"))),
    }
}

/// Returns the instance, unless it is being deleted or moved.
pub(super) fn find_active_instance(state: &ClusterState, id: InstanceId) -> Result<Instance, Rejected> {
    let instance = state.instances.get(&id).ok_or_else(|| not_found("instance", id))?;
    if let Placement::Moving(current_move) = &instance.placement {
        return Err(current_move.busy_error(&instance.name));
    }
    match instance.desired_run.intent {
        Intent::Deleted => Err(Rejected::Busy(format!("instance {} is being deleted", instance.name))),
        Intent::Stopped | Intent::Running | Intent::Frozen => Ok(instance.clone()),
    }
}

/// Records that `id` was removed, and evicts the oldest tombstones beyond [`MAX_TOMBSTONES`]. Each tombstone stores the
/// sequence number of its removal, which is taken from `removal_count`.
pub(super) fn add_tombstone<K: Ord + Clone>(tombstones: &mut Table<K, u64>, removal_count: &mut u64, id: K) {
    *removal_count += 1;
    tombstones.insert(id, *removal_count);
    let eviction_threshold = removal_count.saturating_sub(MAX_TOMBSTONES);
    if tombstones.len() as u64 > MAX_TOMBSTONES {
        tombstones.retain(|_, removal_number| *removal_number > eviction_threshold);
    }
}

/// Checks that the member exists and is not evacuated.
pub(super) fn check_member_active(state: &ClusterState, node: NodeId) -> Outcome {
    let member = state.members.get(&node).ok_or_else(|| not_found("member", node))?;
    match member.duty {
        Duty::Active => Ok(()),
        Duty::Evacuated => Err(Rejected::Stale(format!("member {} is evacuated", member.name))),
    }
}

/// Returns the custom volume, if it is ready and its content is not about to change or to move.
pub(super) fn find_available_volume(state: &ClusterState, id: VolumeId) -> Result<CustomVolume, Rejected> {
    let volume = state.volumes.get(&id).ok_or_else(|| not_found("storage volume", id))?;
    let busy_error = |why: &str| Err(Rejected::Busy(format!("storage volume {} {why}", volume.name)));
    match &volume.stage {
        Stage::Ready => match state.volume_change_blocker(volume) {
            Some(why) => busy_error(why),
            None => Ok(volume.clone()),
        },
        Stage::Pending => busy_error("is not there yet"),
        Stage::Failed { reason } => busy_error(&format!("could not be made: {reason}")),
        Stage::Deleting => busy_error("is being deleted"),
    }
}
