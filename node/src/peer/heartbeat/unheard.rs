//! A leader that the others cannot call hands its leadership over.
//!
//! Entries are sent over connections that the leader opens. So if its cluster port is closed, no voter times out or
//! starts an election; but their writes and heartbeats do not arrive, and their leases would expire.

use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_controller::health::Heartbeats;
use basalt_model::{Cluster, NodeId};
use basalt_raft::RaftCluster;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::callback::cluster_port_answers;
use crate::peer::client::PeerClient;

/// Interval between two checks. If a sleep takes twice as long, this member was stalled, and the silence proves
/// nothing.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Number of checks without a heartbeat before the voters are called, and again after one has answered. Two heartbeats
/// are due in that time.
const SILENT_CHECKS: usize = 4;

/// Runs until it is dropped.
pub async fn run(raft: Arc<RaftCluster>, peers: Arc<PeerClient>, heartbeats: Arc<Heartbeats>) {
    loop {
        // A voter that was only frozen or busy sends a heartbeat once it answers, which ends the second wait.
        if hears_no_voter(&*raft, &heartbeats).await
            && a_voter_answers(&*raft, &peers).await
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
    let since = Instant::now();
    for _ in 0..SILENT_CHECKS {
        let asleep = Instant::now();
        sleep(CHECK_INTERVAL).await;
        let voters = followers(cluster);
        if asleep.elapsed() > CHECK_INTERVAL * 2
            || voters.is_empty()
            || voters.iter().any(|id| heartbeats.has_heartbeat_since(*id, since))
        {
            return false;
        }
    }
    true
}

async fn a_voter_answers(cluster: &dyn Cluster, peers: &PeerClient) -> bool {
    let calls = followers(cluster).into_iter().map(|voter| cluster_port_answers(voter, peers));
    join_all(calls).await.contains(&true)
}

/// The other voters if this member leads a majority; none otherwise.
fn followers(cluster: &dyn Cluster) -> Vec<NodeId> {
    let standing = cluster.raft_status();
    let leads = standing.leader == Some(standing.me) && !standing.stale;
    standing.voters.into_iter().filter(|id| leads && *id != standing.me).collect()
}
