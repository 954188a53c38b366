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

    /// Records that an instance has arrived, and returns whether all that move with it have.
    pub(super) fn record_and_check_group(&self, view: &ClusterState, instance: &Instance, target_epoch: Epoch) -> bool {
        let others = &instance.pending.moves_with;
        if others.is_empty() {
            return true;
        }
        let mut arrived = self.0.lock();
        // The view may be older than another group's move, so only what it shows as committed or deleted is dropped.
        arrived.retain(|id, epoch| {
            let owner = view.instances.get(id).and_then(|found| found.placement.owner());
            owner.is_none_or(|(_, present)| present < *epoch) && !view.tombstones.contains_key(id)
        });
        arrived.insert(instance.id, target_epoch);
        others.iter().all(|id| arrived.get(id) == Some(&target_epoch))
    }
}
