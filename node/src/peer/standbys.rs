//! Ages of standby copies, for users who ask another member than those that keep them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::extract::State;
use axum::routing::get;
use axum::{Json, Router};
use basalt_controller::failover::StandbyAges;
use basalt_model::{Cluster, ClusterState, InstanceId, NodeId};
use basalt_pools::Pools;
use basalt_pools::standby_copies::Moment;
use basalt_runtime::clock::Clock;
use futures_util::future::join_all;

use super::client::PeerClient;

/// Time limit for an answer.
const DEADLINE: Duration = Duration::from_millis(500);

/// Instances, each with the age of its copy in seconds, as sent between members.
type Reported = Vec<(InstanceId, u64)>;

/// Serves the ages of this member's copies.
pub fn routes(cluster: Arc<dyn Cluster>, pools: Arc<Pools>, clock: Clock) -> Router {
    async fn all(State((cluster, pools, clock)): State<(Arc<dyn Cluster>, Arc<Pools>, Clock)>) -> Json<Reported> {
        Json(reported(&cluster.view(), &pools, &clock))
    }
    Router::new().route(super::STANDBYS, get(all)).with_state((cluster, pools, clock))
}

fn reported(view: &ClusterState, pools: &Pools, clock: &Clock) -> Reported {
    pools.copies.ages(view, Moment::now(clock)).into_iter().map(|(id, age)| (id, age.as_secs())).collect()
}

#[async_trait]
impl StandbyAges for PeerStandbys {
    async fn copies(&self) -> BTreeMap<InstanceId, Vec<(NodeId, u64)>> {
        PeerStandbys::copies(self).await
    }
}

/// Looks for copies on all members that keep any.
#[derive(Debug)]
pub struct PeerStandbys {
    pub cluster: Arc<dyn Cluster>,
    pub pools: Arc<Pools>,
    pub peers: Arc<PeerClient>,
    pub clock: Clock,
}

impl PeerStandbys {
    /// Returns the age of the newest copy of each instance, in seconds. Members that do not respond are skipped.
    pub async fn ages(&self) -> BTreeMap<InstanceId, u64> {
        let newest = |copies: Vec<(NodeId, u64)>| copies.into_iter().map(|(_, age)| age).min();
        self.copies().await.into_iter().filter_map(|(id, copies)| Some((id, newest(copies)?))).collect()
    }

    /// Returns the members that have a copy of each instance, with its age in seconds.
    pub(crate) async fn copies(&self) -> BTreeMap<InstanceId, Vec<(NodeId, u64)>> {
        let (view, me) = (self.cluster.view(), self.cluster.standing().me);
        let keepers: BTreeSet<NodeId> = view.standbys.values().flatten().copied().collect();
        let others = keepers.into_iter().filter(|node| *node != me && view.online(*node));
        let asked = others
            .map(|node| async move { (node, self.peers.get_json::<Reported>(node, super::STANDBYS, DEADLINE).await) });
        let reported = join_all(asked).await.into_iter().filter_map(|(node, reported)| Some((node, reported.ok()?)));
        let mut copies: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (node, reported) in reported.chain([(me, self::reported(&view, &self.pools, &self.clock))]) {
            for (id, age) in reported {
                copies.entry(id).or_default().push((node, age));
            }
        }
        copies
    }
}
