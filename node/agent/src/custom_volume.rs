//! Storage volumes of users on this host. Each has a task, like an instance, that wakes only when there is work for it.
//!
//! ```text
//!   task --> record (replicated state) --+
//!     |                                  +--> plan --> execute --> pool, and then a report
//!     '----> pool (this host) -----------+
//! ```
//! Guests attach volumes themselves: see `device::volume`. No guest uses a volume while its content is replaced: the
//! cluster refuses such requests, and an automatic start waits. The volume's lock resolves races between the two.
//!
//! **Unknown volumes.** A pool may hold volumes that are unknown to the cluster, for example when its member returns
//! after a forced removal. They are kept: they contain user data, and only a recovery can determine whose. Those that
//! their users have deleted in the meantime are removed.
//!
//! **Moves.** An instance's task fetches the volumes that move here along with it. Once the move has ended, the member
//! that is not their owner removes its copies.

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
    sizes: AppliedSizes,
    /// Volumes that the cluster does not know. The value is `true` once the warning has been logged.
    unknown: Mutex<BTreeMap<VolumeId, bool>>,
    /// Volumes that were deleted while this member was away, or that a move has left here, with their pools.
    leftovers: Mutex<BTreeMap<VolumeId, PoolName>>,
}

/// A configuration generation, and the result of applying its size to the volume.
type ResizeOutcome = (Generation, Result<(), StepError>);

#[derive(Debug, Default)]
struct AppliedSizes(watch::Sender<BTreeMap<VolumeId, ResizeOutcome>>);

