//! Fetches the live states (resource usage and addresses) of guests on other members when a list of instances needs
//! them. Members answer from memory, and their answers are cached briefly.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::State;
use axum::routing::get;
use axum::{Json, Router};
use basalt_agent::Samples;
use basalt_model::{ClusterState, InstanceId, NodeId};
use basalt_port::LiveState;
use parking_lot::Mutex;

use super::client::PeerClient;

/// Cached answers younger than this are reused.
const CACHE_LIFETIME: Duration = Duration::from_secs(2);
/// Time limit for an answer. For a member that takes longer, the last known states are shown.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Instance states by id, as sent between members.
type States = Vec<(InstanceId, LiveState)>;

/// Serves the live states of this member's guests. `samples` holds the agent's latest measurements.
pub fn routes(samples: Arc<Samples>) -> Router {
    async fn live(State(samples): State<Arc<Samples>>) -> Json<States> {
        Json(samples.all().into_iter().collect())
    }
    Router::new().route(super::LIVE_STATES_PATH, get(live)).with_state(samples)
}

/// A member's last answer, with the time it arrived.
type CachedStates = (Instant, BTreeMap<InstanceId, LiveState>);

/// Last answers of the other members.
#[derive(Debug)]
pub struct PeerLiveStates {
    peers: Arc<PeerClient>,
    cached_states: Mutex<BTreeMap<NodeId, CachedStates>>,
}

impl PeerLiveStates {
    /// Creates an empty cache.
    pub fn new(peers: Arc<PeerClient>) -> Self {
        PeerLiveStates { peers, cached_states: Mutex::default() }
    }

    /// Returns the live states of all other members' guests. Members are queried in parallel, and only if their cached
    /// answer is older than `CACHE_LIFETIME`.
    pub async fn all(&self) -> BTreeMap<InstanceId, LiveState> {
        let view = self.peers.cluster.view();
        let is_stale = |node: NodeId| {
            let cached_states = self.cached_states.lock();
            cached_states.get(&node).is_none_or(|(received_at, _)| received_at.elapsed() > CACHE_LIFETIME)
        };
        let store_states = |node: NodeId, states: States| {
            let states = states.into_iter().collect();
            self.cached_states.lock().insert(node, (Instant::now(), states));
        };
        self.peers.get_json_from_others(super::LIVE_STATES_PATH, RESPONSE_TIMEOUT, is_stale, store_states).await;
        let mut cached_states = self.cached_states.lock();
        cached_states.retain(|node, _| view.members.contains_key(node));
        from_current_owners(&view, &cached_states)
    }
}

/// Merges the members' answers, and keeps each guest's state only if it comes from the guest's current owner. The last
/// answer of a failed member stays in the cache, even after its guests have been started elsewhere.
fn from_current_owners(
    state: &ClusterState,
    cached_states: &BTreeMap<NodeId, CachedStates>,
) -> BTreeMap<InstanceId, LiveState> {
    let owner_of = |id: &InstanceId| Some(state.instances.get(id)?.placement.owner()?.0);
    let mut live_states = BTreeMap::new();
    for (node, (_, states)) in cached_states {
        let owned_states = states.iter().filter(|(id, _)| owner_of(id) == Some(*node));
        live_states.extend(owned_states.map(|(id, live_state)| (*id, live_state.clone())));
    }
    live_states
}

#[cfg(test)]
mod tests {
    use basalt_model::instance::Placement;
    use basalt_model::{Epoch, testing};

    use super::*;

    #[test]
    fn a_guest_is_shown_as_its_present_owner_reports() {
        let mut web = testing::instance("web");
        web.placement = Placement::On { node: NodeId(1), epoch: Epoch(2) };
        let cached_states = [(NodeId(1), 11), (NodeId(2), 22)].map(|(node, pid)| {
            let live = LiveState { pid, ..LiveState::default() };
            (node, (Instant::now(), BTreeMap::from([(web.id, live)])))
        });
        let mut state = ClusterState::default();
        state.instances.insert(web.id, web.clone());
        let shown = from_current_owners(&state, &BTreeMap::from(cached_states));
        assert_eq!(shown.get(&web.id).map(|live| live.pid), Some(11));
    }
}
