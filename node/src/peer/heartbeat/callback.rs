//! The leader's probes, named calls, of each member's two TCP ports: the cluster port and the API port. The members'
//! heartbeats alone are not enough: they also arrive from a member whose inbound ports are blocked, and which the other
//! members therefore cannot use.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use basalt_controller::health::{Heartbeats, Port};
use basalt_model::level::{FEATURE_LEVEL, LEVEL_10};
use basalt_model::member::Member;
use basalt_model::{Cluster, ClusterState, NodeId, StateView};
use basalt_remote::https;
use futures_util::future::join_all;
use http::StatusCode;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::peer::client::{PeerClient, parse_json};

/// Interval between calls (probes of a member's two ports), and time limit for an answer.
const PERIOD: Duration = Duration::from_secs(2);
/// Maximum number of healthy members that are called in one period. Each call takes two TLS handshakes.
const MAX_CALLS: usize = 32;

/// Calls the members while this member leads.
pub(super) async fn run(cluster: Arc<dyn Cluster>, peers: Arc<PeerClient>, heartbeats: Arc<Heartbeats>) {
    let mut tick = interval(PERIOD);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for round in 0..=usize::MAX {
        tick.tick().await;
        let raft_status = cluster.raft_status();
        if raft_status.leader == Some(raft_status.local_id) {
            let view = cluster.view();
            let call_member = |member| call(member, member.id == raft_status.local_id, &view, &peers, &heartbeats);
            join_all(members_to_call(&view, &heartbeats, round).map(call_member)).await;
        }
    }
}

/// Returns the members to call in period number `round`. Healthy members take turns. Offline members and those whose
/// last call failed are called every time, so that one failed call does not count as a lasting failure.
fn members_to_call<'a>(
    state: &'a ClusterState,
    heartbeats: &'a Heartbeats,
    round: usize,
) -> impl Iterator<Item = &'a Member> {
    let rounds_per_cycle = state.members.len().div_ceil(MAX_CALLS);
    state.members.values().enumerate().filter_map(move |(index, member)| {
        let is_failing = |port| heartbeats.call_failure_duration(member.id, port).is_some_and(|time| !time.is_zero());
        let is_due = index % rounds_per_cycle == round % rounds_per_cycle
            || !state.is_online(member.id)
            || Port::ALL.into_iter().any(is_failing);
        is_due.then_some(member)
    })
}

async fn call(member: &Member, is_local: bool, view: &StateView, peers: &PeerClient, heartbeats: &Heartbeats) {
    let (level, is_api_reachable) = if is_local {
        (Some(FEATURE_LEVEL), true)
    } else {
        tokio::join!(feature_level_of(member.id, peers), api_answers(member, view))
    };
    // Raft refuses a member whose feature level is below the cluster's, so its cluster port counts as unreachable.
    let is_outdated = level.is_some_and(|level| level < view.feature_level);
    heartbeats.set_outdated(member.id, is_outdated);
    heartbeats.record_call(member.id, Port::Cluster, level.is_some() && !is_outdated);
    heartbeats.record_call(member.id, Port::Api, is_api_reachable);
}

/// Whether the agent of `node` answers on its cluster port.
pub(crate) async fn cluster_port_answers(node: NodeId, peers: &PeerClient) -> bool {
    feature_level_of(node, peers).await.is_some()
}

/// Returns the feature level of the release that a member runs, or `None` if its cluster port does not answer.
async fn feature_level_of(node: NodeId, peers: &PeerClient) -> Option<u32> {
    let response = timeout(PERIOD, peers.get(node, crate::peer::HEARTBEAT, super::MAX_RESPONSE_SIZE)).await.ok()?;
    let response =
        response.inspect_err(|error| tracing::debug!(%node, %error, "the cluster port does not answer")).ok()?;
    // Releases up to level 10 accept only POST on this route.
    if response.status() == StatusCode::METHOD_NOT_ALLOWED {
        return Some(LEVEL_10);
    }
    // A member that has just joined does not know the leader yet, and answers with an error instead of its level. It is
    // assumed to be current, because its level was checked when it was admitted to the cluster.
    Some(parse_json(&response).unwrap_or(FEATURE_LEVEL))
}

