//! Describes the original of a standby copy: a root volume or a storage volume on its owner.

use basalt_model::instance::Instance;
use basalt_model::pool::PoolKind;
use basalt_model::volume::{Content, CustomVolume, InstanceGroup};
use basalt_model::{ClusterState, Epoch, NodeId, PoolName, SnapshotId, VolumeId, VolumeName};
use basalt_pools::standby_copies::DiskGeneration;
use basalt_transfer::volume::standby::copyable_instance;

/// A volume that has a standby copy. A running update of the copy is abandoned as soon as any of these fields changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Original {
    pub(super) id: VolumeId,
    /// `None` for a root volume.
    pub(super) name: Option<VolumeName>,
    /// The member that owns the volume, and the volume's epoch.
    pub(super) owner_and_epoch: (NodeId, Epoch),
    pub(super) pool: PoolName,
    pub(super) pool_kind: PoolKind,
    pub(super) content: Content,
    /// Changes when the volume's disk is replaced.
    pub(super) disk_generation: DiskGeneration,
    /// A number that increases with each restore of the volume while it has this owner.
    restore_count: u64,
}

impl Original {
    /// Returns all volumes of a group in the order of their ids, unless one of them cannot be copied to
    /// `standby_member` now.
    pub(super) fn all_of_group(
        view: &ClusterState,
        standby_member: NodeId,
        group: &InstanceGroup<'_>,
    ) -> Option<Vec<Self>> {
        let root_volumes = group.instances.iter().map(|instance| {
            let (instance, owner) = copyable_instance(view, standby_member, instance.id)?;
            Self::root(view, instance, owner)
        });
        let mut originals: Vec<Self> =
            root_volumes.chain(group.volumes.iter().map(|v| Self::custom(view, v))).collect::<Option<_>>()?;
        originals.sort_by_key(|original| original.id);
        Some(originals)
    }

    /// Describes the root volume of an instance.
    fn root(view: &ClusterState, instance: &Instance, owner: (NodeId, Epoch)) -> Option<Self> {
        let pool = view.root_pool(&instance.project, &instance.spec)?;
        Some(Original {
            id: instance.id.into(),
            name: None,
            owner_and_epoch: owner,
            pool_kind: view.pools.get(&pool)?.kind,
            pool,
            content: instance.spec.kind.into(),
            disk_generation: DiskGeneration::of_root_disk(instance),
            restore_count: instance.pending.last_restore.map_or(0, |restore| restore.request_number),
        })
    }

    /// Describes a storage volume. Returns `None` while the volume is busy, or is moving with its instance.
    fn custom(view: &ClusterState, volume: &CustomVolume) -> Option<Self> {
        let kind = view.pools.get(&volume.pool)?.kind;
        view.volume_change_blocker(volume).is_none().then(|| Original {
            id: volume.id,
            name: Some(volume.name.clone()),
            owner_and_epoch: (volume.owner, volume.epoch),
            pool: volume.pool.clone(),
            pool_kind: kind,
            content: volume.content,
            disk_generation: DiskGeneration::of_volume(volume),
            restore_count: volume.job.number,
        })
    }

    /// Returns the epoch for the standby copy, which identifies the history that the volume's snapshots belong to. A
    /// new history begins with each change of owner, rebuild and restore, and an incremental stream cannot continue
    /// from a snapshot of another history. The upper 32 bits hold the volume's own epoch, and the next 24 bits hold
    /// `restore_count`. The low 8 bits are left zero: in them, [`super::fetch`] counts how often it has fetched the
    /// whole volume again because an incremental stream could not be applied.
    pub(super) fn history_epoch(&self) -> Epoch {
        let (_, volume_epoch) = self.owner_and_epoch;
        Epoch((volume_epoch.0 << 32) + (self.restore_count << 8))
    }
}

/// Returns the ids of all snapshots of a volume in the cluster state, whether or not they are ready.
pub(super) fn recorded_snapshots(view: &ClusterState, id: VolumeId) -> impl Iterator<Item = SnapshotId> {
    view.snapshots_of_any_volume(id).map(|snapshot| snapshot.id)
}

#[cfg(test)]
mod tests {
    use basalt_model::testing;

    use super::*;

    #[test]
    fn each_restore_and_each_owner_begins_a_history() {
        let mut state = ClusterState::default();
        let mut data = testing::volume("default", "data");
        state.pools.insert(data.pool.clone(), testing::pool("default"));
        let histories = [(1, 0), (1, 7), (2, 0)].map(|(epoch, restores)| {
            (data.epoch, data.job.number) = (Epoch(epoch), restores);
            Original::custom(&state, &data).unwrap().history_epoch()
        });
        assert!(histories[0] < histories[1] && histories[1] < histories[2]);
    }
}
