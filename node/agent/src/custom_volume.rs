//! The storage volumes (custom volumes) on this host. Like an instance, each has a task that wakes only when there is
//! work for it.
//!
//! ```text
//!   task --> record (replicated state) --+
//!     |                                  +--> plan --> execute --> pool, and then a report
//!     '----> pool (this host) -----------+
//! ```
//! An instance's own task attaches volumes to its guest: see `device::volume`. No guest uses a volume while its content
//! is being replaced: the cluster refuses conflicting requests, and an automatic start waits. If a start races with a
//! replacement, the volume's lock serializes them.
//!
//! **Unknown volumes.** A pool may hold volumes that are unknown to the cluster, for example when its member returns
//! after a forced removal. They are kept, because they contain user data, and only `basalt recover` can determine
//! their project. Volumes that their users have deleted in the meantime are removed.
//!
//! **Moves.** An instance's task fetches the volumes that move here along with it. Once the move has ended, the
//! copies are removed on the member that does not own them: the source after a success, the target after an abort.

mod execute;
mod steps;
mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use basalt_model::volume::CustomVolume;
use basalt_model::{ClusterState, Epoch, Generation, NodeId, PoolName, StateView, VolumeId};
use basalt_runtime::OnPanic;
use basalt_step::StepError;
use basalt_storage::Accounting;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::Agent;
use crate::tasks::Tasks;
use crate::volume::plan::snapshot_requests;

/// What this agent knows of the volumes on its host.
#[derive(Debug, Default)]
pub(super) struct CustomVolumes {
    tasks: Tasks<VolumeId>,
    applied_sizes: AppliedSizes,
    /// Volumes that the cluster does not know. The value is `true` once the warning has been logged.
    unknown_volumes: Mutex<BTreeMap<VolumeId, bool>>,
    /// Volumes that were deleted while this member was away, or that a move has left here, with their pools.
    leftovers: Mutex<BTreeMap<VolumeId, PoolName>>,
}

/// A configuration generation, and the result of applying its size to the volume.
type ResizeOutcome = (Generation, Result<(), StepError>);

/// The result of the last resize of each volume.
#[derive(Debug, Default)]
struct AppliedSizes(watch::Sender<BTreeMap<VolumeId, ResizeOutcome>>);

impl AppliedSizes {
    /// Whether a volume needs no resize. A volume that was never edited has its size from its creation, unless it has
    /// ZFS settings that change how its size is accounted, such as `zfs.reserve_space`. Those are not applied when a
    /// volume is created by an upload, and earlier releases ignored them. A new volume has generation 1.
    fn is_applied(&self, volume: &CustomVolume) -> bool {
        volume.generation <= Generation(1)
            && basalt_pools::layout::volume_size_accounting(volume) == Accounting::default()
            || self
                .0
                .borrow()
                .get(&volume.id)
                .is_some_and(|(applied_generation, _)| *applied_generation >= volume.generation)
    }

    fn record_result(&self, volume: &CustomVolume, result: Result<(), StepError>) {
        self.0.send_modify(|sizes| drop(sizes.insert(volume.id, (volume.generation, result))));
    }

    fn forget(&self, id: VolumeId) {
        self.0.send_if_modified(|sizes| sizes.remove(&id).is_some());
    }
}

/// Whether `member` should have volume `id` in this pool: as its owner, as the target of a move, or as a standby copy.
fn belongs_on_member(state: &ClusterState, member: NodeId, id: VolumeId, pool: &PoolName) -> bool {
    state.is_volume_on_or_moving_to(member, id) || state.must_keep_standby_copy(member, id, pool)
}

impl Agent {
    /// Waits until a volume of this member has the size that its configuration had at `generation`, or a later one.
    /// Fails if the pool refuses the size, for example because the volume already holds more data.
    pub async fn wait_for_resize(&self, id: VolumeId, generation: Generation) -> Result<(), StepError> {
        let resize_result = async {
            let mut sizes = self.custom_volumes.applied_sizes.0.subscribe();
            let has_result = |sizes: &BTreeMap<_, (Generation, _)>| {
                sizes.get(&id).is_some_and(|(applied_generation, _)| *applied_generation >= generation)
            };
            // The sender lives as long as the agent, so this cannot fail.
            let sizes = sizes.wait_for(has_result).await;
            sizes.ok().and_then(|sizes| sizes.get(&id).map(|(_, result)| result.clone())).unwrap_or(Ok(()))
        };
        let no_resize_needed = async {
            let mut view = self.ctx.cluster.view();
            // No resize follows if the volume was never edited (generation 1), or once it is deleted or not ready.
            while generation > Generation(1) && view.volumes.get(&id).is_some_and(CustomVolume::is_ready) {
                view = self.ctx.cluster.changed_since(view.version).await;
            }
        };
        tokio::select! {
            result = resize_result => result,
            () = no_resize_needed => Ok(()),
        }
    }

    fn wake_volume(self: &Arc<Self>, id: VolumeId) {
        if let Some(notify) = self.custom_volumes.tasks.wake(id) {
            self.ctx.supervisor.spawn("storage volume", OnPanic::Log, task::run(Arc::clone(self), id, notify));
        }
    }

