//! Traffic of projects: each member has its own sums, and adds those of the others on request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::routing::get;
use axum::{Json, Router};
use basalt_model::NodeId;
use basalt_port::Traffic;
use http::StatusCode;
use parking_lot::Mutex;

use super::client::PeerClient;
use super::vms::AgentSource;
use super::{TRAFFIC, path_of};

/// Time limit for an answer.
const DEADLINE: Duration = Duration::from_secs(1);

/// Serves this member's sums of a month.
pub fn routes(agent: AgentSource) -> Router {
    async fn sent(State(agent): State<AgentSource>, Path(month): Path<u32>) -> Result<Json<Traffic>, StatusCode> {
        Ok(Json(agent().ok_or(StatusCode::SERVICE_UNAVAILABLE)?.traffic_in_month(month).await))
    }
    Router::new().route(TRAFFIC, get(sent)).with_state(agent)
}

/// Last answers of the other members, each with its month.
#[derive(Debug)]
pub struct PeerTraffic {
    peers: Arc<PeerClient>,
    reported: Mutex<BTreeMap<NodeId, (u32, Traffic)>>,
}

impl PeerTraffic {
    pub fn new(peers: Arc<PeerClient>) -> Self {
        PeerTraffic { peers, reported: Mutex::default() }
    }

    /// Adds the sums of the other members to `own`. A member that does not answer counts with its last answer.
    pub async fn total(&self, month: u32, mut own: Traffic) -> Traffic {
        let view = self.peers.cluster.view();
        let path = path_of(TRAFFIC, &[&month]);
        let mut answers = Vec::new();
        self.peers
            .get_json_from_others(&path, DEADLINE, |_| true, |node, sent: Traffic| answers.push((node, (month, sent))))
            .await;
        let mut reported = self.reported.lock();
        reported.extend(answers);
        reported.retain(|node, (of, _)| *of == month && view.members.contains_key(node));
        for (project, bytes) in reported.values().flat_map(|(_, sent)| sent) {
            let sum = own.entry(*project).or_default();
            *sum = sum.saturating_add(*bytes);
        }
        own
    }
}