async fn api_answers(member: &Member, view: &StateView) -> bool {
    let fingerprint = basalt_client::pem_fingerprint(&view.secrets.api_certificate);
    let Ok(tls) = fingerprint.and_then(|fingerprint| basalt_client::pinned_config(&fingerprint, None)) else {
        return true;
    };
    let name = basalt_raft::pki::node_server_name(member.id);
    match https::open(&member.announced.api_address, name, Arc::new(tls), PERIOD).await {
        Ok(_) => true,
        // A TLS error shows that the port answers. Its certificate differs while the API certificate is being replaced.
        Err(https::Error::Connect(error)) if error.kind() == io::ErrorKind::InvalidData => true,
        Err(error) => {
            tracing::debug!(member = %member.name, %error, "the API does not answer");
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use arc_swap::ArcSwapOption;
    use basalt_api::serve::Limits;
    use basalt_model::command::Init;
    use basalt_model::{MemberName, testing};
    use basalt_raft::testing::LocalCluster;
    use basalt_raft::{NodeIdentity, pki, tls};
    use basalt_runtime::{Shutdown, Supervisor};

    use super::*;

    const NODE: NodeId = NodeId(1);

    #[test]
    fn healthy_members_take_turns() {
        let mut state = ClusterState::default();
        let heartbeats = Heartbeats::default();
        for id in (1..=96).map(NodeId) {
            state.members.insert(id, testing::member(id, &format!("node{id}")));
        }
        heartbeats.record_call(NodeId(50), Port::Api, false);
        std::thread::sleep(Duration::from_millis(1));
        let mut calls = std::collections::BTreeMap::<u64, usize>::new();
        for member in (0..3).flat_map(|round| members_to_call(&state, &heartbeats, round)) {
            *calls.entry(member.id.0).or_default() += 1;
        }
        assert_eq!(calls, (1..=96).map(|id| (id, if id == 50 { 3 } else { 1 })).collect());
    }

    #[tokio::test]
    async fn a_member_is_reached_as_long_as_its_ports_answer() {
        let cluster_id = uuid::Uuid::from_u128(7);
        let name = MemberName::new("node1").unwrap();
        let secrets = pki::make_secrets(cluster_id, &["node1".into()]).unwrap();
        let request = pki::node_request(&name).unwrap();
        let certificate = pki::sign_node(&secrets, &request.csr, NODE, &name).unwrap();
        let ca_certificate = secrets.ca_certificate.clone();
        let identity = NodeIdentity {
            node_id: NODE,
            cluster_id,
            key: request.key,
            certificate,
            ca_certificate,
            next_key_and_certificate: None,
        };

        // One listener serves as both the cluster port and the API port.
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let serving = Shutdown::new();
        let limits = Limits::for_open_file_limit(1024);
        let slot = Arc::new(ArcSwapOption::new(Some(tls::server_config(&identity).unwrap())));
        let port = basalt_api::serve_cluster(listener, slot, axum::Router::new(), limits, serving.token());
        let port = basalt_runtime::spawn("ports", port);

        let mut member = testing::member(NODE, name.as_str());
        (member.announced.cluster_address, member.announced.api_address) = (address.clone(), address);
        let cluster =
            LocalCluster::initialised_with(Init { cluster_id, secrets, member: member.clone(), ..testing::init() });
        let peers = PeerClient::new(cluster.clone(), Supervisor::new(Shutdown::new()));
        peers.set_identity(tls::client_config(&identity).unwrap());
        let heartbeats = Heartbeats::default();
        call(&member, false, &cluster.view(), &peers, &heartbeats).await;
        for port in Port::ALL {
            assert_eq!(heartbeats.call_failure_duration(NODE, port), Some(Duration::ZERO), "{port:?}");
        }
        serving.cancel();
        port.join().await.unwrap();
        call(&member, false, &cluster.view(), &peers, &heartbeats).await;
        for port in Port::ALL {
            assert!(heartbeats.call_failure_duration(NODE, port).is_some_and(|time| !time.is_zero()), "{port:?}");
        }
    }
}
