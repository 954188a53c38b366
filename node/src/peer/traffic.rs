//! Adds up the network traffic of projects. Each member counts its own guests, and fetches the sums of the other
//! members on request. A month is a number such as 203001 for January 2030.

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

/// Time limit for the response of another member.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves the number of bytes that this member's guests have sent in a month, by project.
pub fn routes(agent: AgentSource) -> Router {
    async fn serve_traffic(
        State(agent): State<AgentSource>,
        Path(month): Path<u32>,
    ) -> Result<Json<Traffic>, StatusCode> {
        // `agent()` is `None` until this member's agent has started.
        Ok(Json(agent().ok_or(StatusCode::SERVICE_UNAVAILABLE)?.traffic_in_month(month).await))
    }
    Router::new().route(TRAFFIC, get(serve_traffic)).with_state(agent)
}

/// Fetches the traffic sums of the other members, and caches the last answer of each member with its month.
#[derive(Debug)]
pub struct PeerTraffic {
    peers: Arc<PeerClient>,
    last_answers: Mutex<BTreeMap<NodeId, (u32, Traffic)>>,
}

impl PeerTraffic {
    pub fn new(peers: Arc<PeerClient>) -> Self {
        PeerTraffic { peers, last_answers: Mutex::default() }
    }

    /// Adds the sums of the other members to `traffic`, which holds this member's sums. For a member that does not
    /// answer, its last answer is used.
    pub async fn total(&self, month: u32, mut traffic: Traffic) -> Traffic {
        let view = self.peers.cluster.view();
        let path = path_of(TRAFFIC, &[&month]);
        let mut answers = Vec::new();
        let select_every_member = |_| true;
        self.peers
            .get_json_from_others(&path, RESPONSE_TIMEOUT, select_every_member, |node, member_traffic: Traffic| {
                answers.push((node, (month, member_traffic)))
            })
            .await;
        let mut last_answers = self.last_answers.lock();
        last_answers.extend(answers);
        last_answers.retain(|node, (answer_month, _)| *answer_month == month && view.members.contains_key(node));
        for (project, bytes) in last_answers.values().flat_map(|(_, member_traffic)| member_traffic) {
            let sum = traffic.entry(*project).or_default();
            *sum = sum.saturating_add(*bytes);
        }
        traffic
    }
}
