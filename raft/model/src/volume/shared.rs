//! Access to volumes in shared pools. The owner of such a volume is called its holder. A change of holder raises the
//! epoch, and copies no data.
//!
//! Every member can reach the data, so the presence of a volume in the pool does not entitle a member to use it. The
//! storage driver asks for the member's [`Custody`] before it destroys a volume or claims it, that is, marks it in the
//! pool as held by this member.

use super::{Content, CustomVolume, InstanceGroup, Record, Stage, Volume};
use crate::instance::{Instance, LiveStage, Move};
use crate::{ClusterState, Epoch, InstanceId, NodeId, PoolName, VolumeId};

/// The access that a member has to a volume's data in a shared pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Custody {
    /// Claim the volume under this epoch, and use it.
    Hold(Epoch),
    /// Open the volume while its holder still has it, for a live migration to this epoch.
    OpenForMigration(Epoch),
    /// Destroy any data that was claimed under this epoch or an earlier one: the volume is being created, or has left
    /// the pool.
    Discard(Epoch),
    /// Destroy the volume: the user is deleting it.
    Delete,
    /// No access: the member may only give up its claim on the volume.
    None,
}

impl ClusterState {
    pub fn is_shared_pool(&self, name: &PoolName) -> bool {
        self.pools.get(name).is_some_and(|pool| pool.kind.is_shared())
    }

    pub fn has_shared_pools(&self) -> bool {
        self.pools.values().any(|pool| pool.kind.is_shared())
    }

    /// Whether a root or storage volume is in a shared pool.
    pub fn is_shared_volume(&self, id: impl Into<VolumeId>) -> bool {
        self.has_shared_pools() && self.pool_of(id.into()).is_some_and(|pool| self.is_shared_pool(&pool))
    }

    /// Whether a move leaves the root volume where it is, in a shared pool.
    pub fn keeps_shared_root(&self, instance: &Instance, instance_move: &Move) -> bool {
        self.is_shared_volume(instance.id) && self.planned_pool(instance_move) == self.pool_of(instance.id.into())
    }

    /// Whether all volumes of the instance's instance group are in shared pools, so that any member could take it over.
    pub fn has_only_shared_volumes(&self, instance: &Instance) -> bool {
        self.is_shared_volume(instance.id)
            && self.instance_group_of(instance).volume_ids().all(|id| self.is_shared_volume(id))
    }

    /// Whether a group has both shared and local volumes. After a failover, the two kinds would hold data from
    /// different points in time.
    pub(crate) fn has_shared_and_local_volumes(&self, group: &InstanceGroup<'_>) -> bool {
        let shared_count = group.volume_ids().filter(|id| self.is_shared_volume(*id)).count();
        shared_count > 0 && shared_count < group.volume_ids().count()
    }

    /// Returns an instance that uses a shared volume and is on its holder or moving there, and so prevents a change of
    /// holder.
    pub fn instance_pinning_shared_volume<'a>(&'a self, volume: &'a CustomVolume) -> Option<&'a Instance> {
        self.instances_using(volume).find(|user| user.placement.is_on_or_moving_to(volume.owner))
    }

    /// Returns what a member may do with the data of a volume in a shared pool.
    pub fn custody(&self, node: NodeId, pool: &PoolName, id: VolumeId) -> Custody {
        let Some(volume) = self.volume(id) else {
            // `leftover_root_disks` are the root disks of instances that were deleted while their member was fenced.
            if self.leftover_root_disks.get(&InstanceId(id.0)) == Some(&(node, pool.clone())) {
                return Custody::Delete;
            }
            return if self.may_remove_volume_data(id, Epoch::default()) {
                Custody::Discard(Epoch(u64::MAX))
            } else {
                Custody::None
            };
        };
        let instance_move = volume
            .instance()
            .or_else(|| self.instance_moving_volume(id))
            .and_then(|moving_instance| moving_instance.placement.current_move());
        // The move of a root volume counts only if the volume ends up in `pool`. Attached storage volumes need no such
        // check, because a move never changes their pool.
        let instance_move =
            instance_move.filter(|m| volume.instance().is_none() || self.planned_pool(m).as_ref() == Some(pool));
        let incoming_move = instance_move.filter(|instance_move| instance_move.to == Some(node));
        if volume.pool_name().as_ref() != Some(pool) {
            return match (volume.record, instance_move) {
                (Record::Root(instance), None) => Custody::Discard(instance.latest_epoch()),
                (Record::Root(_), Some(_)) => {
                    incoming_move.map_or(Custody::None, |incoming| Custody::Discard(incoming.target_epoch))
                }
                (Record::Custom(_), _) => Custody::None,
            };
        }
        match (volume.owner().filter(|(holder, _)| *holder == node), incoming_move) {
            (Some((_, epoch)), _) => holder_custody(volume, epoch),
            (None, Some(instance_move)) if volume.content() != Content::Files && transfers_memory(instance_move) => {
                Custody::OpenForMigration(instance_move.target_epoch)
            }
            (None, _) => Custody::None,
        }
    }

    /// Returns the pool that the root volume will be in after the move.
    fn planned_pool(&self, instance_move: &Move) -> Option<PoolName> {
        self.root_pool(&instance_move.plan.project, &instance_move.plan.spec)
    }
}

/// Returns the access of the member that holds the volume under `epoch`. A rebuild can leave the root volume with an
/// older epoch: `former_root` is the root volume that a rebuild in progress will replace, and `kept_root_epoch` is the
/// epoch of the root volume after a failed rebuild.
fn holder_custody(volume: Volume<'_>, epoch: Epoch) -> Custody {
    let pending = volume.instance().map(|instance| &instance.pending);
    match (volume.stage(), pending.and_then(|pending| pending.former_root.as_ref())) {
        (Stage::Deleting, _) => Custody::Delete,
        (Stage::Ready, _) => Custody::Hold(pending.and_then(|pending| pending.kept_root_epoch).unwrap_or(epoch)),
        (Stage::Pending | Stage::Failed { .. }, Some(former_root)) => Custody::Hold(former_root.epoch),
        (Stage::Pending | Stage::Failed { .. }, None) => Custody::Discard(epoch),
    }
}

/// Whether the move is a live migration that is transferring the guest's memory or has transferred it.
fn transfers_memory(instance_move: &Move) -> bool {
    matches!(instance_move.stage(), Some(LiveStage::Copying | LiveStage::Paused | LiveStage::Sent))
}
