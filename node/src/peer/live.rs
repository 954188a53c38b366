//! Live states of guests on other members: requested when a list needs them, answered from memory, cached briefly.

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
const DEADLINE: Duration = Duration::from_millis(500);

/// Instance states by id, as sent between members.
type States = Vec<(InstanceId, LiveState)>;

/// Serves this member's samples.
pub fn routes(samples: Arc<Samples>) -> Router {
    async fn live(State(samples): State<Arc<Samples>>) -> Json<States> {
        Json(samples.all().into_iter().collect())
    }
    Router::new().route(super::LIVE, get(live)).with_state(samples)
}

/// A member's last answer, with the time it arrived.
type CachedStates = (Instant, BTreeMap<InstanceId, LiveState>);

/// Last answers of the other members.
#[derive(Debug)]
pub struct PeerLiveStates {
    peers: Arc<PeerClient>,
    reported: Mutex<BTreeMap<NodeId, CachedStates>>,
}

impl PeerLiveStates {
    /// Creates an empty cache.
    pub fn new(peers: Arc<PeerClient>) -> Self {
        PeerLiveStates { peers, reported: Mutex::default() }
    }

    /// Returns live states of all other members' guests. Members are queried in parallel, and only if their last answer
    /// is no longer fresh.
    pub async fn all(&self) -> BTreeMap<InstanceId, LiveState> {
        let view = self.peers.cluster.view();
        let is_stale = |node: NodeId| {
            let reported = self.reported.lock();
            reported.get(&node).is_none_or(|(at, _)| at.elapsed() > CACHE_LIFETIME)
        };
        let store = |node: NodeId, states: States| {
            let states = states.into_iter().collect();
            self.reported.lock().insert(node, (Instant::now(), states));
        };
        self.peers.get_json_from_others(super::LIVE, DEADLINE, is_stale, store).await;
        let mut reported = self.reported.lock();
        reported.retain(|node, _| view.members.contains_key(node));
        from_current_owners(&view, &reported)
    }
}

/// Omits members' reports on guests that now have another owner: a lost member cannot retract them.
fn from_current_owners(
    state: &ClusterState,
    reported: &BTreeMap<NodeId, CachedStates>,
) -> BTreeMap<InstanceId, LiveState> {
    let owner = |id: &InstanceId| Some(state.instances.get(id)?.placement.owner()?.0);
    let mut all = BTreeMap::new();
    for (node, (_, states)) in reported {
        let own = states.iter().filter(|(id, _)| owner(id) == Some(*node));
        all.extend(own.map(|(id, live)| (*id, live.clone())));
    }
    all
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
        let reported = [(NodeId(1), 11), (NodeId(2), 22)].map(|(node, pid)| {
            let live = LiveState { pid, ..LiveState::default() };
            (node, (Instant::now(), BTreeMap::from([(web.id, live)])))
        });
        let mut state = ClusterState::default();
        state.instances.insert(web.id, web.clone());
        let shown = from_current_owners(&state, &BTreeMap::from(reported));
        assert_eq!(shown.get(&web.id).map(|live| live.pid), Some(11));
    }
}
