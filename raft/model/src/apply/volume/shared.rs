//! Rules for shared volumes: their holders and sizes. The volumes of an instance are always held by its member.

use super::{attached_move, key};
use crate::apply::lookup::open_member;
use crate::apply::{Outcome, invalid, not_found};
use crate::instance::Instance;
use crate::keys::disk::SOURCE;
use crate::volume::{CustomVolume, DISK_SIZE};
use crate::{ClusterState, Epoch, NodeId, Rejected, VolumeId};

/// Hands over a volume that no instance uses.
pub(super) fn hand(state: &mut ClusterState, id: VolumeId, epoch: Epoch, to: NodeId) -> Outcome {
    let volume = state.volumes.get(&id).ok_or_else(|| not_found("storage volume", id))?.clone();
    if volume.epoch != epoch || !state.is_shared_pool(&volume.pool) {
        return Err(Rejected::Stale(format!("storage volume {} is not shared under epoch {epoch}", volume.name)));
    }
    if let Some(user) = state.user_on_holder(&volume) {
        return Err(Rejected::Busy(format!("storage volume {} is used by instance {}", volume.name, user.name)));
    }
    open_member(state, to)?;
    change_holder(state, &volume, to);
    Ok(())
}

pub(in crate::apply) fn change_holder(state: &mut ClusterState, volume: &CustomVolume, owner: NodeId) {
    let epoch = state.latest_epoch_of(volume).next();
    if volume.holds_name() {
        attached_move::arrive(state, &[volume], owner, epoch);
    } else {
        state.volume_moves.remove(&volume.id);
        state.volumes.insert(volume.id, CustomVolume { owner, epoch, ..volume.clone() });
    }
}

/// Hands volumes to the members of the instances that have changed since `before`. After a refusal, `state` is useless.
pub(in crate::apply) fn follow(state: &mut ClusterState, before: &ClusterState) -> Outcome {
    let changed = state.instances.changed_since(&before.instances);
    for id in changed.unwrap_or_else(|| state.instances.keys().copied().collect()) {
        while let Some((device, volume, node)) = state.instances.get(&id).and_then(|found| held_elsewhere(state, found))
        {
            if state.user_on_holder(&volume).is_some() {
                let holder = state.members.get(&volume.owner).map(|member| member.name.to_string()).unwrap_or_default();
                let why = format!(
                    "storage volume {} is used on {holder}, and all its instances must be on one member",
                    volume.name
                );
                return Err(invalid(&format!("devices.{device}.{}", SOURCE.name()), why));
            }
            attached_move::can_leave(state, &[&volume])?;
            change_holder(state, &volume, node);
        }
    }
    Ok(())
}

/// Returns a device of an instance whose volume another member holds, and the instance's member.
fn held_elsewhere(state: &ClusterState, instance: &Instance) -> Option<(String, CustomVolume, NodeId)> {
    let (node, _) = instance.placement.owner()?;
    let disks = state.volume_disks(&instance.project, &instance.spec).into_iter();
    disks.filter(|(_, disk)| state.is_shared_pool(&disk.pool)).find_map(|(device, disk)| {
        let volume = state.volumes_named(&disk.pool, &instance.project, &disk.volume).next()?;
        (volume.owner != node).then(|| (device, volume.clone(), node))
    })
}

/// Whether a file system would shrink. Its holder could fail at that, and its project would count less than it can hold.
pub(super) fn shrinks(old: Option<u64>, new: Option<u64>) -> bool {
    new.is_some_and(|new| new > 0 && new < old.filter(|old| *old > 0).unwrap_or(DISK_SIZE))
}

pub(super) fn broken(state: &ClusterState, broken: &mut Vec<String>) {
    for instance in state.instances.values() {
        if let Some((_, volume, _)) = held_elsewhere(state, instance) {
            broken.push(format!("another member holds storage volume {} of instance {}", volume.name, instance.name));
        }
    }
    for volume in state.volumes.values().filter(|volume| volume.holds_name() && state.is_shared_pool(&volume.pool)) {
        if state.volumes_named(&volume.pool, &volume.project, &volume.name).any(|other| key(other) != key(volume)) {
            broken.push(format!("two volumes in shared pool {} are called {}", volume.pool, volume.name));
        }
    }
}
