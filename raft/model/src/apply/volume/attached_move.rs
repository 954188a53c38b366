//! Storage volumes that move to another member with their instance.

use std::collections::BTreeSet;

use super::{job, name_key};
use crate::apply::lookup::find_available_volume;
use crate::apply::{Outcome, backup, copy_source, invalid, snapshot_stage};
use crate::instance::Instance;
use crate::snapshot::Stage;
use crate::volume::CustomVolume;
use crate::{ClusterState, Epoch, NodeId, Rejected, SnapshotId};

/// Checks that no other work is in progress on the volumes: the target would not know of it.
pub(in crate::apply) fn check_idle(state: &ClusterState, volumes: &[&CustomVolume]) -> Outcome {
    for CustomVolume { id, name, .. } in volumes {
        find_available_volume(state, *id)?;
        copy_source::check_not_being_copied(state, *id, None)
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
    to: Option<NodeId>,
) -> Outcome {
    state.volume_move_blocker(instance, volumes, to).map_or(Ok(()), |why| Err(invalid("devices", why)))
}

/// Assigns the volumes to their new owner.
pub(in crate::apply) fn change_owner(state: &mut ClusterState, volumes: &[&CustomVolume], owner: NodeId, epoch: Epoch) {
    for old in volumes {
        let new = CustomVolume { owner, epoch, ..(*old).clone() };
        state.volume_moves.remove(&new.id);
        state.volume_names.remove(&name_key(old));
        state.volume_names.insert(name_key(&new), new.id);
        backup::delete_all(state, new.id);
        state.volumes.insert(new.id, new);
    }
}

/// Records that a volume continues from a standby copy, which has only `snapshots` and the content from before any job.
pub(in crate::apply) fn continue_from_copy(
    state: &mut ClusterState,
    volume: &CustomVolume,
    snapshots: &BTreeSet<SnapshotId>,
    why: &str,
) {
    job::end(state, volume.id, volume.job.number, Some(&why.to_owned()));
    snapshot_stage::remove_lost(state, volume.id, snapshots);
}

/// Refuses a profile change that would change an instance's volumes while they move with it. Source and target both
/// rely on the devices that it had when the move began.
pub(in crate::apply) fn check_disks_unchanged(before: &ClusterState, after: &ClusterState, user: &Instance) -> Outcome {
    let disks = |state: &ClusterState| state.volume_disks(&user.project, &user.spec);
    if before.moving_group(user).volumes.is_empty() || disks(before) == disks(after) {
        Ok(())
    } else {
        Err(Rejected::Busy(format!("instance {} is being moved with its storage volumes", user.name)))
    }
}

pub(super) fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
    for (id, (_, epoch)) in state.volume_moves.iter() {
        let Some(volume) = state.volumes.get(id).filter(|volume| volume.epoch < *epoch) else {
            violations.push(format!("storage volume {id} was to be moved, and is gone or has that epoch already"));
            continue;
        };
        let Some(mover) = state.instance_moving_volume(*id) else { continue };
        if !volume.is_ready() || !state.instances_using(volume).any(|user| user.id == mover.id) {
            violations
                .push(format!("instance {} carries storage volume {}, and cannot use it", mover.name, volume.name));
        }
    }
}
