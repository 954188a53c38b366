//! Traffic of projects: each member has its own sums, and adds those of the others on request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::routing::get;
use axum::{Json, Router};
use basalt_model::{Cluster, NodeId};
use basalt_port::Traffic;
use futures_util::future::join_all;
use http::StatusCode;
use parking_lot::Mutex;

use super::client::PeerClient;
use super::vms::AgentSource;

/// Time limit for an answer.
const DEADLINE: Duration = Duration::from_secs(1);

/// Serves this member's sums of a month.
pub fn routes(agent: AgentSource) -> Router {
    async fn sent(State(agent): State<AgentSource>, Path(month): Path<u32>) -> Result<Json<Traffic>, StatusCode> {
        Ok(Json(agent().ok_or(StatusCode::SERVICE_UNAVAILABLE)?.traffic(month).await))
    }
    Router::new().route(&format!("{}/{{month}}", super::TRAFFIC), get(sent)).with_state(agent)
}

/// Last answers of the other members, each with its month.
#[derive(Debug)]
pub struct PeerTraffic {
    cluster: Arc<dyn Cluster>,
    peers: Arc<PeerClient>,
    reported: Mutex<BTreeMap<NodeId, (u32, Traffic)>>,
}

impl PeerTraffic {
    pub fn new(cluster: Arc<dyn Cluster>, peers: Arc<PeerClient>) -> Self {
        PeerTraffic { cluster, peers, reported: Mutex::default() }
    }

    /// Adds the sums of the other members to `own`. A member that does not answer counts with its last answer.
    pub async fn total(&self, month: u32, mut own: Traffic) -> Traffic {
        let view = self.cluster.view();
        let me = self.cluster.standing().me;
        let path = &format!("{}/{month}", super::TRAFFIC);
        let others = view.members.keys().copied().filter(|node| *node != me && view.online(*node));
        let ask = |node| async move { Some((node, (month, self.peers.get_json(node, path, DEADLINE).await.ok()?))) };
        let answers = join_all(others.map(ask)).await;
        let mut reported = self.reported.lock();
        reported.extend(answers.into_iter().flatten());
        reported.retain(|node, (of, _)| *of == month && view.members.contains_key(node));
        for (project, bytes) in reported.values().flat_map(|(_, sent)| sent) {
            let sum = own.entry(*project).or_default();
            *sum = sum.saturating_add(*bytes);
        }
        own
    }
}
