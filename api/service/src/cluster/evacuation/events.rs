//! Lifecycle events of the instances that an evacuation or a restore moves, stops and starts.

use std::collections::BTreeMap;

use basalt_model::instance::Instance;
use basalt_model::{Epoch, InstanceId, NodeId, StateView};

use crate::call::Call;

/// An owner with its epoch.
type Ownership = (NodeId, Epoch);

/// The owner of each instance, and whether its guest runs there or is about to.
type InstanceStatuses = BTreeMap<InstanceId, (Ownership, bool)>;

/// Waits for `end`. Meanwhile, publishes lifecycle events for the instances that are on `member` or were evacuated from
/// it.
pub(crate) async fn publish_events_until<T>(call: &Call, member: NodeId, end: impl Future<Output = T>) -> T {
    let mut view = call.view.clone();
    let is_affected = |instance: &&Instance| {
        let is_evacuated_from_member =
            instance.pending.evacuation.as_ref().is_some_and(|evacuation| evacuation.origin == member);
        is_evacuated_from_member || instance.placement.owner().is_some_and(|(owner, _)| owner == member)
    };
    let concerned = view.instances.values().filter(is_affected);
    let mut last_statuses: InstanceStatuses =
        concerned.filter_map(|instance| Some((instance.id, instance_status(instance)?))).collect();
    tokio::pin!(end);
    loop {
        tokio::select! {
            ended = &mut end => {
                publish_changes(call, &call.latest_view(), &mut last_statuses);
                return ended;
            }
            next = call.tasks.cluster.changed_since(view.version) => view = next,
        }
        publish_changes(call, &view, &mut last_statuses);
    }
}

fn instance_status(instance: &Instance) -> Option<(Ownership, bool)> {
    Some((instance.placement.owner()?, instance.may_run()))
}

/// Whether the instance has been moved from one member to another. A failover is not a move: the leader reports it.
fn is_moved(instance: &Instance, (from, epoch): Ownership, (to, _): Ownership) -> bool {
    from != to && !instance.pending.abandoned.contains(&epoch)
}

fn publish_changes(call: &Call, view: &StateView, last_statuses: &mut InstanceStatuses) {
    for (id, last) in last_statuses {
        let Some((instance, now)) =
            view.instances.get(id).and_then(|instance| Some((instance, instance_status(instance)?)))
        else {
            continue;
        };
        let publish = |action| call.publish_instance_event(action, instance);
        if is_moved(instance, last.0, now.0) {
            publish("instance-migrated");
        }
        match (last.1, now.1) {
            (true, false) if instance.run.stop.force => publish("instance-stopped"),
            (true, false) => publish("instance-shutdown"),
            (false, true) => publish("instance-started"),
            (true, true) | (false, false) => {}
        }
        *last = now;
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::testing;

    use super::*;

    #[test]
    fn a_failover_is_no_move() {
        let mut web = testing::instance("web");
        let [here, again, there] = [(1, 1), (1, 2), (2, 3)].map(|(node, epoch)| (NodeId(node), Epoch(epoch)));
        assert!(is_moved(&web, here, there) && !is_moved(&web, here, again));
        web.pending.abandoned.insert(here.1);
        assert!(!is_moved(&web, here, there) && is_moved(&web, there, here));
    }
}
