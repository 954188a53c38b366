//! Instances that move together. Each is fetched by its own task, and the last to arrive commits the move for all.
//!
//! **Failure.** After a restart, each task finds or fetches its volumes again.

use basalt_model::instance::Instance;
use basalt_model::{ClusterState, Epoch, InstanceId};

use crate::state::ArrivedInstances;

impl ArrivedInstances {
    pub(super) fn contains(&self, id: InstanceId, target_epoch: Epoch) -> bool {
        self.0.lock().get(&id) == Some(&target_epoch)
    }

    /// Records that an instance has arrived, and returns whether all instances that move with it have arrived too.
    pub(super) fn record_and_check_group(&self, view: &ClusterState, instance: &Instance, target_epoch: Epoch) -> bool {
        let other_instances = &instance.pending.instances_moving_along;
        if other_instances.is_empty() {
            return true;
        }
        let mut arrived_epochs = self.0.lock();
        // Drop only the instances that the view shows as moved (their owner has the target epoch) or as deleted (they
        // have a tombstone), because the view may be older than another group's move.
        arrived_epochs.retain(|id, epoch| {
            let owner = view.instances.get(id).and_then(|arrived_instance| arrived_instance.placement.owner());
            owner.is_none_or(|(_, owner_epoch)| owner_epoch < *epoch) && !view.instance_tombstones.contains_key(id)
        });
        arrived_epochs.insert(instance.id, target_epoch);
        other_instances.iter().all(|id| arrived_epochs.get(id) == Some(&target_epoch))
    }
}
