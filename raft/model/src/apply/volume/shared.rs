//! Rules for volumes in shared pools: which member owns them, and how their size may change. The volumes of an
//! instance always have the same owner as the instance.

use super::{attached_move, name_key};
use crate::apply::lookup::check_member_active;
use crate::apply::{Outcome, invalid, not_found};
use crate::instance::Instance;
use crate::keys::disk::SOURCE;
use crate::volume::{CustomVolume, DEFAULT_DISK_SIZE};
use crate::{ClusterState, Epoch, NodeId, Rejected, VolumeId};

/// Assigns a shared volume that no instance uses to another member.
pub(super) fn hand_over(state: &mut ClusterState, id: VolumeId, epoch: Epoch, new_owner: NodeId) -> Outcome {
    let volume = state.volumes.get(&id).ok_or_else(|| not_found("storage volume", id))?.clone();
    if volume.epoch != epoch || !state.is_shared_pool(&volume.pool) {
        return Err(Rejected::Stale(format!("storage volume {} is not shared under epoch {epoch}", volume.name)));
    }
    // An instance that uses the volume and is on the volume's current owner, or is moving there, prevents the handover.
    if let Some(instance) = state.instance_pinning_shared_volume(&volume) {
        return Err(Rejected::Busy(format!("storage volume {} is used by instance {}", volume.name, instance.name)));
    }
    check_member_active(state, new_owner)?;
    change_shared_volume_owner(state, &volume, new_owner);
    Ok(())
}

pub(in crate::apply) fn change_shared_volume_owner(state: &mut ClusterState, volume: &CustomVolume, owner: NodeId) {
    let epoch = state.latest_epoch_of(volume).next();
    // `attached_move::change_owner` also updates the index of volume names, whose keys include the owner. A volume that
    // is being deleted has released its name and has no entry in that index, so its record is changed directly.
    if volume.is_not_being_deleted() {
        attached_move::change_owner(state, &[volume], owner, epoch);
    } else {
        state.volume_moves.remove(&volume.id);
        state.volumes.insert(volume.id, CustomVolume { owner, epoch, ..volume.clone() });
    }
}

/// Assigns shared volumes to the members of their instances, for the instances that have changed since `old_state`. After
/// an error, the caller must discard the state.
pub(in crate::apply) fn assign_to_instance_members(state: &mut ClusterState, old_state: &ClusterState) -> Outcome {
    let changed_ids = state.instances.changed_since(&old_state.instances);
    for id in changed_ids.unwrap_or_else(|| state.instances.keys().copied().collect()) {
        while let Some((device, volume, node)) =
            state.instances.get(&id).and_then(|instance| find_volume_held_elsewhere(state, instance))
        {
            if state.instance_pinning_shared_volume(&volume).is_some() {
                let owner_name =
                    state.members.get(&volume.owner).map(|member| member.name.to_string()).unwrap_or_default();
                let why = format!(
                    "storage volume {} is used on {owner_name}, and all its instances must be on one member",
                    volume.name
                );
                return Err(invalid(&format!("devices.{device}.{}", SOURCE.name()), why));
            }
            attached_move::check_idle(state, &[&volume])?;
            change_shared_volume_owner(state, &volume, node);
        }
    }
    Ok(())
}

/// Finds a shared volume of the instance that another member owns. Returns the device name, the volume, and the
/// instance's member.
fn find_volume_held_elsewhere(state: &ClusterState, instance: &Instance) -> Option<(String, CustomVolume, NodeId)> {
    let (node, _) = instance.placement.owner()?;
    let disks = state.volume_disks(&instance.project, &instance.spec).into_iter();
    disks.filter(|(_, disk)| state.is_shared_pool(&disk.pool)).find_map(|(device, disk)| {
        let volume = state.volumes_named(&disk.pool, &instance.project, &disk.volume).next()?;
        (volume.owner != node).then(|| (device, volume.clone(), node))
    })
}

/// Whether a file system would shrink. A size that is unset or 0 stands for the default size. Shrinking could fail on
/// the volume's owner, and the project's quota would then count less than the volume can store.
pub(super) fn would_shrink(old_size: Option<u64>, new_size: Option<u64>) -> bool {
    new_size.is_some_and(|new_size| {
        new_size > 0 && new_size < old_size.filter(|old_size| *old_size > 0).unwrap_or(DEFAULT_DISK_SIZE)
    })
}

pub(super) fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
    for instance in state.instances.values() {
        if let Some((_, volume, _)) = find_volume_held_elsewhere(state, instance) {
            violations
                .push(format!("another member holds storage volume {} of instance {}", volume.name, instance.name));
        }
    }
    for volume in
        state.volumes.values().filter(|volume| volume.is_not_being_deleted() && state.is_shared_pool(&volume.pool))
    {
        if state
            .volumes_named(&volume.pool, &volume.project, &volume.name)
            .any(|other| name_key(other) != name_key(volume))
        {
            violations.push(format!("two volumes in shared pool {} are called {}", volume.pool, volume.name));
        }
    }
}
