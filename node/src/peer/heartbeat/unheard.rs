//! Transfers the leadership away from a leader whose cluster port the other voters cannot reach.
//!
//! Raft entries are sent over connections that the leader opens. So if its cluster port is blocked, no voter times out
//! or starts an election; but the voters' writes and heartbeats do not arrive, and their leases would expire.

use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_controller::health::Heartbeats;
use basalt_model::{Cluster, NodeId};
use basalt_raft::RaftCluster;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::callback::cluster_port_answers;
use crate::peer::client::PeerClient;

/// Interval between two checks. If a sleep takes twice as long, this member was stalled, and missing heartbeats are no
/// evidence of a blocked port.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Number of checks without a heartbeat before the voters' cluster ports are probed, and again after a voter has
/// answered the probe. Each voter should send two heartbeats in that time.
const SILENT_CHECKS: usize = 4;

/// Watches for a blocked cluster port until the future is dropped.
pub async fn run(raft: Arc<RaftCluster>, peers: Arc<PeerClient>, heartbeats: Arc<Heartbeats>) {
    loop {
        // The second `hears_no_voter` rules out that the voters were merely stalled or busy: a voter that can answer
        // the probe also sends heartbeats again, and they arrive unless this member's port is blocked.
        if hears_no_voter(&*raft, &heartbeats).await
            && any_voter_answers(&*raft, &peers).await
            && hears_no_voter(&*raft, &heartbeats).await
        {
            tracing::warn!(
                "no voter can reach this leader's cluster port: transferring leadership; check this host's firewall"
            );
            raft.transfer_leadership().await;
        }
    }
}

/// Whether this member remains leader for [`SILENT_CHECKS`] without a heartbeat from another voter.
async fn hears_no_voter(cluster: &dyn Cluster, heartbeats: &Heartbeats) -> bool {
    let started_at = Instant::now();
    for _ in 0..SILENT_CHECKS {
        let sleep_started_at = Instant::now();
        sleep(CHECK_INTERVAL).await;
        let voters = other_voters_if_leader(cluster);
        if sleep_started_at.elapsed() > CHECK_INTERVAL * 2
            || voters.is_empty()
            || voters.iter().any(|id| heartbeats.has_heartbeat_since(*id, started_at))
        {
            return false;
        }
    }
    true
}

async fn any_voter_answers(cluster: &dyn Cluster, peers: &PeerClient) -> bool {
    let calls = other_voters_if_leader(cluster).into_iter().map(|voter| cluster_port_answers(voter, peers));
    join_all(calls).await.contains(&true)
}

/// Returns the other voters if this member is the leader and in contact with a quorum; none otherwise.
fn other_voters_if_leader(cluster: &dyn Cluster) -> Vec<NodeId> {
    let raft_status = cluster.raft_status();
    let is_leader = raft_status.leader == Some(raft_status.local_id) && !raft_status.is_view_stale;
    raft_status.voters.into_iter().filter(|id| is_leader && *id != raft_status.local_id).collect()
}
