//! Lifecycle events of the instances that are moved, stopped and started when a member is evacuated or restored.

use std::collections::BTreeMap;

use basalt_model::instance::Instance;
use basalt_model::{Epoch, InstanceId, NodeId, StateView};

use crate::call::Call;

/// The facts about an instance whose changes cause events.
#[derive(Clone, Copy)]
struct InstanceStatus {
    owner: NodeId,
    epoch: Epoch,
    /// Whether the guest runs or is about to.
    may_run: bool,
}

type InstanceStatuses = BTreeMap<InstanceId, InstanceStatus>;

/// Waits for `completion`. Meanwhile, publishes lifecycle events for the instances that are on `member` or were
/// evacuated from it.
pub(crate) async fn publish_events_until<T>(call: &Call, member: NodeId, completion: impl Future<Output = T>) -> T {
    let mut view = call.view.clone();
    let is_affected = |instance: &&Instance| {
        let is_evacuated_from_member =
            instance.pending.evacuation.as_ref().is_some_and(|evacuation| evacuation.origin_member == member);
        is_evacuated_from_member || instance.placement.owner().is_some_and(|(owner, _)| owner == member)
    };
    let affected_instances = view.instances.values().filter(is_affected);
    let mut last_statuses: InstanceStatuses =
        affected_instances.filter_map(|instance| Some((instance.id, instance_status(instance)?))).collect();
    tokio::pin!(completion);
    loop {
        tokio::select! {
            result = &mut completion => {
                publish_changes(call, &call.latest_view(), &mut last_statuses);
                return result;
            }
            changed_view = call.tasks.cluster.changed_since(view.version) => view = changed_view,
        }
        publish_changes(call, &view, &mut last_statuses);
    }
}

fn instance_status(instance: &Instance) -> Option<InstanceStatus> {
    let (owner, epoch) = instance.placement.owner()?;
    Some(InstanceStatus { owner, epoch, may_run: instance.is_running_or_starting() })
}

/// Whether the instance has been moved from one member to another. A failover, which adds the old epoch to
/// `abandoned_epochs`, does not count as a move here, because the leader publishes the event for a failover.
fn is_moved(instance: &Instance, old_status: InstanceStatus, new_status: InstanceStatus) -> bool {
    old_status.owner != new_status.owner && !instance.pending.abandoned_epochs.contains(&old_status.epoch)
}

fn publish_changes(call: &Call, view: &StateView, last_statuses: &mut InstanceStatuses) {
    for (id, last_status) in last_statuses {
        let Some(instance) = view.instances.get(id) else { continue };
        let Some(status) = instance_status(instance) else { continue };
        let publish = |action| call.publish_instance_event(action, instance);
        if is_moved(instance, *last_status, status) {
            publish("instance-migrated");
        }
        match (last_status.may_run, status.may_run) {
            (true, false) if instance.desired_run.stop_mode.force => publish("instance-stopped"),
            (true, false) => publish("instance-shutdown"),
            (false, true) => publish("instance-started"),
            (true, true) | (false, false) => {}
        }
        *last_status = status;
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::testing;

    use super::*;

    #[test]
    fn a_failover_is_no_move() {
        let mut web = testing::instance("web");
        let status = |node, epoch| InstanceStatus { owner: NodeId(node), epoch: Epoch(epoch), may_run: true };
        let here = status(1, 1);
        let here_with_new_epoch = status(1, 2);
        let there = status(2, 3);
        assert!(is_moved(&web, here, there) && !is_moved(&web, here, here_with_new_epoch));
        web.pending.abandoned_epochs.insert(here.epoch);
        assert!(!is_moved(&web, here, there) && is_moved(&web, there, here));
    }
}
