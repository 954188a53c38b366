//! Storage volumes that move to another member with their instance.

use std::collections::BTreeSet;

use super::{job, name_key};
use crate::apply::lookup::find_available_volume;
use crate::apply::{Outcome, backup, copy_source, invalid, snapshot_stage};
use crate::instance::Instance;
use crate::snapshot::Stage;
use crate::volume::CustomVolume;
use crate::{ClusterState, Epoch, NodeId, Rejected, SnapshotId};

/// Checks that no other work is in progress on the volumes, because the target of the move would not know of that work.
pub(in crate::apply) fn check_idle(state: &ClusterState, volumes: &[&CustomVolume]) -> Outcome {
    for CustomVolume { id, name, .. } in volumes {
        find_available_volume(state, *id)?;
        let only_snapshot = None;
        copy_source::check_not_being_copied(state, *id, only_snapshot)
            .map_err(|why| Rejected::Busy(format!("storage volume {name}: {why}")))?;
        let backups = state.backups_of(*id).map(|backup| &backup.stage);
        if state
            .snapshots_of_volume(*id)
            .map(|snapshot| &snapshot.stage)
            .chain(backups)
            .any(|stage| *stage == Stage::Pending)
        {
            return Err(Rejected::Busy(format!("a snapshot of storage volume {name} is being taken")));
        }
    }
    Ok(())
}

/// Checks that the volumes can move with the instance. A refusal is permanent, so an evacuation must not wait and
/// retry.
pub(in crate::apply) fn check(
    state: &ClusterState,
    instance: &Instance,
    volumes: &[&CustomVolume],
    target: Option<NodeId>,
) -> Outcome {
    state.volume_move_blocker(instance, volumes, target).map_or(Ok(()), |why| Err(invalid("devices", why)))
}

/// Assigns the volumes to their new owner.
pub(in crate::apply) fn change_owner(state: &mut ClusterState, volumes: &[&CustomVolume], owner: NodeId, epoch: Epoch) {
    for old_volume in volumes {
        let new_volume = CustomVolume { owner, epoch, ..(*old_volume).clone() };
        state.volume_moves.remove(&new_volume.id);
        state.volume_names.remove(&name_key(old_volume));
        state.volume_names.insert(name_key(&new_volume), new_volume.id);
        // The volume's backups on its old owner consist of snapshots that a move does not preserve.
        backup::delete_all(state, new_volume.id);
        state.volumes.insert(new_volume.id, new_volume);
    }
}

/// Records that a volume continues from a standby copy after a failover. The copy has only `snapshots`, so the volume's
/// other snapshots are lost. It also lacks the result of an unfinished job, so that job ends with the error `failure`.
pub(in crate::apply) fn continue_from_copy(
    state: &mut ClusterState,
    volume: &CustomVolume,
    snapshots: &BTreeSet<SnapshotId>,
    failure: &str,
) {
    job::end(state, volume.id, volume.job.number, Some(&failure.to_owned()));
    snapshot_stage::remove_lost(state, volume.id, snapshots);
}

/// Refuses a profile change that would change an instance's volumes while they move with the instance. Source and
/// target both rely on the devices that the instance had when the move began.
pub(in crate::apply) fn check_disks_unchanged(
    old_state: &ClusterState,
    new_state: &ClusterState,
    instance: &Instance,
) -> Outcome {
    let disks_in = |state: &ClusterState| state.volume_disks(&instance.project, &instance.spec);
    if old_state.moving_group(instance).volumes.is_empty() || disks_in(old_state) == disks_in(new_state) {
        Ok(())
    } else {
        Err(Rejected::Busy(format!("instance {} is being moved with its storage volumes", instance.name)))
    }
}

pub(super) fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
    // `volume_moves` maps a volume to the instance that it moves with, and the epoch of that move.
    for (id, (_, epoch)) in state.volume_moves.iter() {
        let Some(volume) = state.volumes.get(id).filter(|volume| volume.epoch < *epoch) else {
            violations.push(format!("storage volume {id} was to be moved, and is gone or has that epoch already"));
            continue;
        };
        let Some(moving_instance) = state.instance_moving_volume(*id) else { continue };
        if !volume.is_ready() || !state.instances_using(volume).any(|user| user.id == moving_instance.id) {
            violations.push(format!(
                "instance {} carries storage volume {}, and cannot use it",
                moving_instance.name, volume.name
            ));
        }
    }
}
