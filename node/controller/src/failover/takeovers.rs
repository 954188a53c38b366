//! Tracks failovers in progress, to publish an event when one completes and to report its downtime as a metric.
//! A takeover is the failover of one instance.
//!
//! **Failure.** If the leader fails, the next leader tracks the failovers that are still in progress. A failover that
//! completes while there is no leader is not reported.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use basalt_model::instance::{Instance, LiveStage, Move};
use basalt_model::{ClusterState, Epoch, InstanceId, NodeId};
use basalt_service::event::{EventHub, LifecycleEvent};

use crate::health::Heartbeats;
use crate::metrics::FailoverMetrics;

/// Tracks instances until they run on their new owners.
#[derive(Debug)]
pub struct Takeovers {
    events: EventHub,
    metrics: FailoverMetrics,
    in_progress: BTreeMap<InstanceId, Takeover>,
}

#[derive(Debug)]
struct Takeover {
    lost_owner: NodeId,
    /// The instance's epoch on the lost owner.
    epoch: Epoch,
    /// When another member was instructed to take over.
    started_at: Instant,
    /// Time between the lost owner's last heartbeat and `started_at`.
    owner_silence_at_start: Duration,
    /// Whether the instance has its new owner, and the event has been published.
    has_new_owner: bool,
}

impl Takeovers {
    pub fn new(events: EventHub, metrics: FailoverMetrics) -> Self {
        Takeovers { events, metrics, in_progress: BTreeMap::new() }
    }

    /// Starts to track the failover of an instance.
    pub(super) fn begin(&mut self, instance: &Instance, heartbeats: &Heartbeats) {
        let Some((from, epoch)) = instance.placement.owner() else { return };
        let started_at = Instant::now();
        let new_takeover = || Takeover {
            lost_owner: from,
            epoch,
            started_at,
            owner_silence_at_start: heartbeats.time_since_heartbeat(from),
            has_new_owner: false,
        };
        self.in_progress.entry(instance.id).or_insert_with(new_takeover);
    }

    /// Updates the tracked failovers from the state, and publishes their events and metrics.
    pub(super) fn update_progress(&mut self, view: &ClusterState, heartbeats: &Heartbeats) {
        // A former leader may have started some of the failovers.
        view.instances
            .needing_controller()
            .filter(|instance| is_failing_over(instance))
            .for_each(|i| self.begin(i, heartbeats));
        let Takeovers { events, metrics, in_progress } = self;
        in_progress.retain(|id, takeover| {
            let Some(instance) = view.instances.get(id) else { return false };
            let Some((owner, epoch)) = instance.placement.owner() else { return false };
            if epoch == takeover.epoch {
                // Stop tracking a failover that was aborted because the standby copy could not be used.
                return is_failing_over(instance);
            }
            if !std::mem::replace(&mut takeover.has_new_owner, true) {
                metrics.takeovers.inc();
                events.publish_lifecycle(failover_event(view, instance, [takeover.lost_owner, owner]));
            }
            if instance.is_settled() && instance.is_running_or_frozen() {
                metrics
                    .downtime
                    .observe((takeover.owner_silence_at_start + takeover.started_at.elapsed()).as_secs_f64());
            }
            !instance.is_settled()
        });
    }

    /// Stops tracking all failovers when this member's leadership ends.
    pub(super) fn clear(&mut self) {
        self.in_progress.clear();
    }
}

/// Whether the instance is being moved away from a lost owner.
fn is_failing_over(instance: &Instance) -> bool {
    instance.placement.current_move().and_then(Move::stage) == Some(LiveStage::Lost)
}

/// Builds the lifecycle event of a move, with failover as its reason.
fn failover_event(view: &ClusterState, instance: &Instance, source_and_target: [NodeId; 2]) -> LifecycleEvent {
    let [source_name, target_name] =
        source_and_target.map(|node| view.members.get(&node).map(|member| member.name.to_string()).unwrap_or_default());
    let context = [("reason", "failover".to_owned()), ("from", source_name), ("to", target_name)];
    LifecycleEvent {
        action: "instance-migrated".into(),
        source_url: format!("/1.0/instances/{}", instance.name),
        name: instance.name.to_string(),
        project: Some(instance.project.clone()),
        requestor: None,
        context: context.into_iter().map(|(key, value)| (key.to_owned(), value.into())).collect(),
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::instance::{Intent, Live, MovePlan, Phase, Placement, Report};
    use basalt_model::{Generation, Timestamp, testing};
    use basalt_raft::testing::LocalCluster;
    use prometheus::Registry;

    use super::*;

    const OWNERS: [NodeId; 2] = [NodeId(1), NodeId(2)];

    fn moving(web: &Instance) -> Placement {
        let Instance { placement_target: target, project, name, spec, .. } = web.clone();
        let cutover_budget_ms = None;
        let may_restart = false;
        Placement::Moving(Box::new(Move {
            from: OWNERS[0],
            epoch: Epoch(1),
            to: Some(OWNERS[1]),
            target_epoch: Epoch(2),
            plan: MovePlan { placement_target: target, project, name, spec },
            live: Some(Live { stage: LiveStage::Lost, ..Live::new(cutover_budget_ms, may_restart) }),
        }))
    }

    #[test]
    fn each_takeover_is_reported_once() {
        let events = EventHub::new(LocalCluster::initialised_with(testing::init()));
        let from_all_members = true;
        let mut reported = events.subscribe(from_all_members);
        let heartbeats = Heartbeats::default();
        let metrics = FailoverMetrics::register(&Registry::new()).unwrap();
        let mut takeovers = Takeovers::new(events, metrics.clone());
        let mut state = ClusterState::default();
        let mut web = testing::instance("web");
        for node in OWNERS {
            state.members.insert(node, testing::member(node, &format!("node{node}")));
        }
        (web.desired_run.intent, web.desired_run.request_number) = (Intent::Running, 1);
        let [owner, new_owner] = [1, 2].map(|id| Placement::On { node: NodeId(id), epoch: Epoch(id) });
        web.placement = owner.clone();
        takeovers.begin(&web, &heartbeats);
        // The first failover is aborted, as when the standby copy is unusable. The second is found in the state without
        // a call of `begin`, as when another leader has started it.
        for placement in [moving(&web), owner, moving(&web), new_owner] {
            assert!(reported.try_recv().is_err());
            web.placement = placement;
            state.instances.insert(web.id, web.clone());
            takeovers.update_progress(&state, &heartbeats);
        }
        let event: serde_json::Value = serde_json::from_str(&reported.try_recv().unwrap().json).unwrap();
        let event = &event["metadata"];
        assert_eq!((&event["action"], &event["name"]), (&"instance-migrated".into(), &"web".into()));
        assert_eq!(event["context"], serde_json::json!({"reason": "failover", "from": "node1", "to": "node2"}));
        let counted = |metrics: &FailoverMetrics| (metrics.takeovers.get(), metrics.downtime.get_sample_count());
        assert_eq!(counted(&metrics), (1, 0), "it does not run yet");
        let epoch = Epoch(2);
        let generation = Generation(1);
        let phase = Phase::Running;
        let at = Timestamp(1);
        web.report =
            Some(Report { epoch, generation, phase, is_root_created: true, request_number: 1, reason: None, at });
        state.instances.insert(web.id, web);
        takeovers.update_progress(&state, &heartbeats);
        takeovers.update_progress(&state, &heartbeats);
        assert_eq!(counted(&metrics), (1, 1));
        assert!(reported.try_recv().is_err());
    }
}