    fn volume_has_work(&self, state: &ClusterState, volume: &CustomVolume) -> bool {
        steps::has_work(
            volume,
            &snapshot_requests(state, volume.id),
            self.custom_volumes.applied_sizes.is_applied(volume),
        )
    }

    /// After a change of the state, wakes the tasks of volumes that have new work, and the tasks of instances whose
    /// volume has ceased to be busy.
    pub(super) fn handle_volume_changes(self: &Arc<Self>, old_view: &StateView, new_view: &StateView) {
        for volume in changed_volumes(old_view, new_view, self.ctx.local_member) {
            if self.volume_has_work(new_view, volume) {
                self.wake_volume(volume.id);
            }
            let was_busy =
                old_view.volumes.get(&volume.id).is_some_and(|volume| old_view.volume_busy_reason(volume).is_some());
            if was_busy && new_view.volume_busy_reason(volume).is_none() {
                new_view.instances_using(volume).for_each(|instance| self.wake(instance.id));
            }
        }
        let has_left = |id: &&VolumeId| {
            old_view.is_volume_on_or_moving_to(self.ctx.local_member, **id)
                && !new_view.is_volume_on_or_moving_to(self.ctx.local_member, **id)
        };
        // A member that returns after a failover may never see a state in which the move was in progress. So also check
        // `abandoned_volume_epochs`, which lists the volumes that a failover has taken from a former owner.
        let candidate_ids = old_view.volume_moves.keys().chain(new_view.abandoned_volume_epochs.keys());
        // Volumes in shared pools also change their owner without a move.
        let may_have_new_owner = new_view.has_shared_pools() && old_view.volumes != new_view.volumes;
        let candidate_ids =
            candidate_ids.chain(may_have_new_owner.then(|| old_view.volumes.keys()).into_iter().flatten());
        for volume in candidate_ids.filter(has_left).filter_map(|id| old_view.volumes.get(id)) {
            self.custom_volumes.leftovers.lock().insert(volume.id, volume.pool.clone());
            self.wake_volume(volume.id);
        }
    }

    /// Wakes the tasks of all local volumes that have work, and of those among `volumes_on_disk` that are leftovers.
    pub(super) fn wake_volumes_with_work(self: &Arc<Self>, volumes_on_disk: BTreeSet<(VolumeId, PoolName)>) {
        let view = self.ctx.cluster.view();
        for volume in view.volumes.values().filter(|volume| volume.owner == self.ctx.local_member) {
            if self.volume_has_work(&view, volume) {
                self.wake_volume(volume.id);
            }
        }
        let foreign_volumes = volumes_on_disk
            .into_iter()
            .filter(|(id, pool)| !belongs_on_member(&view, self.ctx.local_member, *id, pool));
        // The epoch of the data on disk is not read here, so the lowest epoch stands in for it.
        let (leftovers, foreign_volumes): (BTreeMap<_, _>, BTreeMap<_, _>) =
            foreign_volumes.partition(|(id, _)| view.may_remove_volume_data(*id, Epoch::default()));
        self.custom_volumes.leftovers.lock().clone_from(&leftovers);
        leftovers.into_keys().for_each(|id| self.wake_volume(id));
        let mut unknown_volumes = self.custom_volumes.unknown_volumes.lock();
        let foreign_volumes: BTreeMap<VolumeId, bool> = foreign_volumes
            .into_iter()
            .map(|(id, pool)| {
                // Warn only at the second pass: a volume that is being removed is gone by then.
                let was_logged = unknown_volumes.get(&id).copied();
                if was_logged == Some(false) {
                    tracing::warn!(volume = %id, %pool, "the cluster does not know this volume; keeping it");
                }
                (id, was_logged.is_some())
            })
            .collect();
        *unknown_volumes = foreign_volumes;
    }
}

/// Returns the volumes of a member that have changed, or whose snapshots or backups have.
fn changed_volumes<'a>(old_view: &StateView, new_view: &'a StateView, member: NodeId) -> Vec<&'a CustomVolume> {
    // Almost all changes concern other objects, and unchanged tables compare in constant time.
    let is_same = old_view.volumes == new_view.volumes
        && old_view.volume_snapshots == new_view.volume_snapshots
        && old_view.backups == new_view.backups;
    if is_same {
        return Vec::new();
    }
    let has_changed = |volume: &&CustomVolume| {
        old_view.volumes.get(&volume.id) != Some(*volume)
            || !old_view.snapshots_of_volume(volume.id).eq(new_view.snapshots_of_volume(volume.id))
            || !old_view.backups_of(volume.id).eq(new_view.backups_of(volume.id))
    };
    new_view.volumes.values().filter(|volume| volume.owner == member).filter(has_changed).collect()
}

#[cfg(test)]
mod tests {
    use basalt_model::testing::{self, map};

    use super::*;

    #[test]
    fn a_new_volume_with_reserved_space_needs_a_resize() {
        let sizes = AppliedSizes::default();
        let plain = testing::volume("default", "data");
        let reserved = CustomVolume { config: map(&[("zfs.reserve_space", "true")]), ..plain.clone() };
        assert!(sizes.is_applied(&plain) && !sizes.is_applied(&reserved));
        sizes.record_result(&reserved, Ok(()));
        assert!(sizes.is_applied(&reserved));
    }
}
