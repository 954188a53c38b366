//! Requests between members about standby copies. A member can ask another for the ages of its copies. A member that
//! keeps copies can also ask the owner of an instance group to snapshot the group, to begin the next round of updates.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::extract::State;
use axum::routing::{get, post};
use axum::{Json, Router};
use basalt_controller::failover::StandbyAges;
use basalt_migration::standby;
use basalt_model::{Cluster, ClusterState, InstanceId, NodeId};
use basalt_pools::Pools;
use basalt_pools::standby_copies::Moment;
use basalt_runtime::clock::Clock;
use basalt_runtime::{OnPanic, Supervisor};
use basalt_transfer::volume::standby::RoundRequest;
use http::StatusCode;

use super::client::PeerClient;
use super::vms::AgentSource;

/// Time limit for an answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Instances, each with the age of its copy in seconds, as sent between members.
type CopyAges = Vec<(InstanceId, u64)>;

/// Serves the ages of this member's copies.
pub fn routes(cluster: Arc<dyn Cluster>, pools: Arc<Pools>, clock: Clock) -> Router {
    async fn serve_ages(
        State((cluster, pools, clock)): State<(Arc<dyn Cluster>, Arc<Pools>, Clock)>,
    ) -> Json<CopyAges> {
        Json(local_copy_ages(&cluster.view(), cluster.raft_status().local_id, &pools, &clock))
    }
    Router::new().route(super::STANDBY_AGES, get(serve_ages)).with_state((cluster, pools, clock))
}

/// Serves the requests of members with standby copies to take the snapshots of an instance group that this member owns.
/// `agent` returns this member's agent, or `None` before it has started.
pub fn capture_routes(agent: AgentSource, supervisor: Supervisor) -> Router {
    async fn capture(
        State((agent, supervisor)): State<(AgentSource, Supervisor)>,
        Json(round_request): Json<RoundRequest>,
    ) -> Result<(), (StatusCode, String)> {
        let unavailable_error = || (StatusCode::SERVICE_UNAVAILABLE, "its agent is starting or stopping".to_owned());
        let agent = agent().ok_or_else(unavailable_error)?.for_migration();
        let (result_sender, result_receiver) = tokio::sync::oneshot::channel();
        // A separate task takes the snapshots, so that it resumes the guests even if the requesting member disconnects.
        supervisor.spawn("states for standby copies", OnPanic::Log, async move {
            let _ = result_sender.send(standby::take_round_snapshots(&agent, &round_request).await);
        });
        result_receiver.await.map_err(|_| unavailable_error())?.map_err(|why| (StatusCode::CONFLICT, why.to_string()))
    }
    Router::new().route(super::STANDBY_SNAPSHOTS, post(capture)).with_state((agent, supervisor))
}

fn local_copy_ages(view: &ClusterState, local_member: NodeId, pools: &Pools, clock: &Clock) -> CopyAges {
    pools
        .standby_copies
        // A `Moment` is a point in time by both the wall clock and the uptime.
        .ages(view, local_member, Moment::now(clock))
        .into_iter()
        .map(|(id, age)| (id, age.as_secs()))
        .collect()
}

/// Queries the ages of the standby copies on all members that keep any.
#[derive(Debug)]
pub struct PeerStandbys {
    pub pools: Arc<Pools>,
    pub peers: Arc<PeerClient>,
    pub clock: Clock,
}

#[async_trait]
impl StandbyAges for PeerStandbys {
    /// Returns, for each instance, the members that have a copy of it, each with the copy's age in seconds.
    async fn copies(&self) -> BTreeMap<InstanceId, Vec<(NodeId, u64)>> {
        let view = self.peers.cluster.view();
        let local_member = self.peers.cluster.raft_status().local_id;
        let standby_members: BTreeSet<NodeId> = view.standby_members.values().flatten().copied().collect();
        let mut ages_by_member = BTreeMap::new();
        let store_ages = |node: NodeId, ages: CopyAges| {
            ages_by_member.insert(node, ages);
        };
        self.peers
            .get_json_from_others(
                super::STANDBY_AGES,
                RESPONSE_TIMEOUT,
                |node| standby_members.contains(&node),
                store_ages,
            )
            .await;
        let local_ages = local_copy_ages(&view, local_member, &self.pools, &self.clock);
        let mut copies: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (node, member_ages) in ages_by_member.into_iter().chain([(local_member, local_ages)]) {
            for (id, age_secs) in member_ages {
                copies.entry(id).or_default().push((node, age_secs));
            }
        }
        copies
    }
}
