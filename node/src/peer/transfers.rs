//! Progress of volume transfers, for users who wait on a member other than the receiver, and for the target members of
//! VMs, whose source members copy the changes.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::extract::State;
use axum::routing::get;
use axum::{Json, Router};
use basalt_model::{NodeId, VolumeId};
use basalt_pools::Pools;
use basalt_port::transfer::{Rounds, Transfer, Transfers};

use super::client::PeerClient;

/// Time limit for an answer.
const DEADLINE: Duration = Duration::from_millis(500);
/// Time limit for an answer about rounds. It is longer, so that a busy member does not lose the final count.
const ROUNDS_DEADLINE: Duration = Duration::from_secs(2);

/// Volumes, each with bytes done, bytes in total, and milliseconds since the start, as sent between members.
type TransferReports = Vec<(VolumeId, (u64, u64, u64))>;

/// Volumes, each with the number of rounds in which it was copied, and the milliseconds that the last one took.
type RoundCounts = Vec<(VolumeId, (u64, u64))>;

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Serves the transfers to this member.
pub fn routes(pools: Arc<Pools>) -> Router {
    async fn all(State(pools): State<Arc<Pools>>) -> Json<TransferReports> {
        let reported = |transfer: Transfer| (transfer.done, transfer.total, milliseconds(transfer.elapsed));
        Json(pools.transfers.all().into_iter().map(|(volume, transfer)| (volume, reported(transfer))).collect())
    }
    async fn rounds(State(pools): State<Arc<Pools>>) -> Json<RoundCounts> {
        let reported = |rounds: Rounds| (rounds.count, milliseconds(rounds.last_duration));
        Json(pools.transfers.rounds().into_iter().map(|(volume, rounds)| (volume, reported(rounds))).collect())
    }
    Router::new().route(super::TRANSFERS, get(all)).route(super::ROUNDS, get(rounds)).with_state(pools)
}

/// Asks a member for the rounds in which it copies a volume, or has just copied it. `None` if it does not answer.
pub(super) async fn rounds(peers: &PeerClient, node: NodeId, volume: VolumeId) -> Option<Rounds> {
    let reported = peers.get_json::<RoundCounts>(node, super::ROUNDS, ROUNDS_DEADLINE).await.ok()?;
    let counted = reported.into_iter().find(|(reported, _)| *reported == volume);
    let (count, last) = counted.map(|(_, counted)| counted).unwrap_or_default();
    Some(Rounds { count, last_duration: Duration::from_millis(last) })
}

/// Looks for transfers on all members.
#[derive(Debug)]
pub struct PeerTransfers {
    pub pools: Arc<Pools>,
    pub peers: Arc<PeerClient>,
}

#[async_trait]
impl Transfers for PeerTransfers {
    async fn progress(&self, node: NodeId, volume: VolumeId) -> Option<Transfer> {
        if node == self.peers.cluster.raft_status().me {
            return self.pools.transfers.all().remove(&volume);
        }
        let reported = self.peers.get_json::<TransferReports>(node, super::TRANSFERS, DEADLINE).await.ok()?;
        let (_, (done, total, took)) = reported.into_iter().find(|(reported, _)| *reported == volume)?;
        Some(Transfer { done, total, elapsed: Duration::from_millis(took) })
    }

    async fn rounds(&self, node: NodeId, volume: VolumeId) -> Option<Rounds> {
        if node == self.peers.cluster.raft_status().me {
            self.pools.transfers.rounds().remove(&volume)
        } else {
            rounds(&self.peers, node, volume).await
        }
    }
}
