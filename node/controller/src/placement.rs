//! Places every instance without an owner, or records why no member can take it.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::command::InstanceCommand;
use basalt_model::instance::Placement;
use basalt_model::port::Liveness;
use basalt_model::{Cluster, Command, Epoch, InstanceId, NodeId, ProposeError, StateView, Timestamp};
use basalt_runtime::clock::Clock;
use basalt_scheduler::{Decision, Ledger, Request};
use futures_util::future::join_all;

use crate::health::Heartbeats;
use crate::metrics::SchedulerMetrics;
use crate::{Controller, Wake};

/// Maximum number of instances placed in one pass. Their commands are proposed concurrently, so that Raft can store
/// them with few disk writes.
const BATCH_SIZE: usize = 256;

/// Time after an instance's creation during which its placement is postponed rather than refused if the obstacle is
/// temporary, such as a pool that is being created or a member that has just missed heartbeats. During this time,
/// placement also waits for the free space of the instance's pool to be known.
const GRACE_PERIOD_SECS: u64 = 8;
/// How long a new leader waits for the first heartbeats before it places anything: it does not know yet who is offline.
const HEARTBEAT_WAIT: Duration = Duration::from_millis(2500);

/// Places instances.
#[derive(Debug)]
pub struct InstancePlacement {
    pub cluster: Arc<dyn Cluster>,
    pub heartbeats: Arc<Heartbeats>,
    pub clock: Clock,
    pub metrics: SchedulerMetrics,
    /// The resources allocated on each member, cached between passes.
    pub ledger: Ledger,
}

#[async_trait]
impl Controller for InstancePlacement {
    /// Returns when the next pass is to run: at the next change of the state, or after a timeout at the latest.
    async fn run_pass(&mut self, view: &StateView) -> Wake {
        if !has_unplaced(view) {
            return Wake::on_change(Duration::from_secs(2));
        }
        if knows_which_members_are_up(&self.heartbeats, view) {
            let _timer = self.metrics.pass_seconds.start_timer();
            self.metrics.passes.inc();
            self.place(view).await;
        }
        Wake::on_change(Duration::from_millis(200))
    }

    fn reset_as_follower(&mut self) {
        self.ledger = Ledger::default();
    }
}

/// Whether any instance has no owner and has not been refused a placement yet.
fn has_unplaced(view: &StateView) -> bool {
    view.instances.needing_controller().any(|i| matches!(i.placement, Placement::Unplaced { refusal: None }))
}

/// Whether the leader knows which members are up: all members that count as online have sent it a heartbeat, or it has
/// been the leader for longer than [`HEARTBEAT_WAIT`].
pub(super) fn knows_which_members_are_up(heartbeats: &Heartbeats, view: &StateView) -> bool {
    let have_all_sent_heartbeats =
        || view.members.keys().all(|node| !view.is_online(*node) || heartbeats.has_heartbeat(*node));
    heartbeats.leading_for().is_some_and(|time| time > HEARTBEAT_WAIT || have_all_sent_heartbeats())
}

/// Returns at most one decision per waiting instance. While the instance is new, refusals for temporary reasons are held
/// back, and so are choices that were made without knowing the free space.
fn decisions(ledger: &mut Ledger, view: &StateView, heartbeats: &Heartbeats, now: Timestamp) -> Vec<Decision> {
    let mut decisions = basalt_scheduler::next_placements_with_ledger(ledger, view, heartbeats, BATCH_SIZE);
    let is_in_grace_period =
        |id: &InstanceId| view.instances.get(id).is_some_and(|i| now < i.created_at.plus_secs(GRACE_PERIOD_SECS));
    decisions.retain(|decision| match decision {
        Decision::Place { id, node, .. } => !(is_in_grace_period(id) && is_space_unknown(view, heartbeats, *id, *node)),
        Decision::Refuse { id, is_transient, .. } => !(*is_transient && is_in_grace_period(id)),
    });
    decisions
}

