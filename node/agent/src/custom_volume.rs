//! Storage volumes of users on this host. Each has a task, like an instance, that wakes only when there is work for it.
//!
//! ```text
//!   task --> record (replicated state) --+
//!     |                                  +--> plan --> execute --> pool, and then a report
//!     '----> pool (this host) -----------+
//! ```
//! Guests attach volumes by themselves: see `device::volume`. While the content of a volume is replaced, no guest uses it:
//! the cluster refuses requests for that, and a guest that starts by itself waits. The lock of the volume decides who was
//! first.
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
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use basalt_model::volume::CustomVolume;
use basalt_model::{ClusterState, Epoch, Generation, NodeId, PoolName, StateView, VolumeId};
use basalt_runtime::OnExit;
use basalt_step::StepError;
use basalt_storage::Accounting;
use tokio::sync::watch;

use crate::Agent;
use crate::tasks::Tasks;
use crate::volume::plan::requests;

/// What this agent knows of the volumes on its host.
#[derive(Debug, Default)]
pub(super) struct Volumes {
    tasks: Tasks<VolumeId>,
    sizes: Sizes,
    /// Volumes that the cluster does not know. `true`: the log says so, if they stay.
    unknown: Mutex<BTreeMap<VolumeId, bool>>,
    /// Volumes that were deleted while this member was away, or that a move has left here, with their pools.
    leftovers: Mutex<BTreeMap<VolumeId, PoolName>>,
}

impl Volumes {
    fn leftovers(&self) -> MutexGuard<'_, BTreeMap<VolumeId, PoolName>> {
        self.leftovers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A configuration whose size was given to its volume, or was refused for the reason.
type Sized = (Generation, Result<(), StepError>);

#[derive(Debug, Default)]
struct Sizes(watch::Sender<BTreeMap<VolumeId, Sized>>);

impl Sizes {
    /// Whether a volume's size needs no action. A new volume has its size from the start, but it may not be in effect:
    /// uploads are unaware of it, and earlier releases ignored it.
    fn has(&self, volume: &CustomVolume) -> bool {
        volume.generation <= Generation(1) && basalt_pools::layout::volume_accounting(volume) == Accounting::default()
            || self.0.borrow().get(&volume.id).is_some_and(|(settled, _)| *settled >= volume.generation)
    }

    fn settle(&self, volume: &CustomVolume, result: Result<(), StepError>) {
        self.0.send_modify(|sizes| drop(sizes.insert(volume.id, (volume.generation, result))));
    }

    fn forget(&self, id: VolumeId) {
        self.0.send_if_modified(|sizes| sizes.remove(&id).is_some());
    }
}

/// Whether a member should have a volume in this pool.
fn belongs(state: &ClusterState, me: NodeId, id: VolumeId, pool: &PoolName) -> bool {
    state.volume_concerns(me, id) || state.keeps_standby(me, id, pool)
}

impl Agent {
    /// Waits until a volume of this member has the size that its configuration had at `generation`, or a later one.
    ///
    /// # Errors
    /// The pool refuses the size, as when the volume holds more already.
    pub async fn resized(&self, id: VolumeId, generation: Generation) -> Result<(), StepError> {
        let settled = async {
            let mut sizes = self.volumes.sizes.0.subscribe();
            let is_settled =
                |sizes: &BTreeMap<_, (Generation, _)>| sizes.get(&id).is_some_and(|(of, _)| *of >= generation);
            // The sender lives as long as the agent, so this cannot fail.
            let settled = sizes.wait_for(is_settled).await;
            settled.ok().and_then(|sizes| sizes.get(&id).map(|(_, result)| result.clone())).unwrap_or(Ok(()))
        };
        let over = async {
            let mut view = self.ctx.cluster.view();
            // A volume that nobody has edited has had its size from the start.
            while generation > Generation(1) && view.volumes.get(&id).is_some_and(CustomVolume::is_ready) {
                view = self.ctx.cluster.changed_since(view.version).await;
            }
        };
        tokio::select! {
            result = settled => result,
            () = over => Ok(()),
        }
    }

