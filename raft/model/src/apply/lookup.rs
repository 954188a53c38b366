//! Finds the records that commands refer to, and remembers those that were removed.

use super::{Outcome, not_found};
use crate::instance::{Instance, InstanceMut, Intent, Placement};
use crate::member::Duty;
use crate::volume::{CustomVolume, Stage};
use crate::{ClusterState, Epoch, InstanceId, NodeId, Rejected, Table, VolumeId};

/// How many deleted instances are remembered. A creation in progress takes seconds; this many deletions take far
/// longer.
pub(super) const TOMBSTONES: u64 = 1024;

pub(super) fn find(state: &mut ClusterState, id: InstanceId) -> Result<InstanceMut<'_>, Rejected> {
    state.instances.get_mut(&id).ok_or_else(|| not_found("instance", id))
}

/// Returns the instance, if `epoch` is still its current one.
pub(super) fn owned(state: &mut ClusterState, id: InstanceId, epoch: Epoch) -> Result<InstanceMut<'_>, Rejected> {
    let instance = find(state, id)?;
    match instance.placement.owner() {
        Some((_, present)) if present == epoch => Ok(instance),
        Some((_, present)) => Err(Rejected::Stale(format!("instance {id} is at epoch {present}, not {epoch}"))),
        None => Err(Rejected::Stale(format!("instance {id} has no home"))),
    }
}

/// Returns the instance, unless it is being deleted or moved.
pub(super) fn alive(state: &ClusterState, id: InstanceId) -> Result<Instance, Rejected> {
    let found = state.instances.get(&id).ok_or_else(|| not_found("instance", id))?;
    if let Placement::Moving(to) = &found.placement {
        return Err(to.busy(&found.name));
    }
    match found.run.intent {
        Intent::Deleted => Err(Rejected::Busy(format!("instance {} is being deleted", found.name))),
        Intent::Stopped | Intent::Running | Intent::Frozen => Ok(found.clone()),
    }
}

/// Records that `id` was removed, and evicts the oldest tombstones to free space.
pub(super) fn add_tombstone<K: Ord + Clone>(tombstones: &mut Table<K, u64>, removed: &mut u64, id: K) {
    *removed += 1;
    tombstones.insert(id, *removed);
    let kept_from = removed.saturating_sub(TOMBSTONES);
    if tombstones.len() as u64 > TOMBSTONES {
        tombstones.retain(|_, at| *at > kept_from);
    }
}

pub(super) fn open_member(state: &ClusterState, node: NodeId) -> Outcome {
    let member = state.members.get(&node).ok_or_else(|| not_found("member", node))?;
    match member.duty {
        Duty::Active => Ok(()),
        Duty::Evacuated => Err(Rejected::Stale(format!("member {} is evacuated", member.name))),
    }
}

/// Returns the volume, unless it is not there, or its content is about to change or to move away.
pub(super) fn available(state: &ClusterState, id: VolumeId) -> Result<CustomVolume, Rejected> {
    let volume = state.volumes.get(&id).ok_or_else(|| not_found("storage volume", id))?;
    let busy = |why: &str| Err(Rejected::Busy(format!("storage volume {} {why}", volume.name)));
    match &volume.stage {
        Stage::Ready => match state.volume_fixed(volume) {
            Some(why) => busy(why),
            None => Ok(volume.clone()),
        },
        Stage::Pending => busy("is not there yet"),
        Stage::Failed { reason } => busy(&format!("could not be made: {reason}")),
        Stage::Deleting => busy("is being deleted"),
    }
}
