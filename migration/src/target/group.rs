//! Tracks, on the migration target, which instances of an instance group have arrived. An instance has arrived when its
//! volumes are complete on this member. Each instance is fetched by its own task, and the task that finishes last
//! commits the move for the whole group.
//!
//! `ArrivedInstances` maps each arrived instance to its target epoch: the epoch that it will have after the move.
//!
//! **Failure.** The arrivals are kept only in memory. After a restart of the agent, each task finds its volumes on
//! disk or fetches them again.

use basalt_model::instance::Instance;
use basalt_model::{ClusterState, Epoch, InstanceId};

use crate::state::ArrivedInstances;

impl ArrivedInstances {
    pub(super) fn contains(&self, id: InstanceId, target_epoch: Epoch) -> bool {
        self.0.lock().get(&id) == Some(&target_epoch)
    }

    /// Records that an instance has arrived, and returns whether all instances that move with it have arrived too.
    pub(super) fn record_arrival_and_check_all_arrived(
        &self,
        view: &ClusterState,
        instance: &Instance,
        target_epoch: Epoch,
    ) -> bool {
        let other_instances = &instance.pending.instances_moving_along;
        if other_instances.is_empty() {
            return true;
        }
        let mut arrived_epochs = self.0.lock();
        // Forget the instances that `view` shows as moved (they have reached the target epoch) or as deleted (they have
        // a tombstone). An instance that `view` merely does not show as moving is kept: it may belong to another group,
        // whose move began after `view` was taken.
        arrived_epochs.retain(|id, epoch| {
            let owner = view.instances.get(id).and_then(|arrived_instance| arrived_instance.placement.owner());
            owner.is_none_or(|(_, owner_epoch)| owner_epoch < *epoch) && !view.instance_tombstones.contains_key(id)
        });
        arrived_epochs.insert(instance.id, target_epoch);
        other_instances.iter().all(|id| arrived_epochs.get(id) == Some(&target_epoch))
    }
}