    fn wake_volume(self: &Arc<Self>, id: VolumeId) {
        if let Some(notify) = self.volumes.tasks.wake(id) {
            self.ctx.supervisor.spawn("storage volume", OnExit::Log, task::run(Arc::clone(self), id, notify));
        }
    }

    fn has_work(&self, state: &ClusterState, volume: &CustomVolume) -> bool {
        steps::has_work(volume, &requests(state, volume.id), self.volumes.sizes.has(volume))
    }

    /// Wakes the tasks of volumes that have new work after a change of the state, and of instances that waited for one.
    pub(super) fn volumes_changed(self: &Arc<Self>, before: &StateView, now: &StateView) {
        for volume in changed(before, now, self.ctx.me) {
            if self.has_work(now, volume) {
                self.wake_volume(volume.id);
            }
            let was_busy = before.volumes.get(&volume.id).is_some_and(|volume| before.volume_busy(volume).is_some());
            if was_busy && now.volume_busy(volume).is_none() {
                now.instances_with(volume).for_each(|instance| self.wake(instance.id));
            }
        }
        let has_left =
            |id: &&VolumeId| before.volume_concerns(self.ctx.me, **id) && !now.volume_concerns(self.ctx.me, **id);
        // A member that returns after a failover may never see the move.
        let moved = before.volume_moves.keys().chain(now.abandoned_volumes.keys());
        // Shared volumes also change their holder without a move.
        let may_be_handed = now.has_shared_pools() && before.volumes != now.volumes;
        let moved = moved.chain(may_be_handed.then(|| before.volumes.keys()).into_iter().flatten());
        for volume in moved.filter(has_left).filter_map(|id| before.volumes.get(id)) {
            self.volumes.leftovers().insert(volume.id, volume.pool.clone());
            self.wake_volume(volume.id);
        }
    }

    /// Wakes the tasks of all volumes here that have work. `found` are those that the pools hold.
    pub(super) fn volumes_pass(self: &Arc<Self>, found: BTreeSet<(VolumeId, PoolName)>) {
        let view = self.ctx.cluster.view();
        for volume in view.volumes.values().filter(|volume| volume.owner == self.ctx.me) {
            if self.has_work(&view, volume) {
                self.wake_volume(volume.id);
            }
        }
        let strangers = found.into_iter().filter(|(id, pool)| !belongs(&view, self.ctx.me, *id, pool));
        let (leftovers, strangers): (BTreeMap<_, _>, BTreeMap<_, _>) =
            strangers.partition(|(id, _)| view.may_remove(*id, Epoch::default()));
        self.volumes.leftovers().clone_from(&leftovers);
        leftovers.into_keys().for_each(|id| self.wake_volume(id));
        let mut unknown = self.volumes.unknown.lock().unwrap_or_else(PoisonError::into_inner);
        let strangers: BTreeMap<VolumeId, bool> = strangers
            .into_iter()
            .map(|(id, pool)| {
                // One that is being removed is not here at the next pass.
                let reported = unknown.get(&id).copied();
                if reported == Some(false) {
                    tracing::warn!(volume = %id, %pool, "the cluster does not know this volume; keeping it");
                }
                (id, reported.is_some())
            })
            .collect();
        *unknown = strangers;
    }
}

/// Returns the volumes of a member that have changed, or whose snapshots or backups have.
fn changed<'a>(before: &StateView, now: &'a StateView, me: NodeId) -> Vec<&'a CustomVolume> {
    // Almost all changes are of other objects. Tables that nobody has touched are compared at once.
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
        let sizes = Sizes::default();
        let plain = testing::volume("default", "data");
        let reserved = CustomVolume { config: map(&[("zfs.reserve_space", "true")]), ..plain.clone() };
        assert!(sizes.has(&plain) && !sizes.has(&reserved));
        sizes.settle(&reserved, Ok(()));
        assert!(sizes.has(&reserved));
    }
}
