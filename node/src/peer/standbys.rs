//! Reports the ages of standby copies to other members, and serves the keepers' requests for snapshots of a group.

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
const DEADLINE: Duration = Duration::from_millis(500);

/// Instances, each with the age of its copy in seconds, as sent between members.
type CopyAges = Vec<(InstanceId, u64)>;

/// Serves the ages of this member's copies.
pub fn routes(cluster: Arc<dyn Cluster>, pools: Arc<Pools>, clock: Clock) -> Router {
    async fn all(State((cluster, pools, clock)): State<(Arc<dyn Cluster>, Arc<Pools>, Clock)>) -> Json<CopyAges> {
        Json(local_copy_ages(&cluster.view(), cluster.raft_status().me, &pools, &clock))
    }
    Router::new().route(super::STANDBYS, get(all)).with_state((cluster, pools, clock))
}

/// Serves the requests of keepers to take the snapshots of a group that this member owns.
pub fn capture_routes(agent: AgentSource, supervisor: Supervisor) -> Router {
    async fn capture(
        State((agent, supervisor)): State<(AgentSource, Supervisor)>,
        Json(request): Json<RoundRequest>,
    ) -> Result<(), (StatusCode, String)> {
        let unavailable = || (StatusCode::SERVICE_UNAVAILABLE, "its agent is starting or stopping".to_owned());
        let agent = agent().ok_or_else(unavailable)?.for_migration();
        let (done, outcome) = tokio::sync::oneshot::channel();
        // A task of its own resumes the guests even if the keeper disconnects.
        supervisor.spawn("states for standby copies", OnPanic::Log, async move {
            let _ = done.send(standby::capture(&agent, &request).await);
        });
        outcome.await.map_err(|_| unavailable())?.map_err(|why| (StatusCode::CONFLICT, why.to_string()))
    }
    Router::new().route(super::STANDBY_STATES, post(capture)).with_state((agent, supervisor))
}

fn local_copy_ages(view: &ClusterState, me: NodeId, pools: &Pools, clock: &Clock) -> CopyAges {
    pools.copies.ages(view, me, Moment::now(clock)).into_iter().map(|(id, age)| (id, age.as_secs())).collect()
}

/// Looks for copies on all members that keep any.
#[derive(Debug)]
pub struct PeerStandbys {
    pub pools: Arc<Pools>,
    pub peers: Arc<PeerClient>,
    pub clock: Clock,
}

#[async_trait]
impl StandbyAges for PeerStandbys {
    async fn copies(&self) -> BTreeMap<InstanceId, Vec<(NodeId, u64)>> {
        let view = self.peers.cluster.view();
        let me = self.peers.cluster.raft_status().me;
        let keepers: BTreeSet<NodeId> = view.standbys.values().flatten().copied().collect();
        let mut answers = BTreeMap::new();
        let store = |node: NodeId, ages: CopyAges| {
            answers.insert(node, ages);
        };
        self.peers.get_json_from_others(super::STANDBYS, DEADLINE, |node| keepers.contains(&node), store).await;
        let own = local_copy_ages(&view, me, &self.pools, &self.clock);
        let mut copies: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (node, reported) in answers.into_iter().chain([(me, own)]) {
            for (id, age) in reported {
                copies.entry(id).or_default().push((node, age));
            }
        }
        copies
    }
}
