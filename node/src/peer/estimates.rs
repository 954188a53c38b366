//! Asks a volume's owner for estimates: the bytes that a move would send, and the smallest size of a root disk. For a
//! move, the owner first asks the target member about its standby copy, whose data need not be sent.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::routing::get;
use axum::{Json, Router};
use basalt_model::{NodeId, PoolName, VolumeId};
use basalt_pools::standby_copies::Moment;
use basalt_runtime::clock::Clock;
use basalt_transfer::volume::{StandbyCopy, VolumeSender};

use super::client::PeerClient;
use super::volumes::MEASURE_TIMEOUT;
use super::{VOLUME_ESTIMATE, VOLUME_MINIMUM_SIZE, VOLUME_STANDBY_COPY, path_of};

/// Time limit for a member to describe its standby copy.
const STANDBY_COPY_TIMEOUT: Duration = Duration::from_secs(5);

/// Estimates for the volumes of all members.
#[derive(Debug, Clone)]
pub struct Estimates {
    pub sender: Arc<VolumeSender>,
    pub peers: Arc<PeerClient>,
    pub clock: Clock,
}

/// Serves the estimates for this member's volumes, and the descriptions of its standby copies.
pub fn routes(estimates: Estimates) -> Router {
    async fn serve_bytes_to_move(
        State(estimates): State<Estimates>,
        Path((id, target, pool)): Path<(VolumeId, NodeId, PoolName)>,
    ) -> Json<Option<u64>> {
        Json(estimates.local_bytes_to_move(id, target, &pool).await)
    }
    async fn serve_standby_copy(
        State(Estimates { sender, clock, .. }): State<Estimates>,
        Path((id, pool)): Path<(VolumeId, PoolName)>,
    ) -> Json<Option<StandbyCopy>> {
        let view = sender.cluster.view();
        let local_member = sender.cluster.raft_status().local_id;
        Json(StandbyCopy::find(&view, &sender.pools, local_member, Moment::now(&clock), id, &pool).await)
    }
    async fn serve_minimum_size(State(estimates): State<Estimates>, Path(id): Path<VolumeId>) -> Json<Option<u64>> {
        Json(estimates.local_minimum_size(id).await)
    }
    Router::new()
        .route(VOLUME_MINIMUM_SIZE, get(serve_minimum_size))
        .route(VOLUME_ESTIMATE, get(serve_bytes_to_move))
        .route(VOLUME_STANDBY_COPY, get(serve_standby_copy))
        .with_state(estimates)
}

impl Estimates {
    /// Estimates the bytes that a move of a volume to `pool` on `target` would send. `None` if the volume's owner does
    /// not answer.
    pub async fn bytes_to_move(&self, id: VolumeId, target: NodeId, pool: &PoolName) -> Option<u64> {
        let owner = self.sender.cluster.view().volume_owner(id)?;
        if owner == self.sender.cluster.raft_status().local_id {
            return self.local_bytes_to_move(id, target, pool).await;
        }
        let path = path_of(VOLUME_ESTIMATE, &[&id, &target, pool]);
        self.peers.get_json(owner, &path, MEASURE_TIMEOUT).await.unwrap_or(None)
    }

    /// Returns the smallest size in bytes that an instance's root disk can be given. `None` if its owner does not
    /// answer.
    pub async fn minimum_size(&self, id: VolumeId) -> Option<u64> {
        let owner = self.sender.cluster.view().volume_owner(id)?;
        if owner == self.sender.cluster.raft_status().local_id {
            return self.local_minimum_size(id).await;
        }
        let path = path_of(VOLUME_MINIMUM_SIZE, &[&id]);
        self.peers.get_json(owner, &path, MEASURE_TIMEOUT).await.unwrap_or(None)
    }

    async fn local_minimum_size(&self, id: VolumeId) -> Option<u64> {
        let view = self.sender.cluster.view();
        let pool = view.pool_of(id)?;
        let store = self.sender.pools.get(&pool).ok()?;
        // The pool's accounting rules say, for example, whether snapshots count towards the size of a root disk.
        let result = store.min_size(id, basalt_pools::layout::root_size_accounting(&view, &pool)).await;
        result.inspect_err(|error| tracing::warn!(volume = %id, %error, "cannot measure a root disk")).ok()?
    }

    async fn local_bytes_to_move(&self, id: VolumeId, target: NodeId, pool: &PoolName) -> Option<u64> {
        // Only a member that is assigned a standby copy of the volume is asked.
        let standby_copy = if self.sender.cluster.view().is_assigned_volume_standby(target, id) {
            let path = path_of(VOLUME_STANDBY_COPY, &[&id, pool]);
            self.peers.get_json(target, &path, STANDBY_COPY_TIMEOUT).await.unwrap_or(None)
        } else {
            None
        };
        let result = self.sender.estimate(id, pool, standby_copy).await;
        result.inspect_err(|why| tracing::warn!(volume = %id, %why, "cannot estimate the size of a move")).ok()
    }
}