/// Whether an instance needs space in a pool that the member has not measured yet. Heartbeats briefly lack that figure
/// after a join, a restart of the agent, or the creation of the pool.
fn is_space_unknown(view: &StateView, heartbeats: &Heartbeats, id: InstanceId, node: NodeId) -> bool {
    let Some(instance) = view.instances.get(&id) else { return false };
    let Request { pool: Some(pool), root_disk_bytes: Some(_), .. } = Request::of(view, instance) else { return false };
    !view.is_shared_pool(&pool)
        && heartbeats.load(node).is_none_or(|load| !load.pool_free_bytes.contains_key(pool.as_str()))
}

impl InstancePlacement {
    async fn place(&mut self, view: &StateView) {
        let decisions = decisions(&mut self.ledger, view, &self.heartbeats, self.clock.now());
        let metrics = &self.metrics;
        let cluster = &self.cluster;
        let outcomes = join_all(decisions.into_iter().map(|decision| async {
            let (command, success_counter) = match decision {
                Decision::Place { id, node, why } => {
                    (InstanceCommand::ChooseMember { id, epoch: Epoch(1), node, why }, &metrics.placed_instances)
                }
                Decision::Refuse { id, reason, .. } => {
                    (InstanceCommand::RefusePlacement { id, reason }, &metrics.refused_instances)
                }
            };
            let outcome = cluster.propose(Command::Instance(command)).await;
            if outcome.is_ok() { success_counter } else { &metrics.failures }.inc();
            outcome
        }))
        .await;
        for error in outcomes.into_iter().filter_map(Result::err) {
            match error {
                // The state has changed since the decision was made. The next pass decides on the current state.
                ProposeError::Rejected(why) => tracing::debug!(%why, "placement refused"),
                ProposeError::NoLeader(_) | ProposeError::Unknown(_) | ProposeError::Storage(_) => {
                    tracing::warn!(%error, "cannot propose a placement; trying again");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use basalt_model::pool::{Pool, PoolStatus};
    use basalt_model::port::Load;
    use basalt_model::testing::{self, map};
    use basalt_model::{ClusterState, Version};

    use super::*;

    #[test]
    fn a_root_disk_waits_until_the_free_space_of_its_pool_is_known() {
        let node = NodeId(1);
        let mut state = ClusterState::default();
        let mut member = testing::member(node, "node1");
        member.announced.engine_versions = map(&[("container", "lxc")]);
        state.members.insert(node, member);
        let pool =
            Pool { status: [(node, PoolStatus::Ready { total_bytes: 200 << 30 })].into(), ..testing::pool("default") };
        state.pools.insert(pool.name.clone(), pool);
        let mut instance = testing::instance("web");
        let root = map(&[("type", "disk"), ("path", "/"), ("pool", "default"), ("size", "64GiB")]);
        instance.spec.devices = [("root".to_owned(), root)].into();
        let created_at = instance.created_at;
        state.instances.insert(instance.id, instance);
        let view = StateView::new(Version(1), Arc::new(state));
        let heartbeats = Heartbeats::default();
        let decide = |age: u64| decisions(&mut Ledger::default(), &view, &heartbeats, created_at.plus_secs(age));
        let report_free = |bytes: u64| {
            heartbeats
                .record(node, Load { pool_free_bytes: [("default".to_owned(), bytes)].into(), ..Load::default() });
        };

        assert_matches!(decide(0)[..], [], "there is no heartbeat yet");
        heartbeats.record(node, Load::default());
        assert_matches!(decide(0)[..], [], "the heartbeat lacks the pool");
        assert_matches!(decide(GRACE_PERIOD_SECS)[..], [Decision::Place { .. }]);
        report_free(38 << 30);
        assert_matches!(decide(0)[..], [Decision::Refuse { .. }]);
        report_free(70 << 30);
        assert_matches!(decide(0)[..], [Decision::Place { .. }]);
    }
}