impl AppliedSizes {
    /// Whether a volume's size needs no action. A new volume has its size from the start, but it may not be in effect:
    /// uploads are unaware of it, and earlier releases ignored it.
    fn is_applied(&self, volume: &CustomVolume) -> bool {
        volume.generation <= Generation(1) && basalt_pools::layout::volume_accounting(volume) == Accounting::default()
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

/// Whether member `me` should have volume `id` in this pool.
fn belongs_on_member(state: &ClusterState, me: NodeId, id: VolumeId, pool: &PoolName) -> bool {
    state.volume_concerns(me, id) || state.keeps_standby(me, id, pool)
}

impl Agent {
    /// Waits until a volume of this member has the size that its configuration had at `generation`, or a later one.
    /// Fails if the pool refuses the size, for example because the volume already holds more data.
    pub async fn wait_for_resize(&self, id: VolumeId, generation: Generation) -> Result<(), StepError> {
        let settled = async {
            let mut sizes = self.volumes.sizes.0.subscribe();
            let is_settled = |sizes: &BTreeMap<_, (Generation, _)>| {
                sizes.get(&id).is_some_and(|(applied_generation, _)| *applied_generation >= generation)
            };
            // The sender lives as long as the agent, so this cannot fail.
            let settled = sizes.wait_for(is_settled).await;
            settled.ok().and_then(|sizes| sizes.get(&id).map(|(_, result)| result.clone())).unwrap_or(Ok(()))
        };
        let no_resize_needed = async {
            let mut view = self.ctx.cluster.view();
            // A volume that nobody has edited has had its size from the start.
            while generation > Generation(1) && view.volumes.get(&id).is_some_and(CustomVolume::is_ready) {
                view = self.ctx.cluster.changed_since(view.version).await;
            }
        };
        tokio::select! {
            result = settled => result,
            () = no_resize_needed => Ok(()),
        }
    }

    fn wake_volume(self: &Arc<Self>, id: VolumeId) {
        if let Some(notify) = self.volumes.tasks.wake(id) {
            self.ctx.supervisor.spawn("storage volume", OnPanic::Log, task::run(Arc::clone(self), id, notify));
        }
    }

    fn volume_has_work(&self, state: &ClusterState, volume: &CustomVolume) -> bool {
        steps::has_work(volume, &snapshot_requests(state, volume.id), self.volumes.sizes.is_applied(volume))
    }

    /// Wakes the tasks of volumes that have new work after a change of the state, and of instances that waited for one.
    pub(super) fn handle_volume_changes(self: &Arc<Self>, before: &StateView, now: &StateView) {
        for volume in changed_volumes(before, now, self.ctx.me) {
            if self.volume_has_work(now, volume) {
                self.wake_volume(volume.id);
            }
            let was_busy =
                before.volumes.get(&volume.id).is_some_and(|volume| before.volume_busy_reason(volume).is_some());
            if was_busy && now.volume_busy_reason(volume).is_none() {
                now.instances_using(volume).for_each(|instance| self.wake(instance.id));
            }
        }
        let has_left =
            |id: &&VolumeId| before.volume_concerns(self.ctx.me, **id) && !now.volume_concerns(self.ctx.me, **id);
        // A member that returns after a failover may never see the move.
        let moved = before.volume_moves.keys().chain(now.abandoned_volumes.keys());
        // Shared volumes also change their holder without a move.
        let may_have_new_owner = now.has_shared_pools() && before.volumes != now.volumes;
        let moved = moved.chain(may_have_new_owner.then(|| before.volumes.keys()).into_iter().flatten());
        for volume in moved.filter(has_left).filter_map(|id| before.volumes.get(id)) {
            self.volumes.leftovers.lock().insert(volume.id, volume.pool.clone());
            self.wake_volume(volume.id);
        }
    }

    /// Wakes the tasks of all local volumes that have work, and of those among `volumes_on_disk` that are leftovers.
    pub(super) fn wake_volumes_with_work(self: &Arc<Self>, volumes_on_disk: BTreeSet<(VolumeId, PoolName)>) {
        let view = self.ctx.cluster.view();
        for volume in view.volumes.values().filter(|volume| volume.owner == self.ctx.me) {
            if self.volume_has_work(&view, volume) {
                self.wake_volume(volume.id);
            }
        }
        let foreign_volumes =
            volumes_on_disk.into_iter().filter(|(id, pool)| !belongs_on_member(&view, self.ctx.me, *id, pool));
        let (leftovers, foreign_volumes): (BTreeMap<_, _>, BTreeMap<_, _>) =
            foreign_volumes.partition(|(id, _)| view.may_remove_volume_data(*id, Epoch::default()));
        self.volumes.leftovers.lock().clone_from(&leftovers);
        leftovers.into_keys().for_each(|id| self.wake_volume(id));
        let mut unknown = self.volumes.unknown.lock();
        let foreign_volumes: BTreeMap<VolumeId, bool> = foreign_volumes
            .into_iter()
            .map(|(id, pool)| {
                // Warn only at the second pass: a volume that is being removed is gone by then.
                let was_logged = unknown.get(&id).copied();
                if was_logged == Some(false) {
                    tracing::warn!(volume = %id, %pool, "the cluster does not know this volume; keeping it");
                }
                (id, was_logged.is_some())
            })
            .collect();
        *unknown = foreign_volumes;
    }
}

/// Returns the volumes of a member that have changed, or whose snapshots or backups have.
fn changed_volumes<'a>(before: &StateView, now: &'a StateView, me: NodeId) -> Vec<&'a CustomVolume> {
    // Almost all changes concern other objects, and unchanged tables compare in constant time.
    let is_same = before.volumes == now.volumes
        && before.volume_snapshots == now.volume_snapshots
        && before.backups == now.backups;
    if is_same {
        return Vec::new();
    }
    let differs = |volume: &&CustomVolume| {
        before.volumes.get(&volume.id) != Some(*volume)
            || !before.snapshots_of_volume(volume.id).eq(now.snapshots_of_volume(volume.id))
            || !before.backups_of(volume.id).eq(now.backups_of(volume.id))
    };
    now.volumes.values().filter(|volume| volume.owner == me).filter(differs).collect()
}

#[cfg(test)]
mod tests {
    use basalt_model::testing::{self, map};

    use super::*;

    #[test]
    fn a_new_volume_may_lack_what_its_size_means() {
        let sizes = AppliedSizes::default();
        let plain = testing::volume("default", "data");
        let reserved = CustomVolume { config: map(&[("zfs.reserve_space", "true")]), ..plain.clone() };
        assert!(sizes.is_applied(&plain) && !sizes.is_applied(&reserved));
        sizes.record_result(&reserved, Ok(()));
        assert!(sizes.is_applied(&reserved));
    }
}
