//! Lets members ask each other for the progress of volume transfers. A member asks when a user waits there for a
//! transfer that another member receives. The target of a VM's migration also asks the source, because it is the source
//! that copies the changes. A round is one iteration of the precopy, which sends the data that has changed since the
//! previous round.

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
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Time limit for an answer about rounds. It is longer, so that even a busy member can report its final number of
/// rounds.
const ROUNDS_TIMEOUT: Duration = Duration::from_secs(2);

/// Volumes, each with bytes done, bytes in total, and milliseconds since the start, as sent between members.
type TransferReports = Vec<(VolumeId, (u64, u64, u64))>;

/// Volumes, each with the number of rounds in which it was copied, and the milliseconds that the last round took.
type RoundCounts = Vec<(VolumeId, (u64, u64))>;

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the routes on which other members read the progress of this member's transfers.
pub fn routes(pools: Arc<Pools>) -> Router {
    async fn serve_transfers(State(pools): State<Arc<Pools>>) -> Json<TransferReports> {
        let to_report =
            |transfer: Transfer| (transfer.done_bytes, transfer.total_bytes, milliseconds(transfer.elapsed));
        Json(pools.transfers.all().into_iter().map(|(volume, transfer)| (volume, to_report(transfer))).collect())
    }
    async fn serve_rounds(State(pools): State<Arc<Pools>>) -> Json<RoundCounts> {
        let to_report = |rounds: Rounds| (rounds.count, milliseconds(rounds.last_duration));
        Json(pools.transfers.rounds().into_iter().map(|(volume, rounds)| (volume, to_report(rounds))).collect())
    }
    Router::new()
        .route(super::TRANSFERS, get(serve_transfers))
        .route(super::ROUNDS, get(serve_rounds))
        .with_state(pools)
}

/// Asks a member for the rounds of its current or just completed copy of a volume. `None` if it does not answer.
pub(super) async fn rounds(peers: &PeerClient, node: NodeId, volume: VolumeId) -> Option<Rounds> {
    let reports = peers.get_json::<RoundCounts>(node, super::ROUNDS, ROUNDS_TIMEOUT).await.ok()?;
    let entry = reports.into_iter().find(|(id, _)| *id == volume);
    let (count, last_duration_ms) = entry.map(|(_, report)| report).unwrap_or_default();
    Some(Rounds { count, last_duration: Duration::from_millis(last_duration_ms) })
}

/// Looks up the progress of a transfer on any member: locally in `pools`, or by a request through `peers`.
#[derive(Debug)]
pub struct PeerTransfers {
    pub pools: Arc<Pools>,
    pub peers: Arc<PeerClient>,
}

#[async_trait]
impl Transfers for PeerTransfers {
    async fn progress(&self, node: NodeId, volume: VolumeId) -> Option<Transfer> {
        if node == self.peers.cluster.raft_status().local_id {
            return self.pools.transfers.all().remove(&volume);
        }
        let reports = self.peers.get_json::<TransferReports>(node, super::TRANSFERS, RESPONSE_TIMEOUT).await.ok()?;
        let (_, (done_bytes, total_bytes, elapsed_ms)) = reports.into_iter().find(|(id, _)| *id == volume)?;
        Some(Transfer { done_bytes, total_bytes, elapsed: Duration::from_millis(elapsed_ms) })
    }

    async fn rounds(&self, node: NodeId, volume: VolumeId) -> Option<Rounds> {
        if node == self.peers.cluster.raft_status().local_id {
            self.pools.transfers.rounds().remove(&volume)
        } else {
            rounds(&self.peers, node, volume).await
        }
    }
}
